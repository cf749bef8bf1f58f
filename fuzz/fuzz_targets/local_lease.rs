#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    chancery_workload::fuzz_targets::local_lease(input);
});
