//! An open-loop load generator: requests are sent on a schedule, whether or not earlier ones were
//! answered. A slow cluster gets just as many, and each latency is measured from the time at which
//! the request was due.
//!
//! [`Schedule`] says when requests are due; [`offer`] also sends them.

#![forbid(unsafe_code)]

mod growth;
mod offer;
mod schedule;

pub use growth::LowPoints;
pub use offer::{Offered, Turn, offer};
pub use schedule::Schedule;
