//! Outcomes that need no entry in the log: those of requests that were decided before, and of
//! commands that can only be rejected. So a flood of bad commands does not fill the log.
//!
//! ```text
//!  command ─► decided before? ────────────────────────► its first outcome
//!                 │ no
//!                 ▼
//!             sent before? ────────────────── yes ──► the log
//!                 │ no
//!                 ▼
//!             rejected, as the state is here? ── no ──► the log
//!                 │ yes
//!                 ▼
//!             a read lease, requested now ────── none ► the log
//!                 │
//!                 ▼
//!             rejected still? ── yes ─────────────────► the rejection, not committed
//! ```
//!
//! The read lease makes the rejection reliable: the state that it is based on holds everything that
//! was committed when the command came, even if this node no longer leads. The leases are those
//! that the node obtains at each tick anyway.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use chancery_authority::{Prechecked, Reason, Rejection, RequestKey, Stamped};
use parking_lot::Mutex;

use crate::{outcome::Outcome, published::Published, read_lease::ReadLeases};

/// How long an early rejection waits for a read lease. Without one, the command goes into the log.
const LEASE_WAIT: Duration = Duration::from_millis(500);

/// How many rejections without a log entry the leader remembers, at about 300 bytes each.
const MAX_REJECTIONS: usize = 1 << 17;

/// Decides on the leader which commands need no entry in the log.
pub(crate) struct Precheck {
    published: Arc<Published>,
    read_leases: Arc<ReadLeases>,
    unlogged: Mutex<UnloggedRejections>,
    /// The requests that this node is appending to the log, and the number of copies of each. A
    /// request with two copies is left to the log: it must not be rejected here while the other
    /// copy may still be applied.
    in_flight: Arc<Mutex<BTreeMap<RequestKey, usize>>>,
}

/// Counts a request as on its way into the log until this is dropped.
pub(crate) struct InFlight {
    key: RequestKey,
    all: Arc<Mutex<BTreeMap<RequestKey, usize>>>,
}

impl InFlight {
    /// Whether another copy is in flight: then this one must not be rejected here.
    fn has_another(&self) -> bool {
        let copies = self.all.lock().get(&self.key).copied();
        copies.is_some_and(|copies| copies > 1)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut all = self.all.lock();
        if let Some(copies) = all.get_mut(&self.key) {
            *copies = copies.saturating_sub(1);
            if *copies == 0 {
                all.remove(&self.key);
            }
        }
    }
}

impl Precheck {
    pub(crate) fn new(published: Arc<Published>, read_leases: Arc<ReadLeases>) -> Self {
        Self {
            published,
            read_leases,
            unlogged: Mutex::default(),
            in_flight: Arc::default(),
        }
    }

    pub(crate) fn read_leases(&self) -> &ReadLeases {
        &self.read_leases
    }

    /// Begins to count a request as in flight.
    pub(crate) fn in_flight(&self, stamped: &Stamped) -> InFlight {
        let (key, all) = (key_of(stamped), self.in_flight.clone());
        let mut copies = all.lock();
        let count = copies.entry(key.clone()).or_default();
        *count = count.saturating_add(1);
        drop(copies);
        InFlight { key, all }
    }

    /// The outcome of a command that would change nothing; `None` if the log has to decide. The
    /// log decides on a request that was sent before, so that no leader carries out a copy of it
    /// after its sender got a rejection. `own` counts the request itself, from before this call,
    /// so that of two copies at least one sees the other.
    pub(crate) async fn outcome(
        &self,
        stamped: &Stamped,
        own: &InFlight,
        retried: bool,
    ) -> Option<Outcome> {
        let doubtful = match self.published.state.read().precheck(stamped) {
            Prechecked::Decided { revision, outcome } => return Some(decided(revision, outcome)),
            Prechecked::Rejected { remembered, .. } => {
                self.was_rejected(stamped) || !(retried && remembered)
            }
            Prechecked::Open => self.was_rejected(stamped),
        };
        if !doubtful
            || own.has_another()
            || self.read_leases.next_read_lease(LEASE_WAIT).await.is_err()
            || own.has_another()
        {
            return None;
        }
        self.decide(stamped, retried)
    }

    /// Whether this leader has already rejected the request without writing it to the log.
    fn was_rejected(&self, stamped: &Stamped) -> bool {
        self.unlogged.lock().get(stamped).is_some()
    }

    /// Returns the command's earlier outcome or its rejection, or `None` if it must go into the
    /// log. The caller must have obtained a read lease after the command arrived.
    fn decide(&self, stamped: &Stamped, retried: bool) -> Option<Outcome> {
        let state = self.published.state.read();
        let expected = state.precheck(stamped);
        if let Prechecked::Decided { revision, outcome } = expected {
            return Some(decided(revision, outcome));
        }
        let mut unlogged = self.unlogged.lock();
        let rejection = match (unlogged.get(stamped), expected) {
            (Some(rejection), _) => rejection,
            (
                None,
                Prechecked::Rejected {
                    rejection,
                    remembered,
                },
            ) => {
                if remembered && retried {
                    return None;
                }
                if remembered {
                    unlogged.remember(stamped, rejection.clone(), state.request_horizon_ms());
                }
                rejection
            }
            (None, Prechecked::Open | Prechecked::Decided { .. }) => return None,
        };
        tracing::info!(
            actor = %stamped.meta.actor,
            via = %stamped.meta.via,
            reason = rejection.code(),
            "a command was rejected without being written to the Raft log"
        );
        Some(Outcome {
            revision: state.revision(),
            verdict: Err(rejection),
        })
    }
}

fn decided(
    revision: chancery_credential::Revision,
    verdict: Result<chancery_authority::Answer, Rejection>,
) -> Outcome {
    Outcome { revision, verdict }
}

/// Rejections that were answered without an entry in the log. A copy of such a request that arrives
/// late, by another path, must not be applied. Each is kept for as long as requests are remembered,
/// while there is room. The first one answered is dropped first, whatever time its request id
/// claims, so that no caller can push out the rejections of others.
#[derive(Default)]
struct UnloggedRejections {
    rejections: BTreeMap<RequestKey, ([u8; 32], Rejection)>,
    /// The key of each rejection, in the order in which they were answered.
    order: VecDeque<RequestKey>,
}

impl UnloggedRejections {
    fn get(&self, stamped: &Stamped) -> Option<Rejection> {
        let (digest, rejection) = self.rejections.get(&key_of(stamped))?;
        if *digest == stamped.meta.digest {
            return Some(rejection.clone());
        }
        // Reject a request id that is reused for another command, as the state machine would.
        let time_ms = stamped.meta.request.time_ms;
        Some(Rejection::new(Reason::RequestReused, time_ms))
    }

    fn remember(&mut self, stamped: &Stamped, rejection: Rejection, horizon_ms: u64) {
        let key = key_of(stamped);
        let entry = (stamped.meta.digest, rejection);
        if self.rejections.insert(key.clone(), entry).is_none() {
            self.order.push_back(key);
        }
        while let Some(first) = self.order.front() {
            if first.id.time_ms >= horizon_ms && self.rejections.len() <= MAX_REJECTIONS {
                return;
            }
            self.rejections.remove(first);
            self.order.pop_front();
        }
    }
}

fn key_of(stamped: &Stamped) -> RequestKey {
    RequestKey {
        id: stamped.meta.request,
        actor: stamped.meta.actor.clone(),
    }
}
