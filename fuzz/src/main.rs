//! Runs the fuzz target that `FUZZ_TARGET` names under libFuzzer.

#![no_main]

use std::{env, process, sync::LazyLock};

type Target = fn(&[u8]) -> bool;

const TARGETS: &[(&str, Target)] = include!(concat!(env!("OUT_DIR"), "/targets.rs"));

static SELECTED: LazyLock<Target> = LazyLock::new(|| {
    let requested = env::var("FUZZ_TARGET").unwrap_or_default();
    let Some((_, target)) = TARGETS.iter().find(|(name, _)| *name == requested) else {
        let names: Vec<_> = TARGETS.iter().map(|(name, _)| *name).collect();
        eprintln!("set FUZZ_TARGET to one of: {}", names.join(", "));
        process::exit(2);
    };
    *target
});

libfuzzer_sys::fuzz_target!(init: { LazyLock::force(&SELECTED); }, |input: &[u8]| {
    (*SELECTED)(input);
});
