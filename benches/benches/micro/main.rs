//! Microbenchmarks of signing, minting, validation and registry updates. Compare the results only
//! with each other, because the times depend on the machine.
//!
//! `make bench NAME=steps STEPS=judge` runs only the benchmarks with `judge` in their names.

mod judging;
mod minting;
mod registry;
mod signatures;

use criterion::{criterion_group, criterion_main};

criterion_group!(
    benches,
    signatures::bench,
    minting::bench,
    judging::bench,
    registry::bench
);
criterion_main!(benches);
