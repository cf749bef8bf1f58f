//! The stream below HTTP, which treats the end of a connection as common clients do.

use std::{
    io::{self, ErrorKind, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(super) trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

pub(super) struct Transport {
    stream: Box<dyn Io>,
    /// Whether a write found that the server has reset the connection.
    is_reset: bool,
}

impl Transport {
    pub(super) fn new(stream: impl Io) -> Self {
        Self {
            stream: Box::new(stream),
            is_reset: false,
        }
    }

    /// A server may respond and close during an upload. hyper would give up at the failed write, so
    /// the error is left for the read that follows the response.
    fn defer_reset<T>(&mut self, written: io::Result<T>, discarded: T) -> Poll<io::Result<T>> {
        Poll::Ready(match written {
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::BrokenPipe | ErrorKind::ConnectionReset
                ) =>
            {
                self.is_reset = true;
                Ok(discarded)
            }
            written => written,
        })
    }
}

impl AsyncRead for Transport {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        match ready!(Pin::new(&mut self.stream).poll_read(cx, buffer)) {
            // Many servers close without TLS's `close_notify`. HTTP still detects a truncated body
            // that has a length or chunks.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {}
            read => read?,
        }
        Poll::Ready(match self.is_reset && buffer.filled().len() == before {
            true => Err(ErrorKind::ConnectionReset.into()),
            false => Ok(()),
        })
    }
}

impl AsyncWrite for Transport {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(data)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, data));
        self.defer_reset(written, data.iter().map(|it| it.len()).sum())
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = ready!(Pin::new(&mut self.stream).poll_flush(cx));
        self.defer_reset(flushed, ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn a_failed_write_is_reported_after_the_early_response() {
        let (near, mut far) = tokio::io::duplex(64);
        far.write_all(b"413").await.unwrap();
        drop(far);
        let (mut transport, mut response) = (Transport::new(near), Vec::new());
        transport.write_all(b"upload").await.unwrap();
        assert!(transport.read_to_end(&mut response).await.is_err());
        assert_eq!(response, b"413");
    }
}
