//! The public listener of a node: connections, TLS, and the authentication, authorization and limits of callers.
//!
//! ```text
//! listener ─► tls ─► caller (identify, authorize, count against quotas) ─► the service that it is given
//! ```
//!
//! It knows the API's paths and permissions ([`caller::route`]) but none of its services, and it looks callers up through
//! [`caller::Registry`].

#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

pub mod caller;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzz_targets;
pub mod listener;
pub mod per_thread;
pub mod rate_limit;
pub mod request_log;
pub mod scheduler;
pub mod spans;
pub mod spawn_abort_on_drop;
pub mod tls;
