//! Admits connections within their callers' quotas.
//!
//! A quota never causes a connection to be closed unanswered, because the connection may carry a
//! load balancer's health probe. When a quota is full, the unauthenticated connection that has been
//! idle longest is evicted. If none can be evicted, the new connection may make one request.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chancery_consensus::{PoolSlot, SlotPool};
use chancery_credential::KeyThumbprint;
use chancery_machine::SystemClock;
use chancery_wire::reasons::ReasonCode;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tonic::Code;

use super::{
    Callers, Connection,
    bounds::{QuotaExceeded, QuotaKey, Quotas},
    quota_counter::{QuotaCounter, QuotaSlot, QuotaSlots},
    refusal::Refusal,
    route::{Route, Shape},
};
use crate::listener::Activity;

/// The maximum number of extra, urgent-only connections of one operator who is over its connection
/// quota. At the limit the oldest is closed, so that the operator can always connect.
const URGENT_ONLY_OF_ONE: usize = 8;
const URGENT_ONLY: usize = 256;
/// How many connections one caller or address may have that are marked for closing but still open.
/// A connection is marked when it is evicted, or when it exceeds a quota and may make only one
/// request.
const CLOSING_OF_ONE: usize = 128;
/// For every this many connections in the node's connection limit, one extra connection may stay
/// open while it is marked for closing.
const CONNECTIONS_PER_CLOSING: u32 = 40;
/// How long a connection that exceeds its quota stays open to receive the single request that it is
/// allowed.
const ONE_REQUEST_WITHIN: Duration = Duration::from_secs(2);

/// Tracks all open connections against the connection quotas.
pub(super) struct ConnectionTable {
    pub(super) counter: Arc<QuotaCounter>,
    /// The unauthenticated connections within their quota, by serial number.
    evictable: Mutex<HashMap<u64, Evictable>>,
    next_serial: AtomicU64,
    urgent_only: Arc<SlotPool<QuotaKey>>,
    /// Connections that will close soon, because they were evicted or may make only one request.
    /// When this pool is full, the caller with the most connections in it has its oldest one
    /// dropped at once.
    closing: Arc<SlotPool<QuotaKey>>,
}

/// The slots that a connection holds: those in its caller's quota, and one in the node-wide quota.
/// An operator's connection needs no node-wide slot.
type ConnectionSlots = (QuotaSlots, Option<QuotaSlot>);

struct Evictable {
    holder: QuotaKey,
    slots: ConnectionSlots,
    activity: Arc<Activity>,
    closing: Arc<Closing>,
}

/// Signals a connection to close, and holds its slot among the closing connections until it has
/// closed.
#[derive(Default)]
struct Closing {
    begin: Notify,
    slot: OnceLock<PoolSlot<QuotaKey>>,
}

/// An admitted connection. Dropping it frees its slots.
#[must_use]
pub(crate) struct Admitted {
    /// Whether the client had no registered key when the connection was admitted.
    pub(crate) unauthenticated: bool,
    /// Set if this is a principal's connection that exceeds a quota. Such a connection serves only
    /// probes and an operator's urgent requests. Other requests get a refusal that names the quota.
    pub(crate) over_quota: Option<Arc<QuotaExceeded>>,
    pub(crate) activity: Arc<Activity>,
    kind: Kind,
    closing: Arc<Closing>,
    callers: Callers,
}

enum Kind {
    Principal {
        _slots: ConnectionSlots,
    },
    /// A connection whose client has no registered key. Its quota slots are kept in
    /// [`ConnectionTable::evictable`]. If the key is registered later, the connection takes slots
    /// in its principal's quota instead, which are kept in `as_principal`.
    Unauthenticated {
        serial: u64,
        as_principal: OnceLock<ConnectionSlots>,
    },
    UrgentOnly(PoolSlot<QuotaKey>),
    OneRequest,
}

impl ConnectionTable {
    pub(super) fn within(bounds: &Quotas) -> Self {
        let closing = bounds.node_connections.div_ceil(CONNECTIONS_PER_CLOSING);
        Self {
            counter: QuotaCounter::new(),
            evictable: Mutex::default(),
            next_serial: AtomicU64::new(0),
            urgent_only: SlotPool::within(URGENT_ONLY, URGENT_ONLY_OF_ONE),
            closing: SlotPool::within(closing as usize, CLOSING_OF_ONE),
        }
    }

    /// Takes the quota slots for a new connection of `holder`. If a quota is full, evicts idle
    /// unauthenticated connections where that makes room.
    fn take(&self, bounds: &Quotas, holder: &QuotaKey) -> Result<ConnectionSlots, QuotaExceeded> {
        let share = bounds.scaled(bounds.connections, holder);
        let is_operator = matches!(holder, QuotaKey::Operator(_));
        let take = || {
            let slots = self.counter.take_within(share, holder.clone())?;
            let of_node = || self.counter.take(QuotaKey::Node, bounds.node_connections);
            Ok((slots, (!is_operator).then(of_node).transpose()?))
        };
        loop {
            match take() {
                Err(QuotaExceeded { holder, .. })
                    if self.evict(&holder, bounds.evictable_after) => {}
                outcome => return outcome,
            }
        }
    }

