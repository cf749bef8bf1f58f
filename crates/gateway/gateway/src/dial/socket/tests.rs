use std::sync::atomic::{AtomicBool, Ordering};

use futures::{FutureExt, task::AtomicWaker};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpListener,
};

use super::*;

/// Lets a test pause or revoke a socket's authorization, as the verifier would.
#[derive(Default)]
struct Control {
    has_ended: AtomicBool,
    is_paused: AtomicBool,
    waker: AtomicWaker,
    released: CancellationToken,
}

struct TestHold(Arc<Control>);

impl Permission for TestHold {
    fn check(&self) -> Poll<Result<(), Ended>> {
        match self.0.has_ended.load(Ordering::SeqCst) {
            true => Poll::Ready(Err(Ended::Restored)),
            false if self.0.is_paused.load(Ordering::SeqCst) => Poll::Pending,
            false => Poll::Ready(Ok(())),
        }
    }

    fn poll_ended(&mut self, cx: &mut Context<'_>) -> Poll<Ended> {
        self.0.waker.register(cx.waker());
        std::task::ready!(self.check())
            .err()
            .map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for TestHold {
    fn drop(&mut self) {
        self.0.released.cancel();
    }
}

impl Control {
    /// Ends the hold, and waits as the verifier does before it acknowledges a revocation.
    async fn stop(&self) {
        self.has_ended.store(true, Ordering::SeqCst);
        self.waker.wake();
        self.released.cancelled().await;
    }
}

async fn connected() -> (Socket, SocketHandle, Arc<Control>, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let tcp = TcpStream::connect(listener.local_addr().unwrap())
        .await
        .unwrap();
    let control = Arc::new(Control::default());
    let (hold, tasks) = (Box::new(TestHold(control.clone())), TaskTracker::new());
    let (socket, handle) = open(hold, Box::pin(async { Ok(tcp) }), &tasks)
        .await
        .unwrap();
    (socket, handle, control, listener.accept().await.unwrap().0)
}

/// Writes until the kernel takes no more, and returns how much it took.
async fn fill(socket: &mut Socket) -> usize {
    let chunk = vec![0; 64 << 10];
    let mut written = socket.write(&chunk).await.unwrap();
    while let Some(more) = socket.write(&chunk).now_or_never() {
        written += more.unwrap();
    }
    written
}

/// The number of bytes that arrive before a reset.
async fn read_until_reset(mut server: TcpStream) -> usize {
    let mut received = Vec::new();
    let error = server.read_to_end(&mut received).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::ConnectionReset);
    received.len()
}

#[tokio::test]
async fn a_revocation_resets_a_blocked_socket_and_discards_its_unsent_data() {
    let (mut socket, handle, control, server) = connected().await;
    let written = fill(&mut socket).await;
    let blocked = tokio::spawn(async move { socket.write_all(&vec![0; 32 << 20]).await });
    tokio::task::yield_now().await;
    control.stop().await;
    assert!(read_until_reset(server).await < written);
    assert!(blocked.await.unwrap().is_err());
    assert_eq!(handle.ended(), Some(Ended::Restored));
}

#[tokio::test]
async fn a_revocation_discards_the_unsent_data_of_a_gracefully_closed_socket() {
    let (mut socket, handle, control, server) = connected().await;
    let written = fill(&mut socket).await;
    socket.shutdown().await.unwrap();
    drop((socket, handle));
    control.stop().await;
    assert!(read_until_reset(server).await < written);
}

#[tokio::test]
async fn a_write_fails_after_a_revocation_even_before_any_task_is_woken() {
    let (mut socket, _handle, control, server) = connected().await;
    socket.write_all(b"first").await.unwrap();
    control.has_ended.store(true, Ordering::SeqCst);
    assert!(socket.write_all(b"second").await.is_err());
    assert_eq!(read_until_reset(server).await, b"first".len());
}

#[tokio::test]
async fn a_connection_attempt_that_is_not_polled_does_not_delay_a_revocation() {
    let (control, tasks) = (Arc::new(Control::default()), TaskTracker::new());
    let hold = Box::new(TestHold(control.clone()));
    let mut opening = Box::pin(open(hold, Box::pin(std::future::pending()), &tasks));
    assert!((&mut opening).now_or_never().is_none());
    control.stop().await;
    assert_eq!(opening.await.err().unwrap().reason, "CLUSTER_RESTORED");
}

#[tokio::test]
async fn a_socket_handle_reports_a_revocation_even_after_the_socket_has_closed() {
    let (socket, handle, control, server) = connected().await;
    drop((socket, server));
    handle.closed().await;
    control.stop().await;
    assert_eq!(handle.ended(), Some(Ended::Restored));
}

#[tokio::test]
async fn a_paused_socket_writes_nothing_until_it_resumes() {
    let (mut socket, _handle, control, mut server) = connected().await;
    socket.write_u8(1).await.unwrap();
    control.is_paused.store(true, Ordering::SeqCst);
    assert!(socket.write_u8(2).now_or_never().is_none());
    let writer = tokio::spawn(async move { socket.write_u8(3).await.map(|()| socket) });
    tokio::task::yield_now().await;
    control.is_paused.store(false, Ordering::SeqCst);
    control.waker.wake();
    let _socket = writer.await.unwrap().unwrap();
    assert_eq!(server.read_u16().await.unwrap(), 0x0103);
}
