//! Serves HTTP/1.1 or HTTP/2, as negotiated by ALPN. Detecting the protocol from the first bytes
//! instead would cost each connection another 16 KiB.

use std::{convert::Infallible, pin::Pin, time::Duration};

use chancery_connection::MAX_TARGET_BYTES;
use futures::future::BoxFuture;
use http::{Request, Response};
use hyper::{
    body::Incoming,
    server::conn::{http1, http2},
    service::Service,
};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio_rustls::server::TlsStream;

use super::socket::ClientSocket;
use crate::{Limits, response::ResponseBody};

const PING_INTERVAL: Duration = Duration::from_secs(60);
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// The largest window that HTTP/2 allows.
const MAX_WINDOW_BYTES: u32 = (1 << 31) - 1;
const BUFFER_BYTES: usize = 128 << 10;
/// h2 writes each frame by itself, so larger frames make an upload cheaper for both sides.
const MAX_FRAME_BYTES: u32 = 128 << 10;
/// With such frames, h2 accepts a header block in at most seven, which clients may cut at 16 KiB anyway.
const MAX_HEAD_BYTES_WITH_LARGE_FRAMES: usize = 7 * (16 << 10);

type Io = TokioIo<TlsStream<ClientSocket>>;
type Responding = BoxFuture<'static, Result<Response<ResponseBody>, Infallible>>;

pub(super) trait Handler:
    Service<
        Request<Incoming>,
        Response = Response<ResponseBody>,
        Error = Infallible,
        Future = Responding,
    > + Send
    + 'static
{
}

impl<S> Handler for S where
    S: Service<
            Request<Incoming>,
            Response = Response<ResponseBody>,
            Error = Infallible,
            Future = Responding,
        > + Send
        + 'static
{
}

/// A connection of either protocol, which is served while it is polled.
pub(super) trait Served: Future<Output = hyper::Result<()>> + Send {
    /// Lets the open requests finish, and accepts no more.
    fn shut_down(self: Pin<&mut Self>);
}

impl<S: Handler> Served for http1::UpgradeableConnection<Io, S> {
    fn shut_down(self: Pin<&mut Self>) {
        self.graceful_shutdown();
    }
}

impl<S: Handler> Served for http2::Connection<Io, S, TokioExecutor> {
    fn shut_down(self: Pin<&mut Self>) {
        self.graceful_shutdown();
    }
}

pub(super) struct Protocols {
    http1: http1::Builder,
    http2: http2::Builder<TokioExecutor>,
}

impl Protocols {
    pub(super) fn new(limits: &Limits) -> Self {
        // hyper's limits are set above the gateway's own, so that a client gets the gateway's
        // explanation instead of a protocol error.
        let head_bytes = 2 * (limits.header_bytes + MAX_TARGET_BYTES);
        let streams = (2 * limits.streams_per_agent).max(128);
        let mut http1 = http1::Builder::new();
        // `Peer::is_expired` bounds the time for headers, for both versions of HTTP.
        (http1.header_read_timeout(None)).max_buf_size(head_bytes.max(BUFFER_BYTES));
        // Bodies that wait for memory fill their own windows, and must not fill the connection's.
        let window = u32::try_from(streams)
            .unwrap_or(u32::MAX)
            .saturating_mul(2 * STREAM_WINDOW_BYTES)
            .min(MAX_WINDOW_BYTES);
        let mut http2 = http2::Builder::new(TokioExecutor::new());
        http2
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .max_header_list_size(u32::try_from(head_bytes).unwrap_or(u32::MAX))
            .max_concurrent_streams(u32::try_from(streams).ok())
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(window)
            .max_send_buf_size(BUFFER_BYTES);
        if head_bytes <= MAX_HEAD_BYTES_WITH_LARGE_FRAMES {
            http2.max_frame_size(MAX_FRAME_BYTES);
        }
        Self { http1, http2 }
    }

    pub(super) fn serve(
        &self,
        tls: TlsStream<ClientSocket>,
        handler: impl Handler,
    ) -> Pin<Box<dyn Served>> {
        let is_http2 = tls.get_ref().1.alpn_protocol() == Some(b"h2");
        let io = TokioIo::new(tls);
        match is_http2 {
            true => Box::pin(self.http2.serve_connection(io, handler)),
            false => Box::pin(self.http1.serve_connection(io, handler).with_upgrades()),
        }
    }
}
