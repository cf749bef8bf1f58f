//! An upstream TCP socket that is reset when its token stops being valid, so that no byte is sent
//! after a revocation has been acknowledged.
//!
//! The socket sits below TLS and HTTP, so nothing that those layers have buffered gets past it. A
//! task of its own keeps the token's [`Hold`] from before the connection attempt until after the
//! socket is closed, whatever the layers above are waiting for. Every socket is closed by a reset,
//! which also discards what the kernel has not sent. Only then is the hold dropped.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, Waker},
    time::Duration,
};

use chancery_client::{Ended, Hold};
use chancery_connection::{Refusal, enable_keepalive};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    sync::oneshot,
    time::{Sleep, sleep},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::refusals;

/// How long an unused socket may take to deliver its last bytes.
const LINGER: Duration = Duration::from_secs(1);

/// The authorization that is checked before every read and write of a socket.
pub(crate) trait Permission: Send + 'static {
    /// `Pending` while the socket is paused. Only [`Self::poll_ended`] ends a pause.
    fn check(&self) -> Poll<Result<(), Ended>>;
    fn poll_ended(&mut self, cx: &mut Context<'_>) -> Poll<Ended>;
}

impl Permission for Hold {
    fn check(&self) -> Poll<Result<(), Ended>> {
        Poll::Ready(Self::check(self))
    }

    fn poll_ended(&mut self, cx: &mut Context<'_>) -> Poll<Ended> {
        Self::poll_ended(self, cx)
    }
}

/// A socket that needs two authorizations pauses and ends with either.
impl<P: Permission> Permission for (Box<dyn Permission>, P) {
    fn check(&self) -> Poll<Result<(), Ended>> {
        match (self.0.check()?, self.1.check()?) {
            (Poll::Ready(()), Poll::Ready(())) => Poll::Ready(Ok(())),
            _ => Poll::Pending,
        }
    }

    fn poll_ended(&mut self, cx: &mut Context<'_>) -> Poll<Ended> {
        match self.0.poll_ended(cx) {
            Poll::Pending => self.1.poll_ended(cx),
            ended => ended,
        }
    }
}

/// The stream that TLS reads and writes.
pub(crate) struct Socket(Arc<Shared>);

/// Observes a socket. Dropping it closes the socket, even if a task still has the stream.
pub(crate) struct SocketHandle(Arc<Shared>);

struct Shared {
    /// `None` once the socket is closed. No system call can race with that, because each one is
    /// made under this lock.
    open: Mutex<Option<Open>>,
    ended: OnceLock<Ended>,
    closed: CancellationToken,
    /// Cancelled when the handle is dropped.
    released: CancellationToken,
}

struct Open {
    tcp: TcpStream,
    hold: Box<dyn Permission>,
    /// The tasks that wait on the socket. Closing a socket does not wake them by itself.
    wakers: [Option<Waker>; 3],
    /// Whether an operation waits for a pause to end.
    is_paused: bool,
    has_stream: bool,
    has_handle: bool,
}

/// Indexes of [`Open::wakers`].
#[derive(Clone, Copy)]
enum Waiter {
    Reader,
    Writer,
    Guard,
}

/// Runs `connect` and guards its socket, on a task that `tasks` counts.
pub(super) async fn open(
    mut hold: Box<dyn Permission>,
    connect: Pin<Box<dyn Future<Output = Result<TcpStream, Refusal>> + Send>>,
    tasks: &TaskTracker,
) -> Result<(Socket, SocketHandle), Refusal> {
    let (mut sender, receiver) = oneshot::channel();
    tasks.spawn(async move {
        let connected = tokio::select! {
            biased;
            ended = poll_fn(|cx| hold.poll_ended(cx)) => Err(refusals::ended(&ended)),
            () = sender.closed() => return,
            connected = connect => connected,
        };
        let tcp = match connected {
            Ok(tcp) => tcp,
            Err(refusal) => return drop(sender.send(Err(refusal))),
        };
        // Set zero linger now, so that the socket is also reset if the process is killed.
        if let Err(error) = tcp
            .set_zero_linger()
            .and_then(|()| tcp.set_nodelay(true))
            .and_then(|()| enable_keepalive(&tcp))
        {
            return drop(sender.send(Err(refusals::UNREACHABLE.because(error.to_string()))));
        }
        let shared = Arc::new(Shared {
            open: Mutex::new(Some(Open {
                tcp,
                hold,
                wakers: Default::default(),
                is_paused: false,
                has_stream: true,
                has_handle: true,
            })),
            ended: OnceLock::new(),
            closed: CancellationToken::new(),
            released: CancellationToken::new(),
        });
        drop(sender.send(Ok((Socket(shared.clone()), SocketHandle(shared.clone())))));
        let mut linger = None;
        poll_fn(|cx| shared.poll_finished(cx, &mut linger)).await;
        // TLS or HTTP may still buffer a response from the closed socket. Keep watching the token,
        // so that a revocation aborts that response too.
        if let Some(mut hold) = shared.close()
            && shared.ended.get().is_none()
        {
            let ended = poll_fn(|cx| hold.poll_ended(cx));
            if let Some(ended) = shared.released.run_until_cancelled(ended).await {
                shared.ended.get_or_init(|| ended);
            }
        }
    });
    // The task is dropped early only when the runtime shuts down.
    receiver
        .await
        .unwrap_or_else(|_| Err(refusals::ended(&Ended::Stale)))
}

