//! An upstream server's TCP socket, with a count of the bytes that have arrived on it.

use std::{
    collections::BTreeSet,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};

/// A TCP socket and its statistics, which remain available after it is closed.
pub(super) struct Socket {
    /// `None` once it is closed.
    pub tcp: Option<TcpStream>,
    pub bytes_read: u64,
    /// The labels of the requests that it has carried.
    pub labels: BTreeSet<String>,
}

impl Socket {
    /// The bytes that were read, and those that wait in the kernel's receive queue.
    pub fn bytes_arrived(&self) -> u64 {
        let queued = self.tcp.as_ref().map(rustix::io::ioctl_fionread);
        self.bytes_read + queued.and_then(Result::ok).unwrap_or(0)
    }
}

/// Reads and writes a [`Socket`], and closes it when dropped.
pub(super) struct Counted(pub Arc<Mutex<Socket>>);

impl Counted {
    pub fn new(tcp: TcpStream) -> Self {
        Self(Arc::new(Mutex::new(Socket {
            tcp: Some(tcp),
            bytes_read: 0,
            labels: BTreeSet::new(),
        })))
    }

    fn with_tcp<T>(&self, operation: impl FnOnce(Pin<&mut TcpStream>) -> T) -> T {
        operation(Pin::new(self.0.lock().tcp.as_mut().unwrap()))
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut socket = self.0.lock();
        socket.bytes_read = socket.bytes_arrived();
        socket.tcp = None;
    }
}

impl AsyncRead for Counted {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // The read and its count are under one lock, so that `bytes_arrived` is exact.
        let mut socket = self.0.lock();
        let before = buffer.filled().len();
        let result = Pin::new(socket.tcp.as_mut().unwrap()).poll_read(cx, buffer);
        socket.bytes_read += (buffer.filled().len() - before) as u64;
        result
    }
}

impl AsyncWrite for Counted {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.with_tcp(|tcp| tcp.poll_write(cx, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with_tcp(|tcp| tcp.poll_flush(cx))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.with_tcp(|tcp| tcp.poll_shutdown(cx))
    }
}
