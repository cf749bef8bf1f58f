//! The state that the caller layer and the listener share.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use chancery_authority::Evidence;
use chancery_credential::KeyThumbprint;
use chancery_revocation::Clock;
use chancery_wire::reasons::ReasonCode;
use tokio::sync::watch;
use tonic::Code;

use super::{
    Connection,
    admission::ConnectionTable,
    bounds::{Quota, QuotaExceeded, QuotaKey, Quotas},
    connected::ConnectedClients,
    identity::Identity,
    quota_counter::{QuotaCounter, QuotaSlots, take_within},
    refusal::Refusal,
    registry::Registry,
    rejections::Rejections,
    request_id::RequestIds,
    route::Shape,
    shared_addresses::SharedAddresses,
    shedding::Shedding,
};
use crate::scheduler::FairScheduler;

/// How many waiting HTTP/1.1 requests may start before the other tasks in the runtime's queue get a
/// turn. That many requests take about two milliseconds of work.
const HTTP1_PER_ROUND: usize = 16;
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
    pub(super) bounds: Quotas,
    shared_addresses: SharedAddresses,
    pub(super) connections: ConnectionTable,
    pub(super) connected: ConnectedClients,
    probes: Arc<QuotaCounter>,
    requests: Arc<QuotaCounter>,
    urgent: Arc<QuotaCounter>,
    streams: Arc<QuotaCounter>,
    policies: Arc<QuotaCounter>,
    connection_streams: Arc<QuotaCounter>,
    batches: Arc<QuotaCounter>,
    pages: Arc<QuotaCounter>,
    forms: Arc<QuotaCounter>,
    pub shedding: Arc<Shedding>,
    http1_turns: FairScheduler,
    pub(super) rejections: Rejections,
    revalidate: watch::Sender<()>,
    draining: AtomicBool,
    oauth_drain: Arc<super::OauthDrain>,
}

impl Callers {
    /// Creates the shared state. `process` is this process's unique ID, which prefixes generated
    /// request IDs.
    #[must_use]
    pub fn new(
        registry: Arc<dyn Registry>,
        clock: Arc<dyn Clock + Send + Sync>,
        bounds: Quotas,
        shared_addresses: SharedAddresses,
        process: u64,
    ) -> Self {
        Self(Arc::new(Shared {
            registry,
            request_ids: RequestIds::new(process),
            rejections: Rejections::new(bounds.rejections, clock.clone()),
            clock,
            bounds,
            shared_addresses,
            connections: ConnectionTable::within(&bounds),
            connected: ConnectedClients::default(),
            probes: QuotaCounter::new(),
            requests: QuotaCounter::new(),
            urgent: QuotaCounter::new(),
            streams: QuotaCounter::new(),
            policies: QuotaCounter::new(),
            connection_streams: QuotaCounter::new(),
            batches: QuotaCounter::new(),
            pages: QuotaCounter::new(),
            forms: QuotaCounter::new(),
            shedding: Arc::default(),
            http1_turns: FairScheduler::new(HTTP1_PER_ROUND),
            revalidate: watch::Sender::new(()),
            oauth_drain: Arc::default(),
            draining: AtomicBool::new(false),
        }))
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

    /// Returns the drain that moves OAuth clients to other nodes before this node is removed.
    #[must_use]
    pub fn oauth_drain(&self) -> &Arc<super::OauthDrain> {
        &self.0.oauth_drain
    }

    /// The node's load shedder.
    pub fn shedding(&self) -> Arc<Shedding> {
        self.0.shedding.clone()
    }

    pub fn registry(&self) -> &dyn Registry {
        &*self.0.registry
    }

    /// Returns the callers that use at least half of a connection or stream quota. Each caller's
    /// value is the used fraction of its fullest quota.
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
            (&connections.counter, bounds.connections),
            (streams, bounds.streams),
            (batches, bounds.batches),
        ] {
            let bound = |holder: &QuotaKey| match holder {
                QuotaKey::Node => bounds.node_connections,
                _ => bounds.scaled(share, holder).of(holder),
            };
            for (holder, used) in counter.busiest(bound) {
                let most = busiest.entry(holder.to_string()).or_default();
                *most = most.max(used);
            }
        }
        busiest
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

    /// Returns the key under which a caller's rejected requests are counted. That is the principal
    /// that owns the caller's key, or else the credential that the request authenticated with, or
    /// else the caller's address.
    pub(super) fn quota_key(&self, connection: &Connection) -> QuotaKey {
        let principal = (connection.account()).and_then(|key| connection.session.quota_key_of(key));
        principal
            .or(connection.asserted.map(QuotaKey::Credential))
            .unwrap_or_else(|| self.shared_addresses.quota_key(connection.remote.ip()))
    }

    /// The quota key of the principal that owns `key`, or else of the unauthenticated callers at
    /// `address`.
    pub(super) fn holder(&self, key: Option<KeyThumbprint>, address: IpAddr) -> QuotaKey {
        (self.principal(key)).unwrap_or_else(|| self.shared_addresses.quota_key(address))
    }

    /// The quota key of the principal or instance that owns `key`; `None` if it is not registered.
    pub(super) fn principal(&self, key: Option<KeyThumbprint>) -> Option<QuotaKey> {
        let evidence = Evidence::RegisteredKey(key?);
        let known = self.registry.look_up(&evidence)?;
        Some(QuotaKey::of_process(&known.identity))
    }

    /// Applies backpressure: makes an HTTP/1.1 request wait while many others are ready to run. In
    /// the runtime's own queue, those requests would delay health probes and suspensions.
    ///
    /// Waiting is cheaper than refusing the request. The client cannot send another request on the
    /// connection in the meantime, whereas refusals would use CPU time.
    pub(super) async fn wait_for_http1_turn(&self, connection: &Connection) {
        if self.http1_turns.try_take(1).is_none() {
            drop(Box::pin(self.http1_turns.take(self.quota_key(connection))).await);
        }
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
        let (counter, share, what) = match shape {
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
        self.take_of((counter, share, what), identity, connection, shape)
    }

    /// Takes the quota slots for a health probe. Probes have their own quota, so other requests
    /// cannot use it up.
    pub(super) fn take_probe_slots(&self, connection: &Connection) -> Result<QuotaSlots, Refusal> {
        let quota = (&self.probes, self.bounds.requests, "probes");
        self.take_of(quota, &Identity::Anyone, connection, Shape::Http)
    }

    fn take_of(
        &self,
        (counter, share, what): (&Arc<QuotaCounter>, Quota, &str),
        identity: &Identity,
        connection: &Connection,
        shape: Shape,
    ) -> Result<QuotaSlots, Refusal> {
        let holder = match identity {
            Identity::Anyone => self.quota_key(connection),
            known => QuotaKey::of_process(known),
        };
        // Do not scale up a service's quota for paginated requests. They finish quickly, and each
        // response may be large.
        let share = match shape {
            Shape::Pages | Shape::HttpPages => share,
            _ => self.bounds.scaled(share, &holder),
        };
        take_within(share, &holder, |it| connection.session.tally(counter, it)).map_err(
            |QuotaExceeded { holder, bound }| {
                Refusal::new(
                    Code::ResourceExhausted,
                    ReasonCode::TOO_MANY_IN_FLIGHT,
                    format!(
                        "this node's limit of {bound} {what} in progress has been reached for \
                         {holder}"
                    ),
                    "wait for responses before sending more requests, or use another node",
                )
            },
        )
    }
}
