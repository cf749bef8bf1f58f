//! The Rust samples of the last release. None of them runs: the test is that they compile.
//!
//! A compile error here means that a change breaks users' programs. Do not edit `samples.rs` to fix
//! it: `docs/internals/compatibility.md` explains how to extend the API instead.

#![allow(unused, deprecated)]

#[rustfmt::skip]
mod samples;

/// The imports and functions that the manual's samples use without showing them.
mod sample_context {
    pub use std::{error::Error, path::Path, time::Duration};

    pub use axum::{Router, routing::get};
    pub use chancery_client::*;
    pub use rustls::pki_types::CertificateDer;

    pub async fn balance() {}
}

/// Fails to compile if a dependency has enabled the feature `exhaustive`, which would hide a break.
#[deny(unreachable_patterns)]
fn types_are_non_exhaustive(wait: chancery_client::v1::Wait) {
    use chancery_client::v1::Wait::{Committed, Nodes, Unspecified, Verifiers};
    match wait {
        Unspecified | Committed | Nodes | Verifiers => {}
        _ => {}
    }
}
