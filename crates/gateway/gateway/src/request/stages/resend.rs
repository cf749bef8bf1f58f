//! Sends a request a second time if the API rejects something that the gateway added to it.

use bytes::Bytes;
use chancery_connection::Refusal;
use http::{Response, StatusCode};
use hyper::body::Incoming;

use super::credentialed::replace_token;
use crate::{
    body::{RequestBody, Stream},
    refusals::PROVIDER_UNAVAILABLE,
    upstream::{self, Destination, Head, Lease},
};

/// Like [`upstream::send`]. `target` is the path and query without a credential. `is_unapplied`
/// is set if a refusal takes the place of a rejection.
///
/// `fallback` is the agent's own body, if `body` adds a request for usage. Some compatible servers
/// reject that as an unknown field, so `fallback` is then taken and sent instead.
#[expect(clippy::too_many_arguments, reason = "two of them are results")]
pub(super) async fn send(
    to: &Destination<'_>,
    stream: &Stream,
    target: &str,
    head: Head,
    body: RequestBody,
    fallback: &mut Option<Bytes>,
    is_unapplied: &mut bool,
    on_dispatch: impl FnMut(),
) -> Result<(Response<Incoming>, Lease), Refusal> {
    let copy = fallback.is_some().then(|| head.clone());
    let first = with_valid_token(to, stream, target, head, body, is_unapplied, on_dispatch).await?;
    let is_invalid = matches!(
        first.0.status(),
        StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY
    );
    let Some((head, body)) = copy.zip(fallback.take_if(|_| is_invalid)) else {
        return Ok(first);
    };
    drop(first);
    let (body, mut is_sent) = (RequestBody::Buffered(body), false);
    let second = with_valid_token(to, stream, target, head, body, is_unapplied, || {
        is_sent = true
    });
    let second = Box::pin(second).await;
    *is_unapplied |= !is_sent;
    second
}

/// Sends the request again if the API rejects an OAuth account's token. Some providers end the
/// previous access token at each refresh, while requests still carry it. A 401 means that the
/// request was not applied (RFC 9110 §15.5.2).
async fn with_valid_token(
    to: &Destination<'_>,
    stream: &Stream,
    target: &str,
    head: Head,
    mut body: RequestBody,
    is_unapplied: &mut bool,
    on_dispatch: impl FnMut(),
) -> Result<(Response<Incoming>, Lease), Refusal> {
    let Some((account, used)) = stream.secret.account().zip(stream.issued.get()) else {
        return upstream::send(to, head, body, on_dispatch).await;
    };
    let (copy, replay) = (body.try_clone(), body.record());
    // Boxed, so that other requests do not carry these large futures.
    let first = Box::pin(upstream::send(to, head.clone(), body, on_dispatch)).await?;
    if first.0.status().is_success() {
        account.accept(used);
    }
    let is_rejected = first.0.status() == StatusCode::UNAUTHORIZED;
    if !is_rejected || !account.reject(used).await || to.is_single_use {
        return Ok(first);
    }
    drop(first);
    *is_unapplied = true;
    let issued = account
        .credential(&stream.connection.spec, Some(used))
        .await?;
    let body = copy.or_else(|| replay.as_ref()?.attempt().map(RequestBody::Recorded));
    let (head, body) = replace_token(head, to.upstream, target, &issued).zip(body).ok_or_else(|| {
        PROVIDER_UNAVAILABLE.because("the account's token was replaced during this request, which was not executed: send it again")
    })?;
    Box::pin(upstream::send(to, head, body, || *is_unapplied = false)).await
}
