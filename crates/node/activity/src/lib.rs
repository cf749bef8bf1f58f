//! Anomaly detection: each agent's recent activity, compared with its usual behaviour. Every node
//! builds the same table from the reports of all nodes, so neither a leader change nor an agent
//! that moves to another node looks like an anomaly.
//!
//! - [`Activity`]: the table, which [`Uses`] are added to;
//! - [`Calls`]: calls that services reported, which are counted apart from mints;
//! - [`Pace`]: an agent's rate of mints or calls, and its peak of the last four weeks;
//! - [`Signal`]: a detected anomaly.
//!
//! No IO, no clock: the caller says what time it is.

#![forbid(unsafe_code)]

mod addresses;
mod agent;
mod calls;
mod pace;
mod reporting;
mod signal;
mod table;
#[cfg(test)]
mod tests;
mod used_resource;

pub use agent::AgentActivity;
pub use calls::{CallEvidence, CallKind, Calls};
pub use pace::{Pace, RateWindow, Spans};
pub use reporting::{Reporting, Reports};
pub use signal::{Level, Signal};
pub use table::{Activity, AgentAnomaly, Uses};
pub use used_resource::{Kind, Use, UsedResource};

const HOUR_S: u64 = 3_600;
const DAY_S: u64 = 86_400;
