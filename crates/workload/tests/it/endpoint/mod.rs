//! Programs ask a local endpoint, which asks a real node. The programs are curl and nginx.

// Helpers of tests fail as tests do.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod bad_days;
mod client;
mod following;
mod node;
mod proxy;
mod tokens;
mod verifying;

const LEDGER: &str = "https://ledger.example/v1";
const LEDGER_GRANT: &str = "https://ledger.example/* ledger:read ledger:write bearer";
