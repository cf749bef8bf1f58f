//! Sends authorized requests to upstream servers.
//!
//! ```text
//! send ─► pool: one agent's sockets, by token and server
//!           └► dial: address ─► socket (guarded by a hold) ─► [proxy] ─► TLS ─► HTTP
//! ```

mod pool;
mod transport;

use std::sync::Arc;

use chancery_client::{Accepted, Verifier};
use chancery_connection::{Refusal, Replay, is_unprocessed};
use http::{HeaderMap, HeaderValue, Method, Request, Response, Uri, Version, header, uri};
use http_body::Body;
use hyper::body::Incoming;

pub(crate) use self::pool::{Lease, Pool};
use crate::{
    authorization::Authorizer,
    body::RequestBody,
    connections::Upstream,
    dial::Dialer,
    refusals::{self, INVALID_TARGET, UNREACHABLE, UPSTREAM_FAILED},
};

/// How many attempts may use a pooled socket. A final attempt uses a new socket.
const POOLED_ATTEMPTS: usize = 3;

/// Where a request goes, and for which token.
pub(crate) struct Destination<'a> {
    pub(crate) dialer: &'a Dialer,
    pub(crate) verifier: &'a Verifier,
    pub(crate) authorizer: &'a Authorizer,
    pub(crate) token: &'a Accepted,
    /// The text of the token.
    pub(crate) bearer: &'a str,
    /// The other tokens that the request relies on, each with its text.
    pub(crate) further: &'a [(Accepted, String)],
    pub(crate) pool: &'a Arc<Pool>,
    pub(crate) upstream: &'a Upstream,
    /// Whether the request is a gRPC call. Those have their own connections.
    pub(crate) is_grpc: bool,
    /// Whether the request may reach the server only once. It gets a new socket, because an idle one
    /// could turn out to be dead.
    pub(crate) is_single_use: bool,
}

/// A request without its body, with the credential attached.
#[derive(Clone)]
pub(crate) struct Head {
    pub(crate) method: Method,
    pub(crate) target: uri::PathAndQuery,
    pub(crate) headers: HeaderMap,
    pub(crate) is_websocket: bool,
    pub(crate) accepts_trailers: bool,
}

/// Sends a request, and follows no redirect. `on_dispatch` is called before any byte is sent. The
/// lease must be kept until the response has ended.
///
/// A request is sent again only if the server has not processed it, or if it is safe (RFC 9110
/// §9.2.1) and a reused socket has died under it.
pub(crate) async fn send(
    to: &Destination<'_>,
    head: Head,
    mut body: RequestBody,
    mut on_dispatch: impl FnMut(),
) -> Result<(Response<Incoming>, Lease), Refusal> {
    let mut replay: Option<Replay> = None;
    for attempt in 0..=POOLED_ATTEMPTS {
        let is_pooled = attempt < POOLED_ATTEMPTS && !head.is_websocket && !to.is_single_use;
        let lease = match is_pooled.then(|| Pool::reuse(to)).flatten() {
            Some(lease) => lease,
            // Boxed, because few requests need these large futures.
            None if is_pooled => Box::pin(Pool::connect(to)).await?,
            None => Box::pin(Lease::unpooled(to, !head.is_websocket)).await?,
        };
        if lease.is_http2() && replay.is_none() {
            replay = body.record();
        }
        let copy = body.try_clone();
        let request = head.request(to.upstream, lease.is_http2(), body)?;
        on_dispatch();
        let mut failure = match lease.send(request).await {
            Ok(response) => return Ok((response, lease)),
            Err(failure) => failure,
        };
        if let Some(unsent) = failure.take_message() {
            lease.retire();
            body = unsent.into_body();
            continue;
        }
        if let Some(ended) = lease.socket().ended() {
            return Err(refusals::interrupted(&ended));
        }
        let cause = chancery_outbound::causes(failure.error());
        let may_repeat = !to.is_single_use
            && (is_unprocessed(failure.error()) || lease.is_reused() && head.method.is_safe());
        if may_repeat {
            lease.retire();
        }
        let copy = copy.or_else(|| replay.as_ref()?.attempt().map(RequestBody::Recorded));
        body = copy.filter(|_| may_repeat).ok_or_else(|| {
            let host = &to.upstream.authority;
            UPSTREAM_FAILED.because(format!(
                "{host} did not respond, and may have executed the request: {cause}"
            ))
        })?;
    }
    let host = &to.upstream.authority;
    Err(UNREACHABLE.because(format!(
        "{host} closed each connection without accepting the request"
    )))
}

impl Head {
    pub(crate) fn is_grpc(&self) -> bool {
        let content_type = self.headers.get(header::CONTENT_TYPE);
        let suffix = content_type.and_then(|it| it.as_bytes().strip_prefix(b"application/grpc"));
        matches!(suffix, Some([] | [b'+' | b';', ..]))
    }

    fn request(
        &self,
        upstream: &Upstream,
        is_http2: bool,
        body: RequestBody,
    ) -> Result<Request<RequestBody>, Refusal> {
        let mut headers = self.headers.clone();
        let mut uri = uri::Parts::default();
        uri.path_and_query = Some(self.target.clone());
        if is_http2 {
            uri.scheme = Some(if upstream.is_plain {
                uri::Scheme::HTTP
            } else {
                uri::Scheme::HTTPS
            });
            uri.authority = Some(upstream.uri_authority.clone());
            if self.accepts_trailers {
                headers.insert(header::TE, HeaderValue::from_static("trailers"));
            }
        } else {
            headers.insert(header::HOST, upstream.host_header.clone());
        }
        // The framing comes from the body itself, never from a header that the agent sent.
        match body.size_hint().exact() {
            Some(0) if !matches!(self.method, Method::POST | Method::PUT | Method::PATCH) => None,
            Some(length) => headers.insert(header::CONTENT_LENGTH, length.into()),
            None if is_http2 => None,
            None => headers.insert(
                header::TRANSFER_ENCODING,
                HeaderValue::from_static("chunked"),
            ),
        };
        let mut request = Request::new(body);
        *request.uri_mut() =
            Uri::from_parts(uri).map_err(|it| INVALID_TARGET.because(it.to_string()))?;
        *request.method_mut() = self.method.clone();
        *request.version_mut() = if is_http2 {
            Version::HTTP_2
        } else {
            Version::HTTP_11
        };
        *request.headers_mut() = headers;
        Ok(request)
    }
}
