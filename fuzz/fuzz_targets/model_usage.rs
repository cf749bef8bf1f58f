#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    chancery_gateway::fuzz_targets::model_usage(input);
});
