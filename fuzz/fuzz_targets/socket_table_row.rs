#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    chancery_proxy::fuzz_targets::socket_table_row(input);
});
