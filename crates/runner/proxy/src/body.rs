//! The bodies that pass through the proxy, and those of its own refusals.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use chancery_client::v1;
use chancery_connection::{Received, Refusal};
use http::{Response, Version};
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::body::{Frame, Incoming, SizeHint};
use tokio::{runtime::Handle, time::timeout};

use crate::BoxError;

/// How long the rest of an upload is discarded after an early response.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A response body. An error in it aborts the program's stream.
pub(crate) type Body = UnsyncBoxBody<Bytes, BoxError>;

pub(crate) fn full(bytes: Bytes) -> Body {
    let body = Full::new(bytes).map_err(|never| match never {});
    body.boxed_unsync()
}

/// A refusal, in the error format of the connection if that is known.
pub(crate) fn refuse(refusal: &Refusal, spec: Option<&v1::ConnectionSpec>) -> Response<Body> {
    refusal.response(spec).map(full)
}

/// A body from the program or from a gateway. If it is cut, it ends with an error.
pub(crate) struct Relayed {
    body: Received,
    error: Option<BoxError>,
    /// Counts a response among the open streams of its connection.
    _stream: Option<Arc<()>>,
}

impl Relayed {
    pub(crate) fn new(body: Incoming, version: Version, stream: Option<Arc<()>>) -> Self {
        Self {
            body: Received::new(body, version),
            error: None,
            _stream: stream,
        }
    }
}

impl hyper::body::Body for Relayed {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(error) = self.error.take() {
            return Poll::Ready(Some(Err(error)));
        }
        self.error = Some(match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            Some(Ok(frame)) => return Poll::Ready(Some(Ok(frame))),
            Some(Err(error)) => error,
            None => return Poll::Ready(None),
        });
        // At an error hyper discards what it has buffered, so let it write first.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn is_end_stream(&self) -> bool {
        self.error.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// The body of a program's request. If it is dropped early, the rest is read and discarded: many
/// clients read a response only after their upload, and lose it if that fails (RFC 9112 §9.6).
pub(crate) struct Upload(Option<Relayed>);

impl Upload {
    pub(crate) fn new(body: Incoming, version: Version) -> Self {
        Self(Some(Relayed::new(body, version, None)))
    }
}

impl hyper::body::Body for Upload {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        self.0
            .as_mut()
            .map_or(Poll::Ready(None), |body| Pin::new(body).poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Relayed::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map(Relayed::size_hint).unwrap_or_default()
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if !hyper::body::Body::is_end_stream(self)
            && let (Some(mut body), Ok(runtime)) = (self.0.take(), Handle::try_current())
        {
            let drain = async move { while let Some(Ok(_)) = body.frame().await {} };
            runtime.spawn(timeout(DRAIN_TIMEOUT, drain));
        }
    }
}

#[cfg(test)]
mod tests {
    use hyper::{server::conn::http2, service::service_fn};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::{io::AsyncWriteExt, sync::mpsc};

    use super::*;

    /// A frame of stream 1.
    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let head = [0, 0, payload.len() as u8, kind, flags, 0, 0, 0, 1];
        [&head, payload].concat()
    }

    #[tokio::test]
    async fn a_reset_without_an_error_code_is_not_the_end_of_a_body() {
        for (last, is_complete) in [(frame(3, 0, &[0; 4]), false), (frame(0, 1, b""), true)] {
            let (mut client, server) = tokio::io::duplex(4096);
            let (sender, mut bodies) = mpsc::unbounded_channel();
            let service = service_fn(move |request: http::Request<Incoming>| {
                let version = request.version();
                let _ = sender.send(Relayed::new(request.into_body(), version, None));
                std::future::pending::<Result<Response<Body>, BoxError>>()
            });
            let builder = http2::Builder::new(TokioExecutor::new());
            tokio::spawn(builder.serve_connection(TokioIo::new(server), service));
            let start = [
                b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec(),
                // POST https://a/
                frame(1, 4, b"\x83\x87\x84\x01\x01a"),
                frame(0, 0, b"data"),
            ];
            client.write_all(&start.concat()).await.unwrap();
            let body = bodies.recv().await.unwrap();
            client.write_all(&last).await.unwrap();
            assert_eq!(body.collect().await.is_ok(), is_complete);
        }
    }
}
