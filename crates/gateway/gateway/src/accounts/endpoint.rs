//! One request to an authorization server. Connecting is a separate step, so that a gateway knows
//! whether a failed request can have arrived.

use std::{
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use chancery_client::Ended;
use chancery_connection::provider::split_url;
use chancery_oauth::{OAuthClient, error_code};
use http::{HeaderValue, Method, Request, Response, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::time::timeout;

use crate::dial::{Dialer, Permission, SocketHandle};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Long, because giving up on a response loses the account.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a live gateway may take from a claim to its commit.
pub(super) const REFRESH_TIMEOUT: Duration =
    RESPONSE_TIMEOUT.saturating_add(Duration::from_secs(45));
const MAX_BODY_BYTES: usize = 1 << 20;

/// The socket carries nothing of an agent's, so no revocation closes it.
struct Unconditional;

impl Permission for Unconditional {
    fn check(&self) -> Poll<Result<(), Ended>> {
        Poll::Ready(Ok(()))
    }

    fn poll_ended(&mut self, _: &mut Context<'_>) -> Poll<Ended> {
        Poll::Pending
    }
}

/// Why there is no response.
pub(super) enum Failure {
    NotSent,
    MaybeProcessed,
}

pub(super) struct Endpoint {
    sender: http1::SendRequest<Full<Bytes>>,
    host: HeaderValue,
    target: String,
    _socket: SocketHandle,
}

impl Endpoint {
    pub(super) async fn connect(dialer: &Dialer, url: &str) -> Result<Self, String> {
        let (server, target) = split_url(url).ok_or("the endpoint's URL is invalid")?;
        let server = Arc::new(server);
        let dialed = timeout(
            CONNECT_TIMEOUT,
            dialer.dial(&server, Box::new(Unconditional), false),
        )
        .await;
        let (tls, socket) = dialed
            .map_err(|_| format!("connecting to {server} timed out"))?
            .map_err(|it| it.message)?;
        let (sender, connection) = http1::handshake(TokioIo::new(tls))
            .await
            .map_err(|it| it.to_string())?;
        tokio::spawn(connection);
        Ok(Self {
            sender,
            host: HeaderValue::from_str(&server.to_string()).map_err(|it| it.to_string())?,
            target: target.to_owned(),
            _socket: socket,
        })
    }

    /// Sends a request without a token, whose failure costs nothing.
    pub(super) async fn probe(self, method: Method) -> Result<Response<Bytes>, Failure> {
        let request = if method == Method::GET {
            Request::get(self.target.as_str()).body(Vec::new())
        } else {
            Request::post(self.target.as_str())
                .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
                .body(b"grant_type=refresh_token".to_vec())
        };
        let request = request.map_err(|_| Failure::NotSent)?;
        self.send(request, CONNECT_TIMEOUT).await
    }

    /// Sends the form at most once.
    pub(super) async fn post(
        self,
        client: &OAuthClient,
        form: &[(&str, &str)],
    ) -> Result<Response<Bytes>, Failure> {
        let request = client
            .post(&self.target, form)
            .map_err(|_| Failure::NotSent)?;
        self.send(request, RESPONSE_TIMEOUT).await
    }

    async fn send(
        mut self,
        request: Request<Vec<u8>>,
        limit: Duration,
    ) -> Result<Response<Bytes>, Failure> {
        let mut request = request.map(|body| Full::new(Bytes::from(body)));
        let headers = request.headers_mut();
        headers.insert(header::HOST, self.host.clone());
        headers.insert(
            header::USER_AGENT,
            HeaderValue::from_static("chancery-gateway"),
        );
        headers.insert(
            header::ACCEPT_ENCODING,
            HeaderValue::from_static("identity"),
        );
        let exchange = async {
            let response = self.sender.try_send_request(request).await;
            let response = response.map_err(|mut error| match error.take_message() {
                Some(_) => Failure::NotSent,
                None => Failure::MaybeProcessed,
            })?;
            let (head, body) = response.into_parts();
            match Limited::new(body, MAX_BODY_BYTES).collect().await {
                Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
                Err(_) => Err(Failure::MaybeProcessed),
            }
        };
        timeout(limit, exchange)
            .await
            .unwrap_or(Err(Failure::MaybeProcessed))
    }
}

/// A response's status and error code, which are safe to store and to show.
pub(super) fn summary(response: &Response<Bytes>) -> String {
    let status = response.status().as_u16();
    error_code(response.body())
        .map_or_else(|| status.to_string(), |code| format!("{status} {code}"))
}
