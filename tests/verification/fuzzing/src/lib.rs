//! Runs the parsers' fuzz targets within `cargo test`. `fuzz/` wraps the same functions for
//! `cargo fuzz`.
//!
//! A target is `fn(&[u8]) -> bool`. It passes the bytes to a parser and returns whether the parser
//! accepts them. If so, it also asserts that the result is correct, for example that it encodes to
//! the same bytes. `fuzz/corpus/<target>/` contains inputs: the parser must accept those named
//! `ok-…` and reject those named `bad-…`, so that no target passes by rejecting everything.

#![forbid(unsafe_code)]
#![allow(clippy::unwrap_used, clippy::panic)]

mod corpus;
mod damage;

pub use corpus::keep;
use proptest::{
    prelude::*,
    test_runner::{Config, TestRunner},
};

/// The number of random inputs that each fuzz target is tested with.
const CASES: u32 = 384;

/// A fuzz target.
pub type Target = fn(&[u8]) -> bool;

/// Runs a target with its corpus, with damaged copies of it, and with random bytes.
///
/// # Panics
/// When the target panics (the message has the smallest such input), when an input of the corpus is
/// accepted or rejected contrary to its name, or when the corpus has no `ok-…` input.
pub fn exercise(name: &str, target: Target) {
    let corpus = corpus::read(name);
    for entry in &corpus {
        let is_accepted = target(&entry.bytes);
        assert_eq!(is_accepted, entry.is_ok, "{}", entry.path.display());
    }
    assert!(
        corpus.iter().any(|entry| entry.is_ok),
        "{name}: its corpus has no input that is accepted"
    );
    let inputs: Vec<Vec<u8>> = corpus.into_iter().map(|entry| entry.bytes).collect();
    let mut runner = TestRunner::new(Config {
        cases: CASES,
        failure_persistence: None,
        ..Config::default()
    });
    let damaged = damage::damaged(inputs);
    let anything = proptest::collection::vec(any::<u8>(), 0..256);
    let outcome = runner.run(&prop_oneof![7 => damaged, 1 => anything], |input| {
        target(&input);
        Ok(())
    });
    if let Err(error) = outcome {
        panic!("{name}: {error}");
    }
}

/// Defines a test for each fuzz target. Call it in a submodule of the module with the targets.
#[macro_export]
macro_rules! exercise {
    ($($target:ident),+ $(,)?) => {
        $(
            #[test]
            fn $target() {
                $crate::exercise(stringify!($target), super::$target);
            }
        )+
    };
}
