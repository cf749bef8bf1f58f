//! The headers that clients and nodes send each other.

use tonic::codegen::http::HeaderValue;

/// With an answer: the consistency token of the state that it came from.
pub const CONSISTENCY_TOKEN: &str = "chancery-consistency-token";
/// With a request: the consistency token of the oldest state that may answer it.
pub const MIN_REVISION: &str = "chancery-min-revision";
/// With a repeated request: how often it was sent before (gRPC's name).
pub const PREVIOUS_ATTEMPTS: &str = "grpc-previous-rpc-attempts";
/// With a request: how long its answer is worth waiting for (gRPC's name).
pub const TIMEOUT: &str = "grpc-timeout";
/// With a request: the trace that it is a part of (W3C Trace Context).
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
