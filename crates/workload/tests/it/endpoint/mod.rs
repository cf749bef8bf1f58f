//! Tests that call a workload agent with curl, against a real node.

// Test helpers may panic, like the tests themselves.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

pub mod client;
mod failures;
mod following;
mod leases;
pub mod node;
mod tokens;
mod verifying;

pub const LEDGER: &str = "https://ledger.example/v1";
pub const LEDGER_GRANT: &str = "https://ledger.example/* ledger:read ledger:write bearer";
