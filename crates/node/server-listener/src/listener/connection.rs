//! One connection: its handshake, and the requests on it.

use std::convert::Infallible;
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, atomic::Ordering};
use std::time::{Duration, SystemTime};

use chancery_credential::KeyThumbprint;
use chancery_wire::headers::unindexed;
use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use http::{
    HeaderValue, Request, Response, Version,
    header::{CONNECTION, DATE},
};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::{HttpService, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use thiserror::Error;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tower::Service;
use tracing::debug;

use super::{
    brief_requests::{BriefRequests, Driven},
    coalesced_writes::CoalescedWrites,
    date,
    handshakes::Handshake,
    idle::Sending,
    limits::Limits,
};
use crate::{
    caller::{
        Admitted, CallerService, Callers, CertifiedCaller, Connection, is_grpc,
        route::{Route, route_of},
    },
    tls::{ALPN_H2, CallerKey, ServerTls},
};

/// A boxed TLS stream. Unboxed, it would enlarge every future that it passes through, for the life
/// of the connection.
type Tls = Box<TlsStream<TcpStream>>;

/// While the node drains its OAuth clients, each remaining connection checks at this interval
/// whether it has carried an OAuth request, and closes if so.
const OAUTH_CHECK_EVERY: Duration = Duration::from_millis(200);

/// What all connections of a listener share.
#[derive(Clone)]
pub(super) struct ListenerContext {
    pub tls: ServerTls,
    pub callers: Callers,
    pub limits: Limits,
    /// Cancelled when the node stops: connections finish their requests and take no new ones.
    pub drain: CancellationToken,
    /// Cancelled when the drain timeout expires: connections close at once.
    pub cut: CancellationToken,
}

impl ListenerContext {
    /// Resolves when the node is stopping and its grace period for new requests (`drain_grace`) has
    /// ended.
    async fn grace_ended(&self) {
        self.drain.cancelled().await;
        let _ = tokio::time::timeout(self.limits.drain_grace, self.cut.cancelled()).await;
    }
}

/// The slots of a connection: one for its handshake, one for as long as it is open.
pub(super) struct Slots {
    pub handshake: Handshake,
    pub connection: OwnedSemaphorePermit,
}

/// Serves one connection to its end. `service` must always be ready.
pub(super) async fn serve<S>(
    context: ListenerContext,
    service: S,
    tcp: TcpStream,
    remote: SocketAddr,
    slots: Slots,
) where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
{
    let Slots {
        handshake,
        connection: _slot,
    } = slots;
    let accepted = tokio::select! {
        () = context.grace_ended() => return,
        () = handshake.given_up() => Err(HandshakeError::GivenUp),
        accepted = Box::pin(shake_hands(&context, tcp)) => accepted,
    };
    drop(handshake);
    let (tls, proved) = match accepted {
        Ok(accepted) => accepted,
        Err(failure) => {
            metrics::counter!("chancery_handshakes_failed_total", "reason" => failure.reason())
                .increment(1);
            return debug!(%remote, %failure, "handshake failed");
        }
    };
    let admitted = Arc::new((context.callers).admit(proved.map(|it| it.key), remote.ip()));
    metrics::counter!("chancery_connections_accepted_total").increment(1);
    metrics::gauge!("chancery_connections").increment(1.0);
    let presented = tls.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let certified = match (presented, &proved) {
        (Some(certificate), Some(proved)) if admitted.unauthenticated => {
            Box::pin(context.callers.certified(certificate, proved)).await
        }
        _ => None,
    };
    let is_proved = |certified: &Arc<CertifiedCaller>| certified.invalid_reason.is_none();
    let is_unauthenticated = admitted.unauthenticated && !certified.as_ref().is_some_and(is_proved);
    let idle = if is_unauthenticated {
        context.limits.unauthenticated_idle
    } else {
        context.limits.idle
    };
    let connection = Connection {
        remote,
        proved,
        certified,
        asserted: None,
        over_quota: admitted.over_quota.clone(),
        has_tried: is_unauthenticated.then(Arc::default),
        session: context.callers.session(),
    };
    serve_http(&context, service, tls, connection, &admitted, idle).await;
    metrics::gauge!("chancery_connections").decrement(1.0);
    drop(admitted);
}

/// Why a handshake failed.
#[derive(Debug, Error)]
enum HandshakeError {
    #[error("the handshake timed out")]
    TooSlow,
    #[error("the handshake was dropped to make room for a newer one")]
    GivenUp,
    #[error(transparent)]
    Refused(std::io::Error),
    #[error("the client's certificate cannot be read")]
    Unreadable,
}

impl HandshakeError {
    /// The `reason` label of this failure in `chancery_handshakes_failed_total`.
    fn reason(&self) -> &'static str {
        match self {
            Self::TooSlow => "time",
            Self::GivenUp => "crowded",
            Self::Refused(_) => "tls",
            Self::Unreadable => "certificate",
        }
    }
}

