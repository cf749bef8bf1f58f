//! The TCP socket of an agent's connection.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Sleep, sleep},
};

use crate::peers::{Peer, Slot};

/// How long a closing socket discards what the client still sends.
const LINGER: Duration = Duration::from_secs(1);

/// A socket that resets the connection when dropped, unless it was shut down gracefully. A client
/// therefore cannot mistake a truncated response for a complete one, even if only the end of the
/// connection delimits it.
pub(super) struct ClientSocket {
    tcp: TcpStream,
    slot: Slot,
    /// Set once the socket has been shut down.
    linger: Option<Pin<Box<Sleep>>>,
}

impl ClientSocket {
    pub(super) const fn new(tcp: TcpStream, slot: Slot) -> Self {
        Self {
            tcp,
            slot,
            linger: None,
        }
    }

    pub(super) const fn peer(&self) -> &Arc<Peer> {
        &self.slot.peer
    }
}

impl Drop for ClientSocket {
    fn drop(&mut self) {
        if self.linger.is_none() {
            let _ = self.tcp.set_zero_linger();
        }
    }
}

impl AsyncRead for ClientSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_read(cx, buffer)
    }
}

impl AsyncWrite for ClientSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tcp).poll_write(cx, data)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tcp).poll_write_vectored(cx, data)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    /// Closing with unread data would reset the connection, and a client that is still uploading
    /// would lose the refusal (RFC 9112 §9.6).
    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.linger.is_none() {
            ready!(Pin::new(&mut this.tcp).poll_shutdown(cx))?;
        }
        let linger = this.linger.get_or_insert_with(|| Box::pin(sleep(LINGER)));
        let mut discarded = [0; 8 << 10];
        while linger.as_mut().poll(cx).is_pending() {
            let mut buffer = ReadBuf::new(&mut discarded);
            let read = ready!(Pin::new(&mut this.tcp).poll_read(cx, &mut buffer));
            if read.is_err() || buffer.filled().is_empty() {
                break;
            }
        }
        Poll::Ready(Ok(()))
    }
}
