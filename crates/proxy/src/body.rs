//! The responses that the program receives.

use bytes::Bytes;
use chancery_client::v1;
use chancery_connection::Refusal;
use http::Response;
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};

/// A response body. An error in it aborts the program's stream.
pub(crate) type Body = UnsyncBoxBody<Bytes, hyper::Error>;

pub(crate) fn full(bytes: Bytes) -> Body {
    let body = Full::new(bytes).map_err(|never| match never {});
    body.boxed_unsync()
}

/// A refusal, in the error format of the connection if that is known.
pub(crate) fn refuse(refusal: &Refusal, spec: Option<&v1::ConnectionSpec>) -> Response<Body> {
    refusal.response(spec).map(full)
}