async fn shake_hands(
    context: &ListenerContext,
    tcp: TcpStream,
) -> Result<(Tls, Option<CallerKey>), HandshakeError> {
    let tls = tokio::time::timeout(context.limits.handshake_time, context.tls.accept(tcp))
        .await
        .map_err(|_| HandshakeError::TooSlow)?
        .map_err(HandshakeError::Refused)?;
    let proved = match tls.get_ref().1.peer_certificates().and_then(<[_]>::first) {
        // A caller whose certificate cannot be read is refused, and not taken for one without a
        // certificate.
        Some(certificate) => Some(CallerKey::of(certificate).ok_or(HandshakeError::Unreadable)?),
        None => None,
    };
    Ok((Box::new(tls), proved))
}

async fn serve_http<S>(
    context: &ListenerContext,
    inner: S,
    tls: Tls,
    connection: Connection,
    admitted: &Arc<Admitted>,
    idle: Duration,
) where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
{
    let is_h2 = tls.get_ref().1.alpn_protocol() == Some(ALPN_H2);
    let service = {
        let (admitted, account) = (admitted.clone(), connection.account());
        let service = CallerService::new(connection.clone(), inner);
        let listed = context.callers.list(&connection);
        let oauth_drain = context.callers.oauth_drain().clone();
        move |request: Request<Incoming>| {
            if let Some(listed) = &listed {
                listed.client.note_request(request.uri());
            }
            if request.uri().path().contains("/oauth/") {
                admitted
                    .activity
                    .carries_oauth
                    .store(true, Ordering::Relaxed);
                oauth_drain.note_client();
            }
            answer(service.clone(), admitted.clone(), account, request)
        }
    };
    let serving: Pin<Box<dyn Closable + Send>> = if is_h2 {
        let io = TokioIo::new(CoalescedWrites::new(tls));
        let requests = BriefRequests::default();
        let announcer = requests.clone();
        let service = service_fn(move |request: Request<Incoming>| {
            let route = route_of(request.uri().path());
            announcer.announce(route.is_some_and(Route::is_brief));
            service(request)
        });
        let serving = http2_of(&context.limits, requests.clone()).serve_connection(io, service);
        Box::pin(requests.drive(serving))
    } else {
        let io = TokioIo::new(tls);
        Box::pin(http1_of(&context.limits).serve_connection(io, service_fn(service)))
    };
    if let Err(error) = run(context, admitted, idle, is_h2, serving).await {
        debug!(remote = %connection.remote, %error, "connection ended");
    }
}

