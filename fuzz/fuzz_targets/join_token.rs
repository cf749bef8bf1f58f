#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    chancery_admission::fuzz_targets::join_token(input);
});
