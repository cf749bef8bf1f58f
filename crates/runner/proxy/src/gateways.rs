//! Sends requests to gateways over pooled connections. A request goes to another gateway only if
//! the first one provably did not forward it.

use std::{
    collections::HashMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use chancery_client::reasons;
use chancery_client::{Identity, v1};
use chancery_connection::{
    Attempt, Authority, GatewayStatus, REASON_HEADER, Replay, is_unprocessed, tls,
};
use chancery_outbound::causes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri, header, uri};
use http_body_util::BodyExt;
use hyper::{
    body::Incoming,
    client::conn::{TrySendError, http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use rustls::ClientConfig;

use crate::body::{Body, Relayed};

/// The number of streams that every HTTP/2 server should accept (RFC 9113 §6.5.2). Further requests
/// open another connection, where they would otherwise wait for a stream to end.
const STREAMS_PER_CONNECTION: usize = 100;
/// The HTTP/2 stream window: how many bytes of a body are buffered while its receiver does not
/// read.
pub(crate) const STREAM_WINDOW: u32 = 512 << 10;
/// Large enough that streams that are not read never block the others.
pub(crate) const CONNECTION_WINDOW: u32 = 1 << 30;
/// Above the gateway's default, so that the gateway's limit is the one that applies.
pub(crate) const MAX_HEADER_BYTES: u32 = 256 << 10;
/// Above a gateway's largest HTTP/2 frame, so that each frame is encrypted and written at once.
const TLS_BUFFER_BYTES: usize = 256 << 10;
const PING_INTERVAL: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(4);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// After an upstream server has failed through a gateway address, that address is tried last for
/// that server for this long.
const AVOID_FOR: Duration = Duration::from_secs(60);
/// How often a request is sent again through the only address, which may be a load balancer's, if the
/// gateway cannot reach the upstream server.
const SAME_ADDRESS_RETRIES: usize = 2;

/// A request to a gateway.
pub(crate) struct Outgoing<'a> {
    pub(crate) method: &'a Method,
    pub(crate) upstream: &'a Authority,
    pub(crate) route: uri::PathAndQuery,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) token: &'a str,
    pub(crate) further_tokens: &'a [&'a str],
    pub(crate) body: &'a Replay,
    pub(crate) is_upgrade: bool,
}

/// Why there is no response.
#[derive(Debug)]
pub(crate) enum Failure {
    /// No gateway has forwarded the request.
    NotSent(String),
    /// The upstream server may have received the request.
    Interrupted(String),
}

pub(crate) struct Gateways {
    addresses: Vec<Arc<Address>>,
    next: AtomicUsize,
}

/// One address of a gateway.
struct Address {
    gateway: v1::Gateway,
    authority: uri::Authority,
    http1: Arc<ClientConfig>,
    http2: Arc<ClientConfig>,
    pool: Mutex<Vec<Pooled>>,
    /// Locked while connecting. Holds the last failure, so that requests that waited for the lock
    /// share it instead of each trying again.
    connecting: tokio::sync::Mutex<Option<(Instant, String)>>,
    /// Set from a failure until a probe succeeds. The address is tried last meanwhile.
    is_down: AtomicBool,
    /// When each upstream server last failed through this address, unless it has responded since.
    failed_at: Mutex<HashMap<Authority, Instant>>,
}

#[derive(Clone)]
struct Pooled {
    sender: http2::SendRequest<Attempt>,
    /// Each open stream holds a clone.
    streams: Arc<()>,
}

impl Gateways {
    pub(crate) fn new(gateways: &[v1::Gateway], identity: Option<&Identity>) -> Self {
        let addresses = gateways.iter().flat_map(|gateway| {
            let addresses = gateway.addresses.iter();
            addresses.filter_map(move |address| Address::new(gateway, address, identity))
        });
        Self {
            addresses: addresses.map(Arc::new).collect(),
            // Programs that make one call must not all choose the same gateway.
            next: AtomicUsize::new(getrandom::u32().unwrap_or_default() as usize),
        }
    }

    /// Tries the addresses in turn. If no gateway can forward the request, returns the refusal of the last.
    pub(crate) async fn send(&self, request: &Outgoing<'_>) -> Result<Response<Body>, Failure> {
        let mut addresses: Vec<_> = self.addresses.iter().collect();
        let first = self.next.fetch_add(1, Relaxed).checked_rem(addresses.len());
        addresses.rotate_left(first.unwrap_or_default());
        addresses.sort_by_cached_key(|address| {
            (
                address.is_down.load(Relaxed),
                address.avoids(request.upstream),
            )
        });
        let mut retries = if addresses.len() == 1 {
            SAME_ADDRESS_RETRIES
        } else {
            0
        };
        let mut outcome = Err(Failure::NotSent("no gateway is registered".to_owned()));
        for address in addresses {
            loop {
                let sent = address.send(request).await;
                let handling = sent.as_ref().ok().map(Handling::of);
                address.observe(request.upstream, handling);
                match sent {
                    Ok(_) if !handling.is_some_and(Handling::may_fail_over) => return sent,
                    Err(Failure::Interrupted(_)) => return sent,
                    Err(Failure::NotSent(_)) if outcome.is_ok() => {}
                    declined => outcome = declined,
                }
                if handling != Some(Handling::Unreachable) || retries == 0 {
                    break;
                }
                retries -= 1;
            }
        }
        outcome
    }
}

