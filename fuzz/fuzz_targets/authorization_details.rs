#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    chancery_server_api::fuzz_targets::authorization_details(input);
});
