//! Makes a suspension apply to the connections that no gateway sees.
//!
//! Data leaves only under a lease, which begins when the cluster is asked whether the agent is
//! active. It is shorter than a second, so nothing leaves a second after a suspension, even if the
//! cluster has become unreachable.

use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use chancery_client::reasons::ReasonCode;
use chancery_connection::Refusal;
use http::StatusCode;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    sync::{Notify, watch},
    time::{Instant, sleep_until, timeout},
};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

const LEASE: Duration = Duration::from_millis(900);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a new connection waits for the cluster.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);

/// What the cluster says about the agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AgentStatus {
    /// It may use the network.
    Active,
    /// It is suspended, expired or removed, as the message explains.
    Stopped(String),
}

#[derive(Default)]
struct State {
    /// The last answer, and when it was requested.
    last: Option<(AgentStatus, Instant)>,
    /// Cancelled and replaced when the agent is stopped.
    cut: CancellationToken,
}

impl State {
    fn has_lease(&self) -> bool {
        matches!(&self.last, Some((AgentStatus::Active, asked)) if asked.elapsed() < LEASE)
    }
}

/// Admits connections while the agent is active. Each of them holds a receiver of `state`.
#[derive(Default)]
pub(crate) struct Gate {
    state: watch::Sender<State>,
    wanted: Notify,
}

impl Gate {
    /// Waits until the cluster should be asked again, after the check that began at `previous`.
    /// No check is due while no connection is open or waiting.
    pub(super) async fn next_check(&self, previous: Option<Instant>) -> Instant {
        if let Some(previous) = previous {
            sleep_until(previous + CHECK_INTERVAL).await;
        }
        while self.state.receiver_count() == 0 {
            self.wanted.notified().await;
        }
        Instant::now()
    }

    /// Applies the result of the check that began at `asked`.
    pub(super) fn update(&self, status: AgentStatus, asked: Instant) {
        self.state.send_modify(|state| {
            if status != AgentStatus::Active {
                std::mem::take(&mut state.cut).cancel();
            }
            state.last = Some((status, asked));
        });
    }

    pub(super) async fn admit(&self) -> Result<Permit, Refusal> {
        let (called, mut receiver) = (Instant::now(), self.state.subscribe());
        self.wanted.notify_one();
        // An earlier refusal does not count, because the agent may have been resumed since.
        let decided = receiver.wait_for(|it| {
            it.has_lease()
                || matches!(&it.last, Some((AgentStatus::Stopped(_), asked)) if *asked >= called)
        });
        let Ok(Ok(state)) = timeout(ADMISSION_TIMEOUT, decided).await else {
            let message = "the cluster has not confirmed that the agent is active";
            return Err(Refusal::new(
                StatusCode::SERVICE_UNAVAILABLE,
                ReasonCode::NETWORK_CLOSED,
                message,
            ));
        };
        if let Some((AgentStatus::Stopped(cause), _)) = &state.last {
            return Err(Refusal::new(
                StatusCode::FORBIDDEN,
                ReasonCode::NETWORK_CLOSED,
                cause.clone(),
            ));
        }
        Ok(Permit {
            state: self.state.subscribe(),
            cut: Arc::new(state.cut.child_token()),
            allows_local: true,
        })
    }
}

/// The permission for one outgoing connection.
#[derive(Clone)]
pub(crate) struct Permit {
    state: watch::Receiver<State>,
    /// Cancelling it resets the connection.
    pub(super) cut: Arc<CancellationToken>,
    /// Whether the host may resolve to a loopback or link-local address.
    pub(crate) allows_local: bool,
}

impl Permit {
    pub(crate) fn guard(self, stream: TcpStream) -> GatedStream {
        GatedStream {
            stream,
            cut: Box::pin(CancellationToken::clone(&self.cut).cancelled_owned()),
            renewal: None,
            permit: self,
        }
    }
}

/// A connection whose writes wait for the lease, and which fails once the agent is stopped. One
/// task must drive both directions.
pub(crate) struct GatedStream {
    stream: TcpStream,
    permit: Permit,
    cut: Pin<Box<WaitForCancellationFutureOwned>>,
    /// Yields `false` if the gate is gone.
    renewal: Option<Pin<Box<dyn Future<Output = bool> + Send>>>,
}

impl GatedStream {
    fn check_open(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        match self.cut.as_mut().poll(context) {
            Poll::Ready(()) => Err(io::ErrorKind::ConnectionAborted.into()),
            Poll::Pending => Ok(()),
        }
    }

    fn poll_lease(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_open(context)?;
        while !self.permit.state.borrow().has_lease() {
            let mut state = self.permit.state.clone();
            let renewal = self.renewal.get_or_insert_with(|| {
                Box::pin(async move { state.wait_for(State::has_lease).await.is_ok() })
            });
            let is_renewed = ready!(renewal.as_mut().poll(context));
            self.renewal = None;
            if !is_renewed {
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for GatedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_open(context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for GatedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_lease(context))?;
        Pin::new(&mut self.stream).poll_write(context, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl Drop for GatedStream {
    fn drop(&mut self) {
        if self.permit.cut.is_cancelled() {
            // A reset discards what the kernel has not sent yet.
            let _ = self.stream.set_zero_linger();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    /// Grants a lease that outlasts the test.
    fn confirm(gate: &Gate) {
        gate.update(
            AgentStatus::Active,
            Instant::now() + Duration::from_secs(3600),
        );
    }

    async fn connect(gate: &Gate) -> (GatedStream, TcpStream) {
        confirm(gate);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        (
            gate.admit().await.unwrap().guard(stream),
            listener.accept().await.unwrap().0,
        )
    }

    #[tokio::test]
    async fn nothing_is_written_until_an_expired_lease_is_renewed() {
        let gate = Gate::default();
        let (mut stream, mut host) = connect(&gate).await;
        gate.update(AgentStatus::Active, Instant::now() - LEASE);
        assert!(stream.write_u8(1).now_or_never().is_none());
        confirm(&gate);
        stream.write_u8(2).await.unwrap();
        assert_eq!(host.read_u8().await.unwrap(), 2);
    }

    #[tokio::test]
    async fn a_stop_resets_a_connection_even_if_the_agent_is_resumed() {
        let gate = Gate::default();
        let (mut stream, mut host) = connect(&gate).await;
        gate.update(AgentStatus::Stopped(String::new()), Instant::now());
        confirm(&gate);
        assert!(stream.write_u8(1).await.is_err() && stream.read_u8().await.is_err());
        drop(stream);
        assert_eq!(
            host.read_u8().await.unwrap_err().kind(),
            io::ErrorKind::ConnectionReset
        );
    }

    #[tokio::test]
    async fn the_cluster_is_asked_only_while_a_connection_is_open() {
        let gate = Gate::default();
        let connection = connect(&gate).await;
        assert!(gate.next_check(None).now_or_never().is_some());
        drop(connection);
        assert!(gate.next_check(None).now_or_never().is_none());
    }
}
