//! Stops that one cluster passes on to another, whose agents its own become by their tokens.
//!
//! ```text
//!  the cluster that they visit                       the cluster that they come from
//!  leader (`polling`) ── which of these are stopped? ──► any node (`pollers`) ──► `suspend` says
//!      └─► Suspend, in the log ◄── these ones ───────────┘                      where it is in force
//! ```
//!
//! The leader asks every second and tells what it has in force, so nothing is lost while one of the two
//! is away: each question and each answer is whole. Both are signed, since each side believes the other
//! only what concerns its own agents.

mod pollers;
mod polling;
mod statement;

pub use pollers::{FederatedClusters, LastPoll};
pub use polling::propagate_suspensions;
pub use statement::Statement;
