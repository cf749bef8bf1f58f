//! Propagates suspensions to a federated cluster in which this cluster's agents enrol with their
//! tokens.
//!
//! ```text
//!  the cluster that the agents enrol in              the cluster that they come from
//!  leader (`polling`) ── which are suspended? ──► any node (`pollers`) ──► `suspend` reports
//!      └─► Suspend, in the log ◄── these ────────────┘                     where it is enforced
//! ```
//!
//! The leader polls every second, and reports the suspensions that it enforces. Each request and
//! response carries the full state, so nothing is lost while one cluster is unreachable. Both are
//! signed, and each cluster is trusted only about its own agents.

mod pollers;
mod polling;
mod statement;

pub use pollers::{FederatedClusters, LastPoll};
pub use polling::propagate_suspensions;
pub use statement::Statement;
