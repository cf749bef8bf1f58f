//! Programs ask a local endpoint, which asks a real node. The program is curl.

// Helpers of tests fail as tests do.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod bad_days;
pub mod client;
mod following;
mod leases;
pub mod node;
mod tokens;
mod verifying;

pub const LEDGER: &str = "https://ledger.example/v1";
pub const LEDGER_GRANT: &str = "https://ledger.example/* ledger:read ledger:write bearer";
