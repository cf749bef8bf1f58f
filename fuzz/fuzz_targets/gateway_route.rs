#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    chancery_connection::fuzz_targets::gateway_route(input);
});
