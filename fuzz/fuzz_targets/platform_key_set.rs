#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    chancery_server_federation::fuzz_targets::platform_key_set(input);
});