/// Starts a request. An `async fn` would keep the request in its future, which hyper moves several
/// times.
fn answer<S>(
    service: Arc<CallerService<S>>,
    admitted: Arc<Admitted>,
    account: Option<KeyThumbprint>,
    request: Request<Incoming>,
) -> impl Future<Output = Result<Response<Sending>, Infallible>>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Send + 'static,
    S::Future: Send,
{
    let in_flight = admitted.activity.begin();
    let is_http1 = request.version() != Version::HTTP_2;
    // hyper dates HTTP/1.1 responses, and gRPC has no use for a date.
    let needs_date = !is_http1 && !is_grpc(&request);
    service
        .call(request.map(Body::new))
        .map(move |mut response| {
            // The request may have enrolled the key, or waited until this node knew it.
            admitted.answered(account);
            // Set `date` here, because hyper's own would enter the HPACK dynamic table.
            if needs_date && let Some(date) = date::header_value(SystemTime::now()) {
                response.headers_mut().insert(DATE, unindexed(date));
            }
            if is_http1 && in_flight.is_keep_alive_refused() {
                (response.headers_mut()).insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok(response.map(|body| in_flight.until_sent(body)))
        })
}

/// Drives a connection until it ends, is idle or stalled for too long, its slot is needed for
/// another, or the node stops.
async fn run(
    context: &ListenerContext,
    admitted: &Admitted,
    idle: Duration,
    is_h2: bool,
    mut connection: Pin<Box<dyn Closable + Send>>,
) -> Result<(), hyper::Error> {
    let activity = &admitted.activity;
    let draining = async {
        context.drain.cancelled().await;
        if !is_h2 {
            activity.refuse_keep_alive();
            context.grace_ended().await;
        }
    };
    let leaving = async {
        loop {
            context.callers.oauth_drain().active().await;
            if activity.carries_oauth.load(Ordering::Relaxed) {
                break;
            }
            tokio::time::sleep(OAUTH_CHECK_EVERY).await;
        }
        if !is_h2 {
            activity.refuse_keep_alive();
            tokio::time::sleep(context.limits.drain_grace).await;
        }
    };
    // `FuturesUnordered` polls this only when it was woken. Otherwise every request would poll two
    // timers, and take the lock of the token that all connections share.
    let mut closing = FuturesUnordered::new();
    closing.push(async {
        tokio::select! {
            () = activity.idle(idle) => {}
            () = activity.stalled(context.limits.send_time) => {}
            () = admitted.given_up() => {}
            () = draining => {}
            () = leaving => {}
        }
    });
    let lifetime = context.limits.max_age.map(with_jitter);
    let mut ageing = FuturesUnordered::from_iter(lifetime.map(tokio::time::sleep));
    loop {
        tokio::select! {
            // Poll the connection first, so that a request that has already arrived is read before
            // the connection is closed.
            biased;
            ended = connection.as_mut() => return ended,
            _ = closing.next() => break,
            Some(()) = ageing.next(), if !ageing.is_empty() => match is_h2 {
                true => connection.as_mut().close(),
                false => activity.refuse_keep_alive(),
            },
        }
    }
    connection.as_mut().close();
    // During shutdown, the drain timeout applies instead of the linger timeout.
    let linger = async {
        if context.drain.is_cancelled() {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(context.limits.linger).await;
    };
    tokio::select! {
        ended = connection.as_mut() => ended,
        () = linger => Ok(()),
        () = admitted.cut_off() => Ok(()),
        () = context.cut.cancelled() => Ok(()),
    }
}

/// Varies `age` by up to a tenth, so that clients which connected together do not reconnect together.
fn with_jitter(age: Duration) -> Duration {
    let [random, ..] = RandomState::new().hash_one(()).to_le_bytes();
    age.mul_f64(0.9 + 0.2 * f64::from(random) / 255.0)
}

/// A connection that can be told to finish its requests and take no new ones.
trait Closable: Future<Output = Result<(), hyper::Error>> {
    fn close(self: Pin<&mut Self>);
}

impl<S> Closable for Driven<http2::Connection<TokioIo<CoalescedWrites<Tls>>, S, BriefRequests>>
where
    S: HttpService<Incoming, ResBody = Sending, Error = Infallible>,
    S::Future: Send + 'static,
{
    fn close(self: Pin<&mut Self>) {
        self.get_mut().connection().graceful_shutdown();
    }
}

impl<S> Closable for http1::Connection<TokioIo<Tls>, S>
where
    S: HttpService<Incoming, ResBody = Sending, Error = Infallible>,
{
    fn close(self: Pin<&mut Self>) {
        self.graceful_shutdown();
    }
}

fn http2_of(limits: &Limits, executor: BriefRequests) -> http2::Builder<BriefRequests> {
    let mut builder = http2::Builder::new(executor);
    builder
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .max_concurrent_streams(limits.streams)
        .max_header_list_size(limits.header_bytes)
        .max_frame_size(limits.frame_bytes)
        .initial_stream_window_size(limits.stream_window)
        .initial_connection_window_size(limits.connection_window)
        .max_send_buf_size(limits.send_buffer)
        .max_pending_accept_reset_streams(limits.pending_accept_resets)
        .max_local_error_reset_streams(limits.local_error_resets)
        .keep_alive_interval(limits.ping_every)
        .keep_alive_timeout(limits.ping_time);
    builder
}

fn http1_of(limits: &Limits) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        // Disable hyper's timeout for reading request headers, because it also runs between
        // requests. The idle timeout covers a connection with incomplete headers instead.
        .header_read_timeout(None)
        .max_buf_size(
            usize::try_from(limits.header_bytes)
                .unwrap_or(usize::MAX)
                .max(8192),
        )
        .keep_alive(true);
    builder
}