fn relayed(response: Response<Incoming>, stream: Option<Arc<()>>) -> Response<Body> {
    let version = response.version();
    response.map(|body| Relayed::new(body, version, stream).boxed_unsync())
}

/// What a gateway did with a request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Handling {
    Forwarded,
    /// The gateway refused the request, and no other gateway is tried.
    Refused,
    /// Not sent, because this gateway cannot serve at the moment.
    NotReady,
    /// Not sent, because this gateway cannot connect to the upstream server.
    Unreachable,
    /// Not sent, because this gateway has no credential or no permitted address for the server, or
    /// is so old that nodes withhold the connection from it.
    Unusable,
    /// Sent, but the upstream server did not respond.
    Unanswered,
}

impl Handling {
    /// A gateway removes [`REASON_HEADER`] from upstream responses, so no server can cause a retry.
    fn of(response: &Response<Body>) -> Self {
        match response
            .headers()
            .get(REASON_HEADER)
            .map(|reason| reason.to_str().unwrap_or_default())
        {
            None => Self::Forwarded,
            Some(reasons::UPSTREAM_UNREACHABLE) => Self::Unreachable,
            Some(
                reasons::ADDRESS_NOT_ALLOWED
                | reasons::PROVIDER_UNAVAILABLE
                | reasons::SECRET_UNAVAILABLE
                | reasons::UNKNOWN_CONNECTION,
            ) => Self::Unusable,
            Some(reasons::UPSTREAM_FAILED) => Self::Unanswered,
            Some(_) if response.status() == StatusCode::SERVICE_UNAVAILABLE => Self::NotReady,
            Some(_) => Self::Refused,
        }
    }

    const fn may_fail_over(self) -> bool {
        matches!(self, Self::NotReady | Self::Unreachable | Self::Unusable)
    }
}

impl Address {
    fn new(gateway: &v1::Gateway, address: &str, identity: Option<&Identity>) -> Option<Self> {
        let http1 = tls::client(&gateway.key_thumbprints, identity).ok()?;
        let mut http2 = http1.clone();
        http2.alpn_protocols = vec![b"h2".to_vec()];
        Some(Self {
            gateway: gateway.clone(),
            authority: address.parse().ok()?,
            http1: Arc::new(http1),
            http2: Arc::new(http2),
            pool: Mutex::default(),
            connecting: tokio::sync::Mutex::default(),
            is_down: AtomicBool::new(false),
            failed_at: Mutex::default(),
        })
    }

    fn avoids(&self, upstream: &Authority) -> bool {
        (self.failed_at.lock().get(upstream)).is_some_and(|at| at.elapsed() < AVOID_FOR)
    }

    fn observe(self: &Arc<Self>, upstream: &Authority, handling: Option<Handling>) {
        match handling {
            Some(Handling::Forwarded) => {
                self.failed_at.lock().remove(upstream);
            }
            Some(Handling::Unreachable | Handling::Unusable | Handling::Unanswered) => {
                self.failed_at
                    .lock()
                    .insert(upstream.clone(), Instant::now());
            }
            Some(Handling::NotReady) => self.mark_down(),
            Some(Handling::Refused) | None => {}
        }
    }

    async fn send(self: &Arc<Self>, request: &Outgoing<'_>) -> Result<Response<Body>, Failure> {
        if request.is_upgrade {
            return self.send_upgrade(request).await;
        }
        // A pooled connection may be closing while the address accepts new ones.
        let mut is_last_try = false;
        loop {
            let message = self.message(request)?;
            let Pooled {
                mut sender,
                streams,
            } = self.connection().await?;
            let sent = sender.try_send_request(message).await;
            let connection = Arc::downgrade(&streams);
            let outcome = sent.map_err(|error| self.failure(error));
            let outcome = outcome.map(|response| relayed(response, Some(streams)));
            let is_declined = matches!(outcome, Err(Failure::NotSent(_)));
            let handling = outcome.as_ref().map(Handling::of);
            if is_declined || handling.is_ok_and(Handling::may_fail_over) {
                // Behind a load balancer, another connection may reach another process.
                (self.pool.lock()).retain(|it| Arc::as_ptr(&it.streams) != connection.as_ptr());
            }
            if !is_declined || std::mem::replace(&mut is_last_try, true) {
                return outcome;
            }
        }
    }

