//! One request to a provider's token endpoint, on a socket of its own.

use std::sync::Arc;

use bytes::Bytes;
use chancery_client::Hold;
use chancery_connection::{Authority, Refusal};
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;

use super::{Dialer, unreachable};
use crate::refusals::UPSTREAM_FAILED;

/// The largest token response. GitHub's takes several kilobytes for each of the token's
/// repositories.
const MAX_BODY_BYTES: usize = 1 << 20;

/// Sends the request once, follows no redirect, and reads the whole response. The caller limits
/// the time.
pub(crate) async fn exchange(
    dialer: &Dialer,
    hold: Hold,
    server: &Arc<Authority>,
    request: Request<Full<Bytes>>,
) -> Result<Response<Bytes>, Refusal> {
    let (tls, _socket) = dialer.dial(server, Box::new(hold), false).await?;
    let handshake = http1::handshake(TokioIo::new(tls)).await;
    let (mut sender, connection) = handshake.map_err(|error| unreachable(server, &error))?;
    tokio::spawn(connection);
    let response = sender.send_request(request).await;
    let (head, body) = response
        .map_err(|error| unreachable(server, &error))?
        .into_parts();
    match Limited::new(body, MAX_BODY_BYTES).collect().await {
        Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
        Err(_) => Err(UPSTREAM_FAILED.because(format!(
            "the response of {server} broke off, or has over {MAX_BODY_BYTES} bytes"
        ))),
    }
}
