//! The headers that clients and nodes send each other.

use tonic::codegen::http::HeaderValue;

/// Response header: the consistency token of the state that produced the response.
pub const CONSISTENCY_TOKEN: &str = "chancery-consistency-token";
/// Request header: the consistency token of the oldest state that may serve the request.
pub const MIN_REVISION: &str = "chancery-min-revision";
/// Request header of `Mint`: nobody needs the token yet, so it does not count as use of its grant.
pub const PREFETCH: &str = "chancery-prefetch";
/// Request header of a stopped agent, for the call log: the audience, method and tool of a call to a
/// connection that it got no token for, separated by spaces.
pub const ATTEMPTED_CALL: &str = "chancery-attempted-call";
/// Request header of a token check. `tools` says that the code which serves the call checks the
/// token's tool limits itself.
pub const CHECKS: &str = "chancery-checks";
/// Request header of a token check: `deferred` or `none`, if the service records the call itself.
pub const REPORT: &str = "chancery-report";
/// Request header of a service that reuses verdicts: the `position` of its last lease.
pub const LEASE: &str = "chancery-lease";
/// Response header of `/readyz`: present while the node is being removed.
pub const LEAVING: &str = "chancery-leaving";
/// Standard gRPC request header: the number of previous attempts.
pub const PREVIOUS_ATTEMPTS: &str = "grpc-previous-rpc-attempts";
/// Standard gRPC request header: the client's timeout.
pub const TIMEOUT: &str = "grpc-timeout";
/// Request header: the W3C Trace Context.
pub const TRACEPARENT: &str = "traceparent";
/// The product in `user-agent` that is followed by the secret of a program's run.
pub const RUN_PRODUCT: &str = "chancery-run/";

/// Keeps a value that changes between calls out of HTTP/2's header tables (RFC 7541 §6.2.3). It
/// would displace the shared headers, and full tables cost each end of a connection 17 KB.
#[must_use]
pub fn unindexed(mut value: HeaderValue) -> HeaderValue {
    value.set_sensitive(true);
    value
}
