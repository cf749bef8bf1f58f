//! Rust code that compiled with a released SDK. None of it runs: the test is that it compiles.
//!
//! A compile error here means that a change breaks users' programs. Do not edit the generated files
//! to fix it: `docs/internals/compatibility.md` explains how to extend the API instead.

#![allow(unused, deprecated, clippy::all)]

#[rustfmt::skip]
mod released_types;
#[rustfmt::skip]
mod samples;

/// Stands in for a value of any type.
fn any<T>() -> T {
    unreachable!()
}

/// The imports and functions that the manual's samples use without showing them.
mod sample_context {
    pub use std::{error::Error, path::Path, time::Duration};

    pub use axum::{
        Router,
        http::StatusCode,
        routing::{get, post},
    };
    pub use chancery_client::*;
    pub use rustls::pki_types::CertificateDer;

    pub async fn balance() {}
    pub async fn mcp() {}

    pub mod my_tracing {
        pub fn traceparent() -> Option<String> {
            None
        }
    }
}
