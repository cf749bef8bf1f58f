//! Tests of proofs through the public interface.

#![cfg(test)]

mod issuers;
