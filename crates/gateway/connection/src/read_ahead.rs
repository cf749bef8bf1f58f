//! Reads a socket in large blocks while a large body arrives. rustls asks for 4 to 18 KiB at a time,
//! which makes each TLS record cost up to five system calls.

use std::{
    io::{self, IoSlice},
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};

const BLOCK_BYTES: usize = 64 << 10;

/// A stream that reads ahead once a read has filled the caller's buffer. Unlike a `BufReader`, it
/// has no buffer while it waits, so idle connections cost no memory.
pub struct ReadAhead<S> {
    stream: S,
    unread: BytesMut,
    /// Whether the last read of `stream` filled its buffer, so that more is likely to be waiting.
    was_full: bool,
}

impl<S> ReadAhead<S> {
    /// Wraps the stream below TLS.
    pub fn new(stream: S) -> Self {
        Self {
            stream,
            unread: BytesMut::new(),
            was_full: false,
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.unread.is_empty() {
            if !std::mem::take(&mut this.was_full) {
                ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
                this.was_full = buffer.remaining() == 0;
                return Poll::Ready(Ok(()));
            }
            let mut block = BytesMut::with_capacity(BLOCK_BYTES);
            let length = ready!(pin!(this.stream.read_buf(&mut block)).poll(cx))?;
            (this.unread, this.was_full) = (block, length >= BLOCK_BYTES);
        }
        let length = this.unread.len().min(buffer.remaining());
        buffer.put_slice(this.unread.get(..length).unwrap_or_default());
        this.unread.advance(length);
        if this.unread.is_empty() {
            this.unread = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use tokio::io::AsyncWriteExt;

    use super::*;

    /// Counts its reads, and fails after its bytes.
    struct Reset<'a>(&'a [u8], usize);

    impl AsyncRead for Reset<'_> {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            buffer: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            self.1 += 1;
            match self.0 {
                [] => Poll::Ready(Err(io::ErrorKind::ConnectionReset.into())),
                _ => Pin::new(&mut self.0).poll_read(cx, buffer),
            }
        }
    }

    #[tokio::test]
    async fn every_byte_arrives_before_an_error_and_in_few_reads() {
        for length in [1, 4_096, 4_097, 4_096 + BLOCK_BYTES, 400_000] {
            let sent = Vec::from_iter((0..length).map(|at| (at % 251) as u8));
            let (mut stream, mut received) = (ReadAhead::new(Reset(&sent, 0)), Vec::new());
            let mut buffer = [0; 4_096];
            while let Ok(read) = stream.read(&mut buffer).await {
                assert_ne!(read, 0, "a reset is not the end of the stream");
                received.extend_from_slice(&buffer[..read]);
            }
            assert!(received == sent, "{length}");
            assert!(stream.stream.1 <= length / BLOCK_BYTES + 3, "{length}");
        }
    }

    #[tokio::test]
    async fn a_waiting_stream_has_no_buffer_and_sees_the_end() {
        for length in [10, 4_096, 8_192, 4_096 + BLOCK_BYTES] {
            let (near, mut far) = tokio::io::duplex(1 << 20);
            far.write_all(&vec![7; length]).await.unwrap();
            let (mut stream, mut buffer, mut total) = (ReadAhead::new(near), [0; 4_096], 0);
            let mut cx = Context::from_waker(Waker::noop());
            while let Poll::Ready(read) = pin!(stream.read(&mut buffer)).poll(&mut cx) {
                total += read.unwrap();
            }
            assert_eq!((total, stream.unread.capacity()), (length, 0));
            drop(far);
            assert_eq!(stream.read(&mut buffer).await.unwrap(), 0);
        }
    }
}
