//! Measures what model calls use.
//!
//! ```text
//! request  ─► apis: which endpoint? ─► estimate ─► budgets: reserve
//! response ─► reader: framing ─► scanner: JSON ─► report ─► meter: grow the reservation, settle
//! ```
//!
//! `apis` has one module for each provider's formats. Without a token or money
//! budget, no request is refused, and usage goes only to the call log and the metrics.

mod apis;
mod body;
mod estimate;
mod meter;
pub(crate) mod object;
pub(crate) mod reader;
pub(crate) mod report;
pub(crate) mod scanner;
pub(crate) mod stream_usage;
#[cfg(test)]
mod tests;
mod tools;

pub(crate) use self::{
    apis::Endpoint,
    body::BodyMeter,
    estimate::uncountable,
    meter::{FUNDING_INTERVAL, GRACE, Meter},
    object::LazyObject,
};
pub(crate) use crate::budgets::Estimate;
