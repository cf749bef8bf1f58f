//! The state that the caller layer and the listener share.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chancery_authority::Evidence;
use chancery_consensus::{PoolSlot as EvictingSlot, SlotPool as EvictingSlots};
use chancery_credential::KeyThumbprint;
use chancery_revocation::Clock;
use chancery_wire::reasons;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tonic::Code;

use super::{
    Connection,
    bounds::{Quota, QuotaCounter, QuotaExceeded, QuotaKey, QuotaSlot, QuotaSlots, Quotas},
    connected::ConnectedClients,
    identity::Identity,
    layer::CallerLayer,
    refusal::Refusal,
    registry::Registry,
    rejections::Rejections,
    request_id::RequestIds,
    route::{Route, Shape},
    shedding::Shedding,
};

/// The maximum number of extra, urgent-only connections of one operator who is over its connection
/// quota. At the limit the oldest is closed, so that the operator can always connect.
const URGENT_ONLY_OF_ONE: usize = 8;
const URGENT_ONLY: usize = 256;
/// The connections of other callers over their quota that stay open to be told so. Further ones are
/// closed at once.
const REFUSED: Quota = Quota {
    principal: 128,
    address: 16,
    unauthenticated: 64,
};
/// All of them together add at most one to this many of the node's connections.
const CONNECTIONS_PER_REFUSED: u32 = 40;
/// How long such a connection waits for its one request.
const REFUSED_TIMEOUT: Duration = Duration::from_secs(2);
/// See [`Callers::revalidation_pause`].
const PAUSE_PER_STREAM: Duration = Duration::from_micros(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(2);

/// The registry, the quotas, and the signal for open streams to check their authorization
/// again. Cheap to clone; all clones share one state.
#[derive(Clone)]
pub struct Callers(pub(super) Arc<Shared>);

pub(super) struct Shared {
    pub registry: Arc<dyn Registry>,
    pub(super) request_ids: RequestIds,
    clock: Arc<dyn Clock + Send + Sync>,
    bounds: Quotas,
    connections: Arc<QuotaCounter>,
    refused_connections: Arc<QuotaCounter>,
    pub(super) connected: ConnectedClients,
    urgent_connections: Arc<EvictingSlots<QuotaKey>>,
    requests: Arc<QuotaCounter>,
    urgent: Arc<QuotaCounter>,
    streams: Arc<QuotaCounter>,
    policies: Arc<QuotaCounter>,
    connection_streams: Arc<QuotaCounter>,
    batches: Arc<QuotaCounter>,
    pages: Arc<QuotaCounter>,
    forms: Arc<QuotaCounter>,
    pub shedding: Arc<Shedding>,
    pub(super) rejections: Rejections,
    revalidate: watch::Sender<()>,
    draining: AtomicBool,
}

/// An admitted connection, with its slots.
#[derive(Debug)]
#[must_use]
pub struct Admitted {
    /// Whether the client had no registered key when the connection was admitted.
    pub unauthenticated: bool,
    /// The quota that the connection exceeds. An operator's then carries only urgent requests, and
    /// any other caller's only the refusal that names the quota.
    pub over_quota: Option<Arc<QuotaExceeded>>,
    slots: ConnectionSlots,
    /// Its slot among all connections. Operators need none.
    _of_node: Option<QuotaSlot>,
}

#[derive(Debug)]
enum ConnectionSlots {
    WithinQuota(Mutex<QuotaSlots>),
    UrgentOnly(EvictingSlot<QuotaKey>),
    OneRequest {
        _slots: QuotaSlots,
        answered: Notify,
    },
}

impl Admitted {
    /// Resolves when a connection over its quota must close: an operator's when it is evicted for a
    /// newer one, and any other after one request. Never resolves for a connection within its quota.
    pub async fn given_up(&self) {
        match &self.slots {
            ConnectionSlots::WithinQuota(_) => std::future::pending().await,
            ConnectionSlots::UrgentOnly(slot) => slot.given_up().await,
            ConnectionSlots::OneRequest { answered, .. } => {
                let _ = tokio::time::timeout(REFUSED_TIMEOUT, answered.notified()).await;
            }
        }
    }
}

impl Callers {
    /// Creates the shared state. `process` is this process's unique ID, which prefixes generated
    /// request IDs.
    #[must_use]
    pub fn new(
        registry: Arc<dyn Registry>,
        clock: Arc<dyn Clock + Send + Sync>,
        bounds: Quotas,
        process: u64,
    ) -> Self {
        Self(Arc::new(Shared {
            registry,
            request_ids: RequestIds::new(process),
            rejections: Rejections::new(bounds.rejections, clock.clone()),
            clock,
            bounds,
            connections: QuotaCounter::new(),
            refused_connections: QuotaCounter::new(),
            connected: ConnectedClients::default(),
            urgent_connections: EvictingSlots::within(URGENT_ONLY, URGENT_ONLY_OF_ONE),
            requests: QuotaCounter::new(),
            urgent: QuotaCounter::new(),
            streams: QuotaCounter::new(),
            policies: QuotaCounter::new(),
            connection_streams: QuotaCounter::new(),
            batches: QuotaCounter::new(),
            pages: QuotaCounter::new(),
            forms: QuotaCounter::new(),
            shedding: Arc::default(),
            revalidate: watch::Sender::new(()),
            draining: AtomicBool::new(false),
        }))
    }

    /// The layer to put around every service.
    #[must_use]
    pub fn layer(&self) -> CallerLayer {
        CallerLayer::new(self.0.clone())
    }

    /// Makes every open stream check its authorization again. To be called after the registry
    /// has published a change by which a principal lost its authorization; calling it too often
    /// does no harm.
    pub fn authorization_changed(&self) {
        self.0.revalidate.send_replace(());
    }

    /// How long to wait between calls of [`Self::authorization_changed`], so that waking a fleet's
    /// streams takes little CPU time. That delays only the end of idle streams: every frame is
    /// checked anyway.
    #[must_use]
    pub fn revalidation_pause(&self) -> Duration {
        let streams = u32::try_from(self.0.revalidate.receiver_count()).unwrap_or(u32::MAX);
        PAUSE_PER_STREAM.saturating_mul(streams).min(LONGEST_PAUSE)
    }

    /// Ends every stream, and lets none begin: the node is stopping.
    pub fn drain(&self) {
        self.0.draining.store(true, Ordering::Release);
        self.0.revalidate.send_replace(());
    }

    /// The node's load shedder.
    pub fn shedding(&self) -> Arc<Shedding> {
        self.0.shedding.clone()
    }

    pub fn registry(&self) -> &dyn Registry {
        &*self.0.registry
    }

    /// Admits a connection whose handshake has proved `proved`. An operator is always admitted:
    /// whatever its other connections do, it can suspend and revoke.
    ///
    /// # Errors
    ///
    /// When the caller has used up its quota of connections, and too many are being told so.
    pub fn admit(
        &self,
        proved: Option<KeyThumbprint>,
        address: IpAddr,
    ) -> Result<Admitted, QuotaExceeded> {
        let principal = self.0.principal(proved);
        let unauthenticated = principal.is_none();
        let Shared {
            bounds,
            connections,
            refused_connections,
            ..
        } = &*self.0;
        let share = bounds.scaled(bounds.connections, principal.as_ref());
        let operator = (principal.clone()).filter(|it| matches!(it, QuotaKey::Operator(_)));
        let within_quota = connections
            .take_within(share, principal.clone(), address)
            .and_then(|slots| {
                let of_node = || connections.take(QuotaKey::Node, bounds.node_connections);
                Ok((slots, operator.is_none().then(of_node).transpose()?))
            });
        let (slots, of_node, over_quota) = match (within_quota, operator) {
            (Ok((slots, of_node)), _) => (
                ConnectionSlots::WithinQuota(Mutex::new(slots)),
                of_node,
                None,
            ),
            (Err(exceeded), Some(operator)) => {
                let slot = self.0.urgent_connections.take(operator);
                (ConnectionSlots::UrgentOnly(slot), None, Some(exceeded))
            }
            (Err(exceeded), None) => {
                let of_all = bounds.node_connections.div_ceil(CONNECTIONS_PER_REFUSED);
                let own = refused_connections.take_within(REFUSED, principal, address);
                let (Ok(_slots), Ok(of_node)) =
                    (own, refused_connections.take(QuotaKey::Node, of_all))
                else {
                    return Err(exceeded);
                };
                // An operator who has yet to sign in is unauthenticated, so a full node serves that request.
                let is_served = unauthenticated && exceeded.holder == QuotaKey::Node;
                let answered = Notify::new();
                (
                    ConnectionSlots::OneRequest { _slots, answered },
                    Some(of_node),
                    (!is_served).then_some(exceeded),
                )
            }
        };
        Ok(Admitted {
            unauthenticated,
            over_quota: over_quota.map(Arc::new),
            slots,
            _of_node: of_node,
        })
    }

    /// The share of its quota of connections or streams that each caller uses, if that is at least half.
    #[must_use]
    pub fn busiest(&self) -> BTreeMap<String, f64> {
        let Shared {
            bounds,
            connections,
            streams,
            batches,
            ..
        } = &*self.0;
        let mut busiest = BTreeMap::<String, f64>::new();
        for (counter, share) in [
            (connections, bounds.connections),
            (streams, bounds.streams),
            (batches, bounds.batches),
        ] {
            let bound = |holder: &QuotaKey| match holder {
                QuotaKey::Node => bounds.node_connections,
                _ => bounds.scaled(share, Some(holder)).of(holder),
            };
            for (holder, used) in counter.busiest(bound) {
                let most = busiest.entry(holder.to_string()).or_default();
                *most = most.max(used);
            }
        }
        busiest
    }

    /// Notes that a request on the connection was answered.
    pub fn answered(&self, admitted: &Admitted, key: Option<KeyThumbprint>) {
        match &admitted.slots {
            ConnectionSlots::OneRequest { answered, .. } => answered.notify_one(),
            _ => self.recount(admitted, key),
        }
    }

    /// Moves an unauthenticated connection to the quota of the principal that now owns its key,
    /// because a process keeps using the connection on which it enrolled. The connection is not
    /// moved while that quota is exhausted.
    fn recount(&self, admitted: &Admitted, key: Option<KeyThumbprint>) {
        let (true, ConnectionSlots::WithinQuota(slots)) =
            (admitted.unauthenticated, &admitted.slots)
        else {
            return;
        };
        let mut slots = slots.lock();
        let (_, of_unauthenticated) = &*slots;
        if of_unauthenticated.is_none() {
            return;
        }
        if let Some(principal) = self.0.principal(key) {
            let bounds = &self.0.bounds;
            let bound = bounds
                .scaled(bounds.connections, Some(&principal))
                .principal;
            if let Ok(slot) = self.0.connections.take(principal, bound) {
                *slots = (slot, None);
            }
        }
    }
}

impl Shared {
    /// Seconds since the Unix epoch.
    pub(super) fn now(&self) -> u64 {
        self.clock.now().wall
    }

    /// Changes when open streams have to check their authorization again.
    pub(super) fn revalidations(&self) -> watch::Receiver<()> {
        self.revalidate.subscribe()
    }

    pub(super) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Acquire)
    }

    /// The key that the rejections of a caller are counted by: the principal whose key was proved,
    /// or else the unauthenticated callers of the address.
    pub(super) fn quota_key(&self, connection: &Connection) -> QuotaKey {
        let principal = self.principal(connection.account());
        principal.unwrap_or_else(|| QuotaKey::at(connection.remote.ip()))
    }

    /// The quota key of the principal or instance that owns `key`; `None` if it is not registered.
    fn principal(&self, key: Option<KeyThumbprint>) -> Option<QuotaKey> {
        let evidence = Evidence::RegisteredKey(key?);
        let known = self.registry.look_up(&evidence)?;
        Some(QuotaKey::of_process(&known.identity))
    }

    /// Whether the caller has far fewer requests in progress than the others, this one included.
    pub(super) fn has_few_requests(&self, connection: &Connection) -> bool {
        self.requests.has_few(&self.quota_key(connection))
    }

    /// Takes the slots of a request of `identity`. A request to a route that is open to anyone
    /// counts for the principal that sends it, if there is one, so that principals do not compete
    /// with unauthenticated callers.
    pub(super) fn take_slots(
        &self,
        identity: &Identity,
        connection: &Connection,
        shape: Shape,
    ) -> Result<QuotaSlots, Refusal> {
        let (tally, share, what) = match shape {
            Shape::Streaming => (&self.streams, self.bounds.streams, "streams"),
            Shape::Policy => (&self.policies, self.bounds.streams, "policy streams"),
            Shape::Connections => (
                &self.connection_streams,
                self.bounds.streams,
                "connection streams",
            ),
            Shape::Batches => (&self.batches, self.bounds.batches, "batch streams"),
            Shape::Pages | Shape::HttpPages => (&self.pages, self.bounds.pages, "list pages"),
            Shape::Unary | Shape::Http => (&self.requests, self.bounds.requests, "requests"),
            Shape::Form => (&self.forms, self.bounds.requests, "forms"),
            Shape::Urgent => (&self.urgent, self.bounds.requests, "urgent requests"),
        };
        let principal = match identity {
            Identity::Anyone => self.principal(connection.account()),
            known => Some(QuotaKey::of_process(known)),
        };
        // Pages are brief, and each may be large.
        let share = match shape {
            Shape::Pages | Shape::HttpPages => share,
            _ => self.bounds.scaled(share, principal.as_ref()),
        };
        tally
            .take_within(share, principal, connection.remote.ip())
            .map_err(|QuotaExceeded { holder, bound }| {
                Refusal::new(
                    Code::ResourceExhausted,
                    reasons::TOO_MANY_IN_FLIGHT,
                    format!(
                        "this node's limit of {bound} {what} in progress has been reached for \
                         {holder}"
                    ),
                    "wait for responses before sending more requests, or use another node",
                )
            })
    }
}

/// Refuses a request on a connection over its quota, unless it is an operator's and urgent.
pub(super) fn check_connection_quota(
    connection: &Connection,
    route: &Route,
) -> Result<(), Refusal> {
    let Some(QuotaExceeded { holder, bound }) = connection.over_quota.as_deref() else {
        return Ok(());
    };
    let remedy = match holder {
        QuotaKey::Operator(_) if route.shape == Shape::Urgent || route.who.is_anyone() => {
            return Ok(());
        }
        QuotaKey::Operator(_) => {
            "close unused connections, or use another node; suspensions and revocations still work"
        }
        QuotaKey::Service(_) => {
            "raise `service_share_percent` in the node's `node.toml`, or add read replicas"
        }
        QuotaKey::Node => "add read replicas, or raise the node's limit on open files",
        _ => "close unused connections, share one connection among many calls, or use another node",
    };
    Err(Refusal::new(
        Code::Unavailable,
        reasons::TOO_MANY_CONNECTIONS,
        format!("this node's limit of {bound} open connections has been reached for {holder}"),
        remedy,
    ))
}
