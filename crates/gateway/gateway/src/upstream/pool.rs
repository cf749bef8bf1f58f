//! One agent's connections to upstream servers. Each belongs to one token, so that revoking a token
//! closes its sockets and no others.

use std::{
    future::poll_fn,
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    thread::{self, ThreadId},
    time::Duration,
};

use chancery_client::Accepted;
use chancery_connection::{Authority, Refusal};
use chancery_credential::TokenId;
use futures::future::Either;
use http::{Request, Response};
use hyper::{
    body::Incoming,
    client::conn::{TrySendError, http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::{Destination, transport::Transport};
use crate::{
    authorization::Authorization,
    body::RequestBody,
    dial::{Permission, SocketHandle, unreachable},
    refusals,
};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
const PING_INTERVAL: Duration = Duration::from_secs(60);
/// By default, a gRPC server closes a quiet connection whose pings are less than 5 minutes apart.
const GRPC_PING_INTERVAL: Duration = Duration::from_secs(6 * 60);
const MAX_HTTP2_STREAMS: usize = 100;
const STREAM_WINDOW_BYTES: u32 = 512 << 10;
const BUFFER_BYTES: usize = 128 << 10;

/// The pool's key. It includes the thread, because a connection is used only by the thread that
/// drives it.
#[derive(PartialEq, Eq)]
struct Key {
    thread: ThreadId,
    token: TokenId,
    further_tokens: Vec<TokenId>,
    server: Arc<Authority>,
    is_plain: bool,
    is_grpc: bool,
}

pub(crate) struct Pool {
    links: Mutex<Vec<Arc<Link>>>,
    /// Lets one request connect while the others wait to share its HTTP/2 connection.
    connect_locks: Mutex<Vec<(Key, Weak<tokio::sync::Mutex<()>>)>>,
    /// With this many connections, an idle one is closed for each new one.
    capacity: usize,
}

/// An HTTP connection. Each reference besides the pool's is a [`Lease`].
struct Link {
    key: Key,
    sender: Sender,
    socket: SocketHandle,
    last_used: Mutex<Instant>,
}

enum Sender {
    Http1(Mutex<http1::SendRequest<RequestBody>>),
    /// The sender, and the number of concurrent streams that the server allows.
    Http2(http2::SendRequest<RequestBody>, Arc<AtomicUsize>),
}

/// The use of a connection for one request.
pub(crate) struct Lease {
    link: Arc<Link>,
    pool: Arc<Pool>,
    is_reused: bool,
    /// Whether the connection may stay in the pool afterwards.
    may_keep: bool,
}

impl Pool {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            links: Mutex::default(),
            connect_locks: Mutex::default(),
            capacity,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.links.lock().is_empty()
    }

    /// Closes the connections that have been idle for too long.
    pub(crate) fn sweep(&self) {
        let is_expired =
            |link: &Arc<Link>| leases(link) == 0 && link.last_used.lock().elapsed() >= IDLE_TIMEOUT;
        self.links
            .lock()
            .retain(|link| !link.is_closed() && !is_expired(link));
        self.connect_locks
            .lock()
            .retain(|(_, connect_lock)| connect_lock.strong_count() > 0);
    }

    /// Leases an open connection that has capacity for another request.
    pub(super) fn reuse(to: &Destination<'_>) -> Option<Lease> {
        let (key, links) = (key(to), to.pool.links.lock());
        let own = links.iter().filter(|link| link.key == key);
        let link = own
            .filter(|link| link.socket.ended().is_none())
            .find(|link| match &link.sender {
                Sender::Http1(sender) => leases(link) == 0 && sender.lock().is_ready(),
                Sender::Http2(sender, limit) => {
                    leases(link) < limit.load(Ordering::Relaxed) && sender.is_ready()
                }
            })?;
        Some(Lease::new(to, link.clone(), true))
    }

    /// A new connection, or one that another request was already opening.
    pub(super) async fn connect(to: &Destination<'_>) -> Result<Lease, Refusal> {
        let is_http1 = || to.upstream.is_http1.load(Ordering::Relaxed);
        let connecting = async {
            let mut connect_lock = None;
            if !is_http1() {
                connect_lock = Some(to.pool.connect_lock(key(to)).lock_owned().await);
                if let Some(lease) = Self::reuse(to) {
                    return Ok(lease);
                }
            }
            let _connect_lock = connect_lock.filter(|_| !is_http1());
            let lease = Lease::new(to, Link::open(to, true).await?, false);
            to.upstream
                .is_http1
                .store(!lease.is_http2(), Ordering::Relaxed);
            to.pool.add(lease.link.clone());
            Ok(lease)
        };
        with_connect_timeout(to, connecting).await
    }

    fn connect_lock(&self, key: Key) -> Arc<tokio::sync::Mutex<()>> {
        let mut connect_locks = self.connect_locks.lock();
        connect_locks.retain(|(_, connect_lock)| connect_lock.strong_count() > 0);
        let existing = connect_locks.iter().find(|(other, _)| *other == key);
        existing
            .and_then(|(_, connect_lock)| connect_lock.upgrade())
            .unwrap_or_else(|| {
                let connect_lock = Arc::default();
                connect_locks.push((key, Arc::downgrade(&connect_lock)));
                connect_lock
            })
    }

    fn add(&self, link: Arc<Link>) {
        let mut links = self.links.lock();
        links.retain(|link| !link.is_closed());
        if links.len() >= self.capacity {
            let idle = links
                .iter()
                .enumerate()
                .filter(|(_, link)| leases(link) == 0);
            if let Some((index, _)) = idle.min_by_key(|(_, link)| *link.last_used.lock()) {
                links.remove(index);
            }
        }
        links.push(link);
    }
}

fn key(to: &Destination<'_>) -> Key {
    Key {
        thread: thread::current().id(),
        token: to.token.jti,
        further_tokens: to.further.iter().map(|(token, _)| token.jti).collect(),
        server: to.upstream.authority.clone(),
        is_plain: to.upstream.is_plain,
        is_grpc: to.is_grpc,
    }
}

/// The number of requests that use a connection. Call it under the pool's lock, where no lease can
/// be added.
fn leases(link: &Arc<Link>) -> usize {
    Arc::strong_count(link) - 1
}

async fn with_connect_timeout(
    to: &Destination<'_>,
    connecting: impl Future<Output = Result<Lease, Refusal>>,
) -> Result<Lease, Refusal> {
    let connected = timeout(CONNECT_TIMEOUT, connecting).await;
    let late = std::io::Error::from(std::io::ErrorKind::TimedOut);
    connected.map_err(|_| unreachable(&to.upstream.authority, &late))?
}

impl Link {
    async fn open(to: &Destination<'_>, offers_http2: bool) -> Result<Arc<Self>, Refusal> {
        let server = &to.upstream.authority;
        let authorize = |(token, bearer): (&Accepted, &str)| {
            Authorization::new(to.verifier, to.authorizer, token, bearer)
                .map_err(|ended| refusals::ended(&ended))
        };
        let mut hold: Box<dyn Permission> = Box::new(authorize((to.token, to.bearer))?);
        for (token, bearer) in to.further {
            hold = Box::new((hold, authorize((token, bearer))?));
        }
        let (stream, socket, is_http2) = if to.upstream.is_plain {
            let (tcp, socket) = to.dialer.dial_plain(server, hold).await?;
            (Transport::new(tcp), socket, offers_http2 && to.is_grpc)
        } else {
            let (tls, socket) = to.dialer.dial(server, hold, offers_http2).await?;
            let is_http2 = tls.get_ref().1.alpn_protocol() == Some(b"h2");
            (Transport::new(tls), socket, is_http2)
        };
        let sender = match is_http2 {
            true => Sender::http2(stream, to.is_grpc).await,
            false => Sender::http1(stream).await,
        };
        Ok(Arc::new(Self {
            key: key(to),
            sender: sender.map_err(|error| unreachable(server, &error))?,
            socket,
            last_used: Mutex::new(Instant::now()),
        }))
    }

    fn is_closed(&self) -> bool {
        match &self.sender {
            Sender::Http1(sender) => sender.lock().is_closed(),
            Sender::Http2(sender, _) => sender.is_closed(),
        }
    }
}

impl Sender {
    async fn http1(stream: Transport) -> hyper::Result<Self> {
        let mut builder = http1::Builder::new();
        let (sender, connection) = builder
            .max_buf_size(BUFFER_BYTES)
            .handshake(TokioIo::new(stream))
            .await?;
        tokio::spawn(connection.with_upgrades());
        Ok(Self::Http1(Mutex::new(sender)))
    }

    async fn http2(stream: Transport, is_grpc: bool) -> hyper::Result<Self> {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .keep_alive_interval(if is_grpc {
                GRPC_PING_INTERVAL
            } else {
                PING_INTERVAL
            })
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            // Streams that nobody reads must not stall the others.
            .initial_connection_window_size(STREAM_WINDOW_BYTES * MAX_HTTP2_STREAMS as u32)
            .max_header_list_size(BUFFER_BYTES as u32)
            .max_send_buf_size(BUFFER_BYTES);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
        let limit = Arc::new(AtomicUsize::new(MAX_HTTP2_STREAMS));
        let published = limit.clone();
        tokio::spawn(async move {
            let mut connection = pin!(connection);
            poll_fn(|cx| {
                let allowed = connection.current_max_send_streams().min(MAX_HTTP2_STREAMS);
                published.store(allowed, Ordering::Relaxed);
                connection.as_mut().poll(cx)
            })
            .await
        });
        Ok(Self::Http2(sender, limit))
    }
}

impl Lease {
    fn new(to: &Destination<'_>, link: Arc<Link>, is_reused: bool) -> Self {
        Self {
            link,
            pool: to.pool.clone(),
            is_reused,
            may_keep: to.dialer.may_keep_idle(),
        }
    }

    /// A new connection for one request.
    pub(super) async fn unpooled(
        to: &Destination<'_>,
        offers_http2: bool,
    ) -> Result<Self, Refusal> {
        with_connect_timeout(to, async {
            Ok(Self::new(to, Link::open(to, offers_http2).await?, false))
        })
        .await
    }

    pub(crate) fn socket(&self) -> &SocketHandle {
        &self.link.socket
    }

    pub(super) fn is_http2(&self) -> bool {
        matches!(self.link.sender, Sender::Http2(..))
    }

    pub(super) const fn is_reused(&self) -> bool {
        self.is_reused
    }

    #[expect(
        clippy::result_large_err,
        reason = "hyper returns the unsent request in its error"
    )]
    pub(super) fn send(
        &self,
        request: Request<RequestBody>,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<Request<RequestBody>>>> + use<>
    {
        match &self.link.sender {
            Sender::Http1(sender) => Either::Left(sender.lock().try_send_request(request)),
            Sender::Http2(sender, _) => Either::Right(sender.clone().try_send_request(request)),
        }
    }

    /// Keeps further requests off the connection. It closes when its last lease is dropped.
    pub(super) fn retire(&self) {
        self.pool
            .links
            .lock()
            .retain(|link| !Arc::ptr_eq(link, &self.link));
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        *self.link.last_used.lock() = Instant::now();
        if !self.may_keep {
            self.retire();
        }
    }
}
