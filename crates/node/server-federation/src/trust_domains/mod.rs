//! SPIFFE Federation: fetches the bundles of other trust domains, and serves this cluster's bundle
//! with the `https_spiffe` profile.
//!
//! ```text
//! their endpoint ─► leader (refresh) ─► Raft log ─► state of every node ─► workload agents
//! ```
//!
//! A node never uses these bundles to authenticate its own callers or agents.

mod bundle;
mod endpoint;
#[cfg(any(test, fuzzing))]
#[allow(clippy::unwrap_used, clippy::indexing_slicing)]
pub mod fuzz_targets;
mod refresh;
mod spiffe_server;

pub use bundle::PublishedBundle;
pub use endpoint::EndpointIdentity;
pub use refresh::refresh_bundles;
