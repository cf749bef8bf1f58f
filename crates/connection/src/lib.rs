//! Connections to outside APIs: what the gateway, the proxy of `agent run` and the CLI share.
//!
//! ```text
//! program ─► proxy ──mutual TLS, `GET /NAME/HOST:PORT/path`, Chancery token──► gateway ─► HOST
//! ```

#![forbid(unsafe_code)]

pub mod provider;
mod refusal;
mod rule;
mod seal;
mod status;
mod target;
pub mod tls;

#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzz_targets;

pub use refusal::{REASON_HEADER, Refusal};
pub use rule::{HttpCall, Rule, WEBSOCKET};
pub use seal::{MAX_SECRET_BYTES, PublicSealingKey, SealError, SealingKey};
pub use status::{ConnectionTest, GatewayStatus};
pub use target::{Authority, InvalidTarget, MAX_TARGET_BYTES, Route, Target};

/// What the audience of a connection's tokens begins with.
pub const AUDIENCE_PREFIX: &str = "connection:";

/// The audience of a connection's tokens.
#[must_use]
pub fn audience(connection: &str) -> String {
    format!("{AUDIENCE_PREFIX}{connection}")
}

/// The audience of the assertions that gateways present to a connection's provider.
#[must_use]
pub fn assertion_audience(connection: &str) -> String {
    format!("urn:chancery:gateway:{connection}")
}
