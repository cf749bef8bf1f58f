//! Connections to outside APIs: what the gateway, the proxy of `agent run` and the CLI share.
//!
//! ```text
//! program ─► proxy ──mutual TLS, `GET /NAME/HOST:PORT/path`, Chancery token──► gateway ─► HOST
//! ```

#![forbid(unsafe_code)]

pub mod account;
pub mod challenge;
#[cfg(test)]
mod delegation_tests;
pub mod digest;
pub mod json_string;
pub mod mcp;
pub mod operations;
pub mod pkt_line;
pub mod provider;
mod refusal;
mod replay;
mod rule;
mod seal;
mod spec;
pub mod sse;
mod status;
mod suggestion;
mod target;
pub mod tls;
mod transport;
pub mod websocket;

#[cfg(any(test, fuzzing))]
#[doc(hidden)]
#[allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing)]
pub mod fuzz_targets;

pub use chancery_credential::ApiKind;
pub use refusal::{MESSAGE_PREFIX, REASON_HEADER, Refusal};
pub use replay::{Attempt, MAX_REPLAY_BYTES, Replay};
pub use rule::{
    Call, Decision, Denial, HttpCall, WEBSOCKET, decide, once_approved, rule_from_message,
};
pub use seal::{MAX_SECRET_BYTES, PublicSealingKey, SealError, SealingKey};
pub use spec::{
    PLAIN_HTTP_PREFIX, api_kind, has_credential, is_plain_http, secret_count, secret_indexes,
    set_api_kind,
};
pub use status::{
    CallError, ConnectionTest, GatewayCaller, GatewayStatus, configuration_request, error_message,
};
pub use suggestion::{advice, advice_for_person, delegated_advice, exact_grant};
pub use target::{Authority, InvalidTarget, MAX_TARGET_BYTES, Route, Target};
pub use transport::{Received, enable_keepalive, is_unprocessed};

/// What the audience of a connection's tokens begins with.
pub const AUDIENCE_PREFIX: &str = "connection:";

/// The header in which a call that needs several grants carries each further token: an S3 copy, or a
/// model request with provider operations. Gateways do not forward it.
pub const SECOND_TOKEN_HEADER: http::HeaderName =
    http::HeaderName::from_static("chancery-second-token");

/// The most values of [`SECOND_TOKEN_HEADER`] that a gateway uses.
pub const MAX_FURTHER_TOKENS: usize = 8;

/// The header in which a proxy names the operation for which it has refused a request, as `NAME` or
/// `NAME ARGUMENT VALUE`. A gateway records that refusal, and repeats it.
pub const REFUSED_HEADER: http::HeaderName = http::HeaderName::from_static("chancery-refused");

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
