//! The listener for peers. It limits the time and number of handshakes and the number of
//! connections, and attaches to each connection the key that its peer proved.

use std::{
    net::IpAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use chancery_credential::NodeNumber;
use futures::Stream;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::{mpsc, watch},
    task::JoinSet,
    time::MissedTickBehavior,
};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;

use crate::peers::{
    book::PeerBook,
    limits::HANDSHAKE_LIMIT,
    slot_pool::{PoolSlot, SlotPool, client_network},
    transport::{Connection, Later, Transport},
};

/// The maximum number of concurrent TLS handshakes. The limit per address, below, allows for one
/// connection per [`Lane`](super::dialer::Lane), and for peers that share an address.
pub(crate) const HANDSHAKES: usize = 256;
const HANDSHAKES_OF_ADDRESS: usize = 64;
/// The maximum number of established connections. The limit per key, below, allows for one
/// connection per lane, and for dead connections that were not closed.
const CONNECTIONS: usize = 1_024;
const CONNECTIONS_OF_KEY: usize = 12;
/// How often the listener looks for connections whose key is no longer a peer's, to close them.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// The pause after the listener failed to accept, for example because no file descriptors were
/// left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The key that a connection proved. Its node number is looked up for each request, because the
/// membership can change while a connection is open.
#[derive(Clone, Debug)]
pub(crate) struct ProvedKey(pub(crate) Arc<[u8]>);

impl ProvedKey {
    pub(crate) fn number(&self, book: &PeerBook) -> Option<NodeNumber> {
        book.number_of(&self.0)
    }
}

/// One connection, after its handshake.
pub(crate) struct PeerConnection {
    stream: TlsStream<Box<dyn Connection>>,
    key: ProvedKey,
    /// Ready when this node stops, or when the key no longer belongs to a peer. Reads then fail,
    /// which ends all requests on the connection.
    hangup: Later<'static, ()>,
    _slot: PoolSlot<Arc<[u8]>>,
}

impl Connected for PeerConnection {
    type ConnectInfo = ProvedKey;

    fn connect_info(&self) -> ProvedKey {
        self.key.clone()
    }
}

impl AsyncRead for PeerConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        if self.hangup.as_mut().poll(cx).is_ready() {
            // A completed future must not be polled again, so one that is always ready takes its
            // place.
            self.hangup = Box::pin(std::future::ready(()));
            let aborted = std::io::ErrorKind::ConnectionAborted;
            return Poll::Ready(Err(std::io::Error::new(
                aborted,
                "this node closed the connection",
            )));
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for PeerConnection {
    chancery_dial::forward_writes!(stream);
}

/// Accepts connections and completes their handshakes, for `serve_with_incoming`. Dropping the
/// stream closes the listener and ends the handshakes in progress.
pub(crate) fn incoming(
    transport: Arc<dyn Transport>,
    acceptor: TlsAcceptor,
    book: Arc<PeerBook>,
    stopping: watch::Receiver<bool>,
) -> impl Stream<Item = std::io::Result<PeerConnection>> + Send + 'static {
    let (sender, receiver) = mpsc::channel(HANDSHAKES);
    let accepting = tokio::spawn(accept(transport, acceptor, book, stopping, sender));
    AcceptedConnections {
        incoming: ReceiverStream::new(receiver),
        accepting,
    }
}

struct AcceptedConnections {
    incoming: ReceiverStream<std::io::Result<PeerConnection>>,
    accepting: tokio::task::JoinHandle<()>,
}

impl Stream for AcceptedConnections {
    type Item = std::io::Result<PeerConnection>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        Pin::new(&mut self.incoming).poll_next(cx)
    }
}

impl Drop for AcceptedConnections {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn accept(
    transport: Arc<dyn Transport>,
    acceptor: TlsAcceptor,
    book: Arc<PeerBook>,
    stopping: watch::Receiver<bool>,
    sender: mpsc::Sender<std::io::Result<PeerConnection>>,
) {
    let slots = SlotPool::<Arc<[u8]>>::within(CONNECTIONS, CONNECTIONS_OF_KEY);
    let mut check = tokio::time::interval(CHECK_EVERY);
    check.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut tasks = JoinSet::new();
    let handshakes = SlotPool::within(HANDSHAKES, HANDSHAKES_OF_ADDRESS);
    loop {
        let accepted = tokio::select! {
            accepted = transport.accept() => accepted,
            _ = check.tick() => {
                slots.retain(|key| book.number_of(key).is_some());
                continue;
            }
        };
        let (connection, from) = match accepted {
            Ok(connection) => connection,
            Err(error) => {
                tracing::warn!(%error, "the peer listener cannot accept connections; retrying");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let (acceptor, sender, slots) = (acceptor.clone(), sender.clone(), slots.clone());
        let stopping = stopping.clone();
        while tasks.try_join_next().is_some() {}
        let handshake = handshakes.take(client_network(from));
        tasks.spawn(async move {
            let Some(stream) = complete_handshake(acceptor, connection, handshake).await else {
                return;
            };
            let Some(key) = proved_key(&stream) else {
                return;
            };
            let slot = slots.take(key.0.clone());
            let hangup = hangup(stopping, slot.given_up());
            let connection = PeerConnection {
                stream,
                key,
                hangup,
                _slot: slot,
            };
            // The receiver is dropped only when the listener is shutting down.
            let _ = sender.send(Ok(connection)).await;
        });
    }
}

/// Resolves when this node stops, or when the connection's slot is evicted.
fn hangup(
    mut stopping: watch::Receiver<bool>,
    given_up: impl Future<Output = ()> + Send + 'static,
) -> Later<'static, ()> {
    Box::pin(async move {
        tokio::select! {
            // An error means that the sender was dropped, which also happens when the node stops.
            _ = stopping.wait_for(|stopping| *stopping) => {}
            () = given_up => {}
        }
    })
}

async fn complete_handshake(
    acceptor: TlsAcceptor,
    connection: Box<dyn Connection>,
    handshake: PoolSlot<IpAddr>,
) -> Option<TlsStream<Box<dyn Connection>>> {
    let completed = tokio::time::timeout(HANDSHAKE_LIMIT, acceptor.accept(connection));
    let completed = tokio::select! {
        completed = completed => completed,
        () = handshake.given_up() => {
            tracing::debug!("a handshake on the peer listener was dropped to make room for a newer one");
            return None;
        }
    };
    match completed {
        Ok(Ok(stream)) => Some(stream),
        Ok(Err(error)) => {
            tracing::debug!(%error, "a handshake on the peer listener failed");
            None
        }
        Err(_) => {
            tracing::debug!("a handshake on the peer listener timed out");
            None
        }
    }
}

fn proved_key(stream: &TlsStream<Box<dyn Connection>>) -> Option<ProvedKey> {
    let (_, session) = stream.get_ref();
    let shown = session.peer_certificates()?.first()?;
    Some(ProvedKey(Arc::from(shown.as_ref())))
}