    /// Frees a slot in the quota `full` by closing its unauthenticated connection that has been
    /// idle longest. The connection must have been idle for at least the duration `least`. Returns
    /// whether a connection was closed.
    fn evict(&self, full: &QuotaKey, least: Duration) -> bool {
        let counts = |holder: &QuotaKey| match full {
            QuotaKey::Node => true,
            _ => holder == full || holder.group() == Some(full),
        };
        if !full.is_unauthenticated() && *full != QuotaKey::Node {
            return false;
        }
        let mut evictable = self.evictable.lock();
        let longest_idle = (evictable.iter())
            .filter(|(_, it)| counts(&it.holder))
            .filter_map(|(serial, it)| Some((it.activity.idle_since()?, *serial)))
            .min()
            .filter(|(since, _)| since.plus(least) <= SystemClock::boot());
        let Some(evicted) = longest_idle.and_then(|(_, serial)| evictable.remove(&serial)) else {
            return false;
        };
        drop(evictable);
        metrics::counter!("chancery_connections_evicted_total").increment(1);
        let Closing { begin, slot } = &*evicted.closing;
        slot.get_or_init(|| self.closing.take(evicted.holder));
        begin.notify_one();
        true
    }
}

impl Callers {
    /// Admits a connection. `proved` is the client's TLS key, if it presented one.
    pub(crate) fn admit(&self, proved: Option<KeyThumbprint>, address: IpAddr) -> Admitted {
        let (table, holder) = (&self.0.connections, self.0.holder(proved, address));
        let unauthenticated = holder.is_unauthenticated();
        let (activity, closing) = (Arc::new(Activity::new()), Arc::new(Closing::default()));
        let (kind, exceeded) = match table.take(&self.0.bounds, &holder) {
            Ok(slots) if unauthenticated => {
                let serial = table.next_serial.fetch_add(1, Ordering::Relaxed);
                let evictable = Evictable {
                    holder,
                    slots,
                    activity: activity.clone(),
                    closing: closing.clone(),
                };
                table.evictable.lock().insert(serial, evictable);
                let as_principal = OnceLock::new();
                (
                    Kind::Unauthenticated {
                        serial,
                        as_principal,
                    },
                    None,
                )
            }
            Ok(_slots) => (Kind::Principal { _slots }, None),
            // An operator over quota still gets a connection for urgent requests, so that they can
            // always suspend and revoke.
            Err(exceeded) if matches!(holder, QuotaKey::Operator(_)) => (
                Kind::UrgentOnly(table.urgent_only.take(holder)),
                Some(exceeded),
            ),
            Err(exceeded) => {
                closing.slot.get_or_init(|| table.closing.take(holder));
                activity.refuse_keep_alive();
                (Kind::OneRequest, Some(exceeded))
            }
        };
        if exceeded.is_some() {
            metrics::counter!("chancery_connections_refused_total", "reason" => "crowded")
                .increment(1);
        }
        Admitted {
            unauthenticated,
            // Serve an unauthenticated caller's single request even though it is over quota,
            // because the request may be an operator's sign-in.
            over_quota: exceeded.filter(|_| !unauthenticated).map(Arc::new),
            activity,
            kind,
            closing,
            callers: self.clone(),
        }
    }
}

impl Admitted {
    /// Resolves when the connection must finish its requests and close.
    pub(crate) async fn given_up(&self) {
        let begin = self.closing.begin.notified();
        match &self.kind {
            Kind::Principal { .. } | Kind::Unauthenticated { .. } => begin.await,
            Kind::UrgentOnly(slot) => slot.given_up().await,
            Kind::OneRequest => tokio::select! {
                _ = tokio::time::timeout(ONE_REQUEST_WITHIN, begin) => {}
                () = self.cut_off() => {}
            },
        }
    }

    /// Resolves when a connection that was [told to close](Self::given_up) must be dropped at once,
    /// without finishing its requests.
    pub(crate) async fn cut_off(&self) {
        match self.closing.slot.get() {
            Some(slot) => slot.given_up().await,
            None => std::future::pending().await,
        }
    }

    /// Call this after each response. It closes a connection that may make only one request. It
    /// also moves an unauthenticated connection to its principal's quota, if the connection's `key`
    /// has been registered since.
    pub(crate) fn answered(&self, key: Option<KeyThumbprint>) {
        match &self.kind {
            Kind::OneRequest => self.closing.begin.notify_one(),
            Kind::Unauthenticated {
                serial,
                as_principal,
            } if as_principal.get().is_none() => {
                if let Some(slots) = self.recount(*serial, key) {
                    as_principal.get_or_init(|| slots);
                }
            }
            _ => {}
        }
    }

    /// Moves an unauthenticated connection to the quota of the principal that now owns its key,
    /// because a process keeps using the connection on which it enrolled. The connection is not
    /// moved while that quota is exhausted.
    fn recount(&self, serial: u64, key: Option<KeyThumbprint>) -> Option<ConnectionSlots> {
        let (shared, principal) = (&self.callers.0, self.callers.0.principal(key)?);
        let share = shared.bounds.scaled(shared.bounds.connections, &principal);
        let slots = shared
            .connections
            .counter
            .take_within(share, principal)
            .ok()?;
        let (_, of_node) = shared.connections.evictable.lock().remove(&serial)?.slots;
        Some((slots, of_node))
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        if let Kind::Unauthenticated { serial, .. } = &self.kind {
            self.callers.0.connections.evictable.lock().remove(serial);
        }
    }
}

/// Refuses a request on a connection that is over its quota. Probes are exempt. So are an
/// operator's requests that are urgent or need no authentication.
pub(super) fn check_connection_quota(
    connection: &Connection,
    route: &Route,
) -> Result<(), Refusal> {
    let Some(QuotaExceeded { holder, bound }) = connection.over_quota.as_deref() else {
        return Ok(());
    };
    let remedy = match holder {
        _ if route.is_probe() => return Ok(()),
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
        ReasonCode::TOO_MANY_CONNECTIONS,
        format!("this node's limit of {bound} open connections has been reached for {holder}"),
        remedy,
    ))
}