impl Shared {
    /// Ready when the hold has ended, or when the socket is unused and has had time to drain.
    fn poll_finished(
        &self,
        cx: &mut Context<'_>,
        linger: &mut Option<Pin<Box<Sleep>>>,
    ) -> Poll<()> {
        let mut open = self.open.lock();
        let Some(open) = open.as_mut() else {
            return Poll::Ready(());
        };
        if let Poll::Ready(ended) = open.hold.poll_ended(cx) {
            self.ended.get_or_init(|| ended);
        }
        if open.is_paused && open.hold.check().is_ready() {
            open.is_paused = false;
            open.wakers.iter().flatten().for_each(Waker::wake_by_ref);
        }
        open.register(Waiter::Guard, cx);
        // Stop lingering once the server has closed its side, or has sent more data despite our
        // close.
        let is_answered = !open.has_stream
            && open
                .tcp
                .poll_peek(cx, &mut ReadBuf::new(&mut [0]))
                .is_ready();
        if self.ended.get().is_some() || is_answered {
            return Poll::Ready(());
        }
        if open.has_stream && open.has_handle {
            return Poll::Pending;
        }
        linger
            .get_or_insert_with(|| Box::pin(sleep(LINGER)))
            .as_mut()
            .poll(cx)
    }

    /// Resets the socket, and returns its hold.
    fn close(&self) -> Option<Box<dyn Permission>> {
        let Open {
            tcp, hold, wakers, ..
        } = self.open.lock().take()?;
        drop(tcp);
        wakers.into_iter().flatten().for_each(Waker::wake);
        self.closed.cancel();
        Some(hold)
    }

    /// Runs one operation on the socket, if the token is valid and the revocation data is fresh
    /// right now.
    fn guarded<T>(
        &self,
        waiter: Waiter,
        cx: &mut Context<'_>,
        operation: impl FnOnce(Pin<&mut TcpStream>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let mut open = self.open.lock();
        let Some(open) = open.as_mut() else {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        };
        let Poll::Ready(checked) = open.hold.check() else {
            open.is_paused = true;
            open.register(waiter, cx);
            return Poll::Pending;
        };
        if let Err(ended) = checked {
            self.ended.get_or_init(|| ended);
            open.wake_guard();
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        let polled = operation(Pin::new(&mut open.tcp), cx);
        if polled.is_pending() {
            open.register(waiter, cx);
        }
        polled
    }
}

impl Open {
    fn register(&mut self, waiter: Waiter, cx: &Context<'_>) {
        if let Some(slot) = self.wakers.get_mut(waiter as usize)
            && !slot
                .as_ref()
                .is_some_and(|waker| waker.will_wake(cx.waker()))
        {
            *slot = Some(cx.waker().clone());
        }
    }

    fn wake_guard(&self) {
        if let Some(Some(guard)) = self.wakers.get(Waiter::Guard as usize) {
            guard.wake_by_ref();
        }
    }
}

impl SocketHandle {
    /// Why the socket's token is no longer valid, or `None` while it is.
    pub(crate) fn ended(&self) -> Option<Ended> {
        self.0.ended.get().cloned()
    }

    pub(crate) async fn closed(&self) {
        self.0.closed.cancelled().await;
    }
}

impl Drop for SocketHandle {
    fn drop(&mut self) {
        self.0.released.cancel();
        if let Some(open) = self.0.open.lock().as_mut() {
            open.has_handle = false;
            open.wake_guard();
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if let Some(open) = self.0.open.lock().as_mut() {
            open.has_stream = false;
            open.wake_guard();
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        (self.0).guarded(Waiter::Reader, cx, |tcp, cx| tcp.poll_read(cx, buffer))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        (self.0).guarded(Waiter::Writer, cx, |tcp, cx| tcp.poll_write(cx, data))
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        (self.0).guarded(Waiter::Writer, cx, |tcp, cx| {
            tcp.poll_write_vectored(cx, data)
        })
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        (self.0).guarded(Waiter::Writer, cx, |tcp, cx| tcp.poll_shutdown(cx))
    }
}

#[cfg(test)]
mod tests;
