//! Trust domains that vouch for each other's workloads (SPIFFE Federation): how the bundles of others come
//! here, and how others get ours by the profile `https_spiffe`.
//!
//! ```text
//! their endpoint ─► leader (refresh) ─► log ─► state of every node ─► local endpoints
//! ```
//!
//! Nothing here is ever a root by which a node verifies its own callers or agents.

mod bundle;
mod endpoint;
#[cfg(any(test, fuzzing))]
#[allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]
pub mod fuzz_targets;
mod refresh;
mod spiffe_server;

pub use bundle::PublishedBundle;
pub use endpoint::EndpointIdentity;
pub use refresh::refresh_bundles;
