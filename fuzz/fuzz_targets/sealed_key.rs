#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    chancery_server_minting::fuzz_targets::sealed_key(input);
});
