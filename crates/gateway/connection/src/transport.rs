//! TCP keep-alive, and the meaning of HTTP/2 resets and shutdowns, for the gateway and the proxy.

use std::{
    error::Error,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use h2::Reason;
use http::Version;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// Turns on TCP keep-alive, so that a NAT or firewall does not drop a long, silent call.
///
/// # Errors
/// The operating system refused the option.
pub fn enable_keepalive(tcp: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_INTERVAL)
        .with_interval(KEEPALIVE_INTERVAL);
    SockRef::from(tcp).set_tcp_keepalive(&keepalive)
}

/// Whether an HTTP/2 server has stated that it did not process the request, which may therefore be
/// sent again (RFC 9113 §8.7): it refused the stream, or left it out of a graceful `GOAWAY`.
#[must_use]
pub fn is_unprocessed(error: &hyper::Error) -> bool {
    // Only the direct cause counts. A deeper one may come from the request's body, and so from
    // another connection.
    let Some(cause) = error
        .source()
        .and_then(|cause| cause.downcast_ref::<h2::Error>())
    else {
        return false;
    };
    let is_refused = cause.is_reset() && cause.reason() == Some(Reason::REFUSED_STREAM);
    let is_left_out = cause.is_go_away() && cause.reason() == Some(Reason::NO_ERROR);
    cause.is_remote() && (is_refused || is_left_out)
}

/// A body from the network that ends with an error unless its sender finished it. hyper itself
/// reports an HTTP/2 reset or shutdown with the code `NO_ERROR` as the normal end of the body.
pub struct Received {
    body: Incoming,
    is_http2: bool,
    /// Data that was read and put back.
    unread: Bytes,
}

impl Received {
    /// Wraps the body of a request or response that has this HTTP version.
    #[must_use]
    pub fn new(body: Incoming, version: Version) -> Self {
        let is_http2 = version == Version::HTTP_2;
        Self {
            body,
            is_http2,
            unread: Bytes::new(),
        }
    }

    /// Makes `read`, which is everything that has been read, the next chunk.
    pub fn put_back(&mut self, read: Bytes) {
        self.unread = read;
    }

    /// What was put back.
    #[must_use]
    pub fn unread(&self) -> &[u8] {
        &self.unread
    }
}

impl Body for Received {
    type Data = Bytes;
    type Error = Box<dyn Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if !self.unread.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.unread)))));
        }
        Poll::Ready(match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
            None if self.is_http2 && !self.body.is_end_stream() => {
                Some(Err("the stream was reset".into()))
            }
            frame => frame.map(|frame| frame.map_err(Into::into)),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.unread.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.body.size_hint().exact();
        rest.map(|it| SizeHint::with_exact(it.saturating_add(self.unread.len() as u64)))
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use http::{Request, Response};
    use http_body_util::{BodyExt, Empty};
    use hyper::client::conn::http2;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const RST_STREAM: u8 = 3;
    const SETTINGS: u8 = 4;
    const GOAWAY: u8 = 7;

    /// An HTTP/2 frame (RFC 9113 §4.1).
    fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        let header = [0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream];
        [&header[..], payload].concat()
    }

    /// The outcome of a request to an HTTP/2 server that sends these frames and closes.
    async fn answered(frames: &[u8]) -> hyper::Result<Response<Incoming>> {
        let (near, mut far) = tokio::io::duplex(4_096);
        let (mut sender, connection) =
            http2::handshake(TokioExecutor::new(), TokioIo::new(near)).await?;
        tokio::spawn(connection);
        let request = Request::post("https://api.test/").body(Empty::<Bytes>::new());
        let response = sender.send_request(request.unwrap());
        far.read_exact(&mut [0; 24]).await.unwrap();
        let mut header = [0; 9];
        while header[3] != HEADERS {
            far.read_exact(&mut header).await.unwrap();
            far.read_exact(&mut vec![0; header[2].into()])
                .await
                .unwrap();
        }
        far.write_all(&frame(SETTINGS, 0, 0, &[])).await.unwrap();
        far.write_all(frames).await.unwrap();
        far.shutdown().await.unwrap();
        response.await
    }

    #[tokio::test]
    async fn a_request_is_unprocessed_only_if_its_stream_was_refused_or_excluded_by_goaway() {
        for (frame, expected) in [
            (frame(GOAWAY, 0, 0, &[0, 0, 0, 0, 0, 0, 0, 0]), true),
            (frame(GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 0]), false),
            (frame(RST_STREAM, 0, 1, &[0, 0, 0, 7]), true),
            (frame(RST_STREAM, 0, 1, &[0, 0, 0, 0]), false),
        ] {
            let error = answered(&frame).await.unwrap_err();
            assert_eq!(is_unprocessed(&error), expected, "{frame:?}: {error:?}");
        }
    }

    #[tokio::test]
    async fn a_reset_without_an_error_code_does_not_complete_a_body() {
        const END_STREAM: u8 = 1;
        const END_HEADERS: u8 = 4;
        const STATUS_200: u8 = 0x88;
        for (flags, is_complete) in [(0, false), (END_STREAM, true)] {
            let frames = [
                frame(HEADERS, END_HEADERS, 1, &[STATUS_200]),
                frame(DATA, flags, 1, b"part"),
                frame(RST_STREAM, 0, 1, &[0; 4]),
            ];
            let body = answered(&frames.concat()).await.unwrap().into_body();
            let read = Received::new(body, Version::HTTP_2).collect().await;
            assert_eq!(read.is_ok(), is_complete);
        }
    }
}
