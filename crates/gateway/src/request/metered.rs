//! The steps of a request that exist only under a token budget.

use std::sync::Arc;

use chancery_connection::{Refusal, Target};
use http::{Method, header, request::Parts};
use http_body::Body;

use super::authorize::Buffering;
use crate::{
    body::{Received, RequestBody, Stream},
    budgets::estimate,
};

/// Reads a JSON body, for its maximum output. One that is too large for that is streamed.
pub(super) async fn body(
    head: &Parts,
    body: Received,
    stream: &Arc<Stream>,
    buffering: Buffering<'_>,
) -> Result<RequestBody, Refusal> {
    if head.method != Method::POST
        || is_upload(head)
        || body.size_hint().lower() > buffering.limit as u64
    {
        return RequestBody::of(body, stream).await;
    }
    let what = "under a token budget, a request without `Content-Length`";
    Ok(RequestBody::Buffered(buffering.read(body, what).await?))
}

/// The model tokens that the request reserves.
pub(super) fn tokens(head: &Parts, target: Target<'_>, body: &RequestBody) -> Result<u64, Refusal> {
    let (length, text) = match body {
        _ if is_upload(head) => (0, &[][..]),
        RequestBody::Buffered(bytes) => (bytes.len() as u64, &bytes[..]),
        RequestBody::Streamed(body, _) => (body.size_hint().lower(), &[][..]),
    };
    estimate(&head.method, target.path(), length, text)
}

/// The size of a file says nothing about tokens.
fn is_upload(head: &Parts) -> bool {
    let content_type = head.headers.get(header::CONTENT_TYPE);
    content_type.is_some_and(|it| it.as_bytes().starts_with(b"multipart/form-data"))
}
