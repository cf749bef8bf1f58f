#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    chancery_calls::fuzz_targets::call_segment(input);
});
