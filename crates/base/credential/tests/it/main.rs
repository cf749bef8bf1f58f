//! Tests of tokens through the public interface.

#![cfg(test)]

mod ed25519;
mod forge;
mod negative_claims;
mod negative_form;
mod negative_header;
mod properties;
mod token;
