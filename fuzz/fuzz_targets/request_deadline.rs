#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    chancery_server_listener::fuzz_targets::request_deadline(input);
});
