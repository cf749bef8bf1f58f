//! A fuzz target for each parser of this crate (see `chancery-fuzzing`).

pub use crate::caller::fuzz_targets::{request_deadline, request_id, traceparent};
