//! Sends a response in one write.
//!
//! HTTP/2 sends a call's answer as three frames: its headers, its message, its trailers. `h2`
//! copies a message of less than 1,024 bytes between the other two, and all of it leaves as one
//! TLS record and one packet. But it does so only if the connection reported at its start that
//! it has no vectored writes. If it has them, the limit is 256 bytes, which a token exceeds,
//! and the trailers follow in a write of their own. Longer messages are better sent with a
//! vectored write, so [`CoalescedWrites`] reports that it has them once the connection is in
//! use.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// A connection that reports only after its first write that it has vectored writes.
pub struct CoalescedWrites<T> {
    inner: T,
    written: bool,
}

impl<T> CoalescedWrites<T> {
    pub fn new(inner: T) -> Self {
        Self {
            inner,
            written: false,
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for CoalescedWrites<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_read(cx, into)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for CoalescedWrites<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.written = true;
        Pin::new(&mut self.inner).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.written = true;
        Pin::new(&mut self.inner).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.written && self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        convert::Infallible,
        future::poll_fn,
        pin::pin,
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering},
        },
    };

    use bytes::Bytes;
    use http::{HeaderMap, Request, Response};
    use http_body::{Body, Frame};
    use hyper::{client, server, service::service_fn};
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::io::{DuplexStream, duplex};

    use super::*;

    /// A message about the size of a mint response.
    const MESSAGE: &[u8] = &[7; 900];

    /// A connection with vectored writes, as TLS has them, that counts its writes.
    struct Counted {
        inner: DuplexStream,
        writes: Arc<AtomicUsize>,
    }

    impl AsyncRead for Counted {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            into: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            Pin::new(&mut self.inner).poll_read(cx, into)
        }
    }

    impl AsyncWrite for Counted {
        fn poll_write(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<io::Result<usize>> {
            self.writes.fetch_add(1, Ordering::SeqCst);
            Pin::new(&mut self.inner).poll_write(cx, bytes)
        }

        fn poll_write_vectored(
            self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            slices: &[IoSlice<'_>],
        ) -> Poll<io::Result<usize>> {
            let bytes: Vec<u8> = slices.iter().flat_map(|slice| slice.to_vec()).collect();
            self.poll_write(cx, &bytes)
        }

        fn is_write_vectored(&self) -> bool {
            true
        }

        fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.inner).poll_flush(cx)
        }

        fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
            Pin::new(&mut self.inner).poll_shutdown(cx)
        }
    }

    /// A message and trailers, as gRPC answers.
    struct Answer(std::vec::IntoIter<Frame<Bytes>>);

    impl Answer {
        fn new() -> Self {
            let mut status = HeaderMap::new();
            status.insert("grpc-status", "0".parse().unwrap());
            let message = Frame::data(Bytes::from_static(MESSAGE));
            Self(vec![message, Frame::trailers(status)].into_iter())
        }
    }

    impl Body for Answer {
        type Data = Bytes;
        type Error = Infallible;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _cx: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
            Poll::Ready(self.0.next().map(Ok))
        }
    }

    /// Makes calls over one connection, and returns the number of writes of the last response.
    async fn writes_of_an_answer<T>(wrap: impl FnOnce(Counted) -> T) -> usize
    where
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let writes = Arc::new(AtomicUsize::new(0));
        let (here, there) = duplex(1 << 16);
        let io = TokioIo::new(wrap(Counted {
            inner: there,
            writes: writes.clone(),
        }));
        let answer = |_request| async { Ok::<_, Infallible>(Response::new(Answer::new())) };
        let serving = server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(serving.serve_connection(io, service_fn(answer)));
        let shaken = client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(here));
        let (mut calls, connection) = shaken.await.unwrap();
        tokio::spawn(connection);
        let mut before = 0;
        for _ in 0..3 {
            before = writes.load(Ordering::SeqCst);
            let request = Request::new(String::new());
            let mut body = pin!(calls.send_request(request).await.unwrap().into_body());
            while let Some(frame) = poll_fn(|cx| body.as_mut().poll_frame(cx)).await {
                frame.unwrap();
            }
        }
        writes.load(Ordering::SeqCst) - before
    }

    #[tokio::test]
    async fn a_token_response_and_its_trailers_take_one_write() {
        assert_eq!(writes_of_an_answer(CoalescedWrites::new).await, 1);
        let plain = writes_of_an_answer(|counted| counted).await;
        assert!(
            plain > 1,
            "h2 sends it in one write by itself now: remove this file"
        );
    }
}