    async fn send_upgrade(
        self: &Arc<Self>,
        request: &Outgoing<'_>,
    ) -> Result<Response<Body>, Failure> {
        let message = self.message(request)?;
        let stream = tls::connect(self.authority.as_str(), self.http1.clone()).await;
        let stream = stream.map_err(|error| Failure::NotSent(self.unreachable(&error)))?;
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) =
            handshake.map_err(|error| Failure::NotSent(self.unreachable(&error)))?;
        tokio::spawn(connection.with_upgrades());
        let sent = sender.try_send_request(message).await;
        let response = sent.map_err(|error| self.failure(error))?;
        Ok(relayed(response, None))
    }

    fn message(&self, request: &Outgoing<'_>) -> Result<Request<Attempt>, Failure> {
        let not_sent = |why: &str| Failure::NotSent(why.to_owned());
        let body = request.body.attempt();
        let body = body.ok_or_else(|| not_sent("the request's body cannot be sent again"))?;
        let mut message = Request::new(body);
        *message.method_mut() = request.method.clone();
        let headers = message.headers_mut();
        headers.clone_from(request.headers);
        let authorization = (header::AUTHORIZATION, format!("Bearer {}", request.token));
        let further = request.further_tokens.iter();
        let further = further.map(|&it| (chancery_connection::SECOND_TOKEN_HEADER, it.to_owned()));
        headers.remove(header::AUTHORIZATION);
        for (name, token) in std::iter::once(authorization).chain(further) {
            let mut value =
                HeaderValue::try_from(token).map_err(|error| not_sent(&error.to_string()))?;
            value.set_sensitive(true);
            headers.append(name, value);
        }
        let mut uri = Uri::builder().path_and_query(request.route.clone());
        if !request.is_upgrade {
            uri = uri.scheme("https").authority(self.authority.clone());
        } else if let Ok(host) = HeaderValue::from_str(self.authority.as_str()) {
            headers.insert(header::HOST, host);
        }
        *message.uri_mut() = uri.build().map_err(|error| not_sent(&error.to_string()))?;
        Ok(message)
    }

    /// A pooled connection with capacity for another stream, or else a new one.
    async fn connection(self: &Arc<Self>) -> Result<Pooled, Failure> {
        if let Some(pooled) = self.pooled() {
            return Ok(pooled);
        }
        let called = Instant::now();
        let mut last_failure = self.connecting.lock().await;
        if let Some(pooled) = self.pooled() {
            return Ok(pooled);
        }
        if let Some((_, why)) = last_failure.as_ref().filter(|(at, _)| *at > called) {
            return Err(Failure::NotSent(why.clone()));
        }
        let pooled = self.connect().await.map_err(|error| {
            let why = self.unreachable(&*error);
            *last_failure = Some((Instant::now(), why.clone()));
            Failure::NotSent(why)
        })?;
        self.pool.lock().push(pooled.clone());
        Ok(pooled)
    }

    fn pooled(&self) -> Option<Pooled> {
        let mut pool = self.pool.lock();
        pool.retain(|it| !it.sender.is_closed());
        let has_capacity = |it: &&Pooled| Arc::strong_count(&it.streams) <= STREAMS_PER_CONNECTION;
        pool.iter().find(has_capacity).cloned()
    }

    async fn connect(self: &Arc<Self>) -> Result<Pooled, crate::BoxError> {
        let mut stream = tls::connect(self.authority.as_str(), self.http2.clone()).await?;
        stream.get_mut().1.set_buffer_limit(Some(TLS_BUFFER_BYTES));
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_header_list_size(MAX_HEADER_BYTES)
            .handshake(TokioIo::new(stream))
            .await?;
        let address = Arc::downgrade(self);
        tokio::spawn(async move {
            if let (Err(_), Some(address)) = (connection.await, address.upgrade()) {
                address.mark_down();
            }
        });
        let streams = Arc::default();
        Ok(Pooled { sender, streams })
    }

    fn failure(&self, mut error: TrySendError<Request<Attempt>>) -> Failure {
        let is_unsent = error.take_message().is_some();
        let error = error.into_error();
        let why = format!("{}: {}", self.authority, causes(&error));
        match is_unsent || is_unprocessed(&error) {
            true => Failure::NotSent(why),
            false => Failure::Interrupted(why),
        }
    }

    fn unreachable(self: &Arc<Self>, error: &dyn std::error::Error) -> String {
        self.mark_down();
        format!("{}: {}", self.authority, causes(error))
    }

    fn mark_down(self: &Arc<Self>) {
        if !self.is_down.swap(true, Relaxed) {
            tokio::spawn(probe(Arc::downgrade(self)));
        }
    }
}

/// Polls a failed gateway in the background until it is ready, so that no request is delayed by
/// testing it.
async fn probe(address: Weak<Address>) {
    loop {
        tokio::time::sleep(PROBE_INTERVAL).await;
        let Some(address) = address.upgrade() else {
            return;
        };
        let status = GatewayStatus::fetch(&address.gateway, address.authority.as_str()).await;
        if status.is_ok_and(|status| status.ready) {
            return address.is_down.store(false, Relaxed);
        }
    }
}
