//! The accept loop.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use http::{Request, Response};
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::body::Body;
use tower::Service;
use tracing::{info, warn};

use super::{
    connection::{self, ListenerContext, Slots},
    handshakes::Handshakes,
    limits::Limits,
};
use crate::{caller::Callers, tls::ServerTls};

/// The pause after a connection could not be accepted for lack of something that only time
/// frees: file descriptors, memory.
const PAUSE: Duration = Duration::from_millis(100);

/// The length of the TCP accept queue. It is large because all clients of a failed node arrive at
/// once, and a load balancer treats a dropped connection attempt as a failure of this node.
const BACKLOG: i32 = 4096;

/// A bound port that serves when [`serve`](Self::serve) is called.
pub struct Listener {
    tcp: TcpListener,
    tls: ServerTls,
    limits: Limits,
}

/// How a listener ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Drained {
    /// The number of connections that were closed by force when the drain timeout expired.
    pub cut: usize,
}

impl Listener {
    /// Binds `address`.
    ///
    /// # Errors
    ///
    /// The system's error: the port is taken, or the address is not this machine's.
    pub async fn bind(address: SocketAddr, tls: ServerTls, limits: Limits) -> io::Result<Self> {
        let tcp = chancery_machine::listen(address).await?;
        SockRef::from(&tcp).listen(BACKLOG)?;
        Ok(Self { tcp, tls, limits })
    }

    /// The address that it is bound to.
    ///
    /// # Errors
    ///
    /// An I/O error.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.local_addr()
    }

    /// Serves `service` behind the caller layer until `drain` is cancelled; then
    /// accepts nothing more, ends every stream, lets requests finish within
    /// [`Limits::drain`], and returns. `service` must always be ready.
    pub async fn serve<S>(self, service: S, callers: Callers, drain: CancellationToken) -> Drained
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
            + Clone
            + Send
            + 'static,
        S::Future: Send,
    {
        let Self { tcp, tls, limits } = self;
        let context = ListenerContext {
            tls,
            callers: callers.clone(),
            limits,
            drain: drain.clone(),
            cut: CancellationToken::new(),
        };
        let connections = TaskTracker::new();
        let gate = Gate::new(&limits);
        let spawn = |service, (tcp, remote, slots): Entered| {
            let context = context.clone();
            connections.spawn(connection::serve(context, service, tcp, remote, slots));
        };
        while let Some(entered) = gate.next(&tcp, &drain).await {
            spawn(service.clone(), entered);
        }
        // Accept the connections in the backlog before closing the port. Closing it would reset
        // them, and their clients may already have sent a request.
        let backlog = || tokio::task::unconstrained(gate.enter(&tcp)).now_or_never()?;
        for entered in std::iter::from_fn(backlog).take(BACKLOG as usize) {
            spawn(service.clone(), entered);
        }
        drop(tcp);
        callers.drain();
        connections.close();
        let in_time = tokio::time::timeout(limits.drain, connections.wait())
            .await
            .is_ok();
        let cut = if in_time { 0 } else { connections.len() };
        context.cut.cancel();
        connections.wait().await;
        info!(cut, "listener drained");
        Drained { cut }
    }
}

/// The limits on connections and on handshakes.
struct Gate {
    handshakes: Handshakes,
    connections: Arc<Semaphore>,
}

type Entered = (TcpStream, SocketAddr, Slots);

impl Gate {
    fn new(limits: &Limits) -> Self {
        Self {
            handshakes: Handshakes::within(limits),
            connections: Arc::new(Semaphore::new(limits.connections)),
        }
    }

    /// Accepts the next TCP connection, closing any that exceed the connection limit; `None` once
    /// the node is draining.
    async fn next(&self, tcp: &TcpListener, drain: &CancellationToken) -> Option<Entered> {
        loop {
            let entered = tokio::select! {
                biased;
                () = drain.cancelled() => return None,
                entered = self.enter(tcp) => entered,
            };
            if entered.is_some() {
                return entered;
            }
        }
    }

    async fn enter(&self, tcp: &TcpListener) -> Option<Entered> {
        let (tcp, remote) = match tcp.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                pause_after(&error).await;
                return None;
            }
        };
        let Ok(connection) = self.connections.clone().try_acquire_owned() else {
            return refused("full");
        };
        // Disable Nagle's algorithm, which would delay a small response until the previous one is
        // acknowledged.
        tcp.set_nodelay(true).ok()?;
        let slots = Slots {
            handshake: self.handshakes.begin(remote.ip()),
            connection,
        };
        Some((tcp, remote, slots))
    }
}

fn refused(reason: &'static str) -> Option<Entered> {
    metrics::counter!("chancery_connections_refused_total", "reason" => reason).increment(1);
    None
}

/// Backs off after an `accept` error that would recur at once, such as running out of file
/// descriptors.
async fn pause_after(error: &io::Error) {
    let is_of_one_connection = matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::Interrupted
    );
    if !is_of_one_connection {
        let _ = refused("system");
        warn!(%error, "cannot accept connections; raise the limit on open files (LimitNOFILE)");
        tokio::time::sleep(PAUSE).await;
    }
}
