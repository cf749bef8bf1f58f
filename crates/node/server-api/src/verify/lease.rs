//! Grants the leases under which services reuse verdicts (decision 0095).
//!
//! ```text
//!  position ─► catch up ─► hold ─► record the lease ─► read lease, revision ─► changed tags ─► verdict
//! ```
//!
//! The lease is recorded before the state is read. So a revocation is either in the answer, or is
//! not reported as enforced until the lease has expired.

use std::{collections::BTreeSet, sync::LazyLock, time::Duration};

use chancery_credential::{Claims, Revision};
use chancery_enforcement::IncomingCall;
use chancery_machine::SystemClock;
use chancery_revocation::{BootTime, Clock as _};
use chancery_server_listener::per_thread::RequestCounter;
use chancery_server_replica::consistency::stale;
use chancery_wire::headers;
use http::HeaderMap;
use metrics::counter;
use serde::Serialize;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Status;

use super::{
    tags::{changed_tags, tags_of},
    ticks::until_last_tick_within,
};
use crate::oauth::OauthContext;

/// How long a lease lasts after it is granted, by the service's clock.
const LEASE_MS: u64 = 1_000;
/// How long a renewal waits for a change. The next renewal then still returns within the lease, for
/// round trips of up to 200 ms.
const MAX_HOLD: Duration = Duration::from_millis(450);
/// No renewal is answered sooner, so that a stream of revocations causes no storm of renewals.
const MIN_HOLD: Duration = Duration::from_millis(100);
/// The longest time for which a verdict is reused.
const MAX_REUSE_S: u64 = 300;

static RENEWALS: LazyLock<RequestCounter> =
    LazyLock::new(|| RequestCounter::new(counter!("chancery_lease_renewals_total")));
/// The counters of granted leases that keep a service's verdicts, and of those that do not.
static GRANTS: LazyLock<[RequestCounter; 2]> = LazyLock::new(|| {
    let counter = |verdicts| counter!("chancery_leases_granted_total", "verdicts" => verdicts);
    ["kept", "forgotten"].map(counter).map(RequestCounter::new)
});

/// The `lease` of an answer.
#[derive(Serialize)]
pub(super) struct Lease {
    /// How long it lasts, counted from when the service sent its request.
    ms: u64,
    /// What the service sends in its next request.
    position: String,
    /// Orders the answers, which can overtake each other.
    revision: u64,
    changed: BTreeSet<String>,
    forget: bool,
}

/// The `reuse` of an answer.
#[derive(Serialize)]
pub(super) struct Reuse {
    /// How long the verdict may be reused, counted from when the service sent its request.
    ms: u64,
    tags: BTreeSet<String>,
    /// The node's time in seconds since the Unix epoch, against which later proofs are checked.
    time: u64,
}

/// A request for a lease.
pub(super) struct LeaseRequest<'a> {
    context: &'a OauthContext,
    position: &'a str,
    received: BootTime,
}

impl<'a> LeaseRequest<'a> {
    /// `None` if the service does not ask for a lease. A position that this cluster did not give,
    /// such as a new process's `none`, is answered with `forget`.
    pub(super) fn of(context: &'a OauthContext, headers: &'a HeaderMap) -> Option<Self> {
        Some(Self {
            context,
            position: headers.get(headers::LEASE)?.to_str().unwrap_or_default(),
            received: SystemClock::boot(),
        })
    }

    /// Waits for a change, or else for most of half a second, and then grants the lease.
    pub(super) async fn renew(&self) -> Result<Lease, Status> {
        let since = self.known_revision().await?;
        let changes = &self.context.subscriptions.verdict_changes;
        let (began, hold) = (Instant::now(), until_last_tick_within(MAX_HOLD));
        if let Ok(revision) = timeout(hold, changes.next(since.unwrap_or_default())).await {
            sleep_until(began + MIN_HOLD).await;
            self.context.replica.catch_up_to(revision).await?;
        }
        RENEWALS.increment(1);
        self.grant_since(since)
    }

    /// Grants the lease at once. Call it before deciding anything that the answer contains.
    pub(super) async fn grant(&self) -> Result<Lease, Status> {
        self.grant_since(self.known_revision().await?)
    }

    /// Catches up to the service's position, and returns its revision. `None` if the position is
    /// too old, or is from another history, as after a restore or a revert to a snapshot.
    async fn known_revision(&self) -> Result<Option<Revision>, Status> {
        let revision = self.position.split_once('-').map(|(number, _)| number);
        let Some(Ok(revision)) = revision.map(str::parse) else {
            return Ok(None);
        };
        let revision = Revision(revision);
        let replica = &self.context.replica;
        replica.catch_up_to(revision).await?;
        let is_known = revision <= replica.consensus.view().revision()
            && self.position_at(revision).as_deref() == Some(self.position);
        Ok(is_known.then_some(revision))
    }

    fn position_at(&self, revision: Revision) -> Option<String> {
        let fingerprint = self.context.replica.consensus.fingerprint_at(revision)?;
        Some(format!("{}-{fingerprint:016x}", revision.0))
    }

    fn grant_since(&self, since: Option<Revision>) -> Result<Lease, Status> {
        let OauthContext {
            replica,
            recent,
            subscriptions,
            ..
        } = self.context;
        let settings = replica.settings().ok_or_else(stale)?;
        let now = SystemClock::boot();
        let until = now.plus(Duration::from_millis(settings.times_kappa(LEASE_MS)));
        if !subscriptions.begin_lease(until, now) {
            return Err(stale());
        }
        let ((), current) = replica.read(|| ())?;
        let changed = since
            .filter(|since| !subscriptions.verdict_changes.must_forget(*since))
            .and_then(|since| changed_tags(recent, since, current.revision));
        // If this node fails, commands wait only as long as verifiers may outlast its read lease.
        let age_ms = settings.times_kappa(millis(current.age).saturating_add(1));
        let fresh_ms = (settings.freshness_ms.min(settings.v_max_ms)).saturating_sub(age_ms);
        // At least this much has passed on the service's clock, however slow that is.
        let held_ms = millis(now.since(self.received).unwrap_or_default());
        let held_ms = held_ms.saturating_mul(LEASE_MS) / settings.times_kappa(LEASE_MS);
        let [kept, forgotten] = &*GRANTS;
        changed.as_ref().map_or(forgotten, |_| kept).increment(1);
        Ok(Lease {
            ms: held_ms.saturating_add(LEASE_MS.min(fresh_ms)),
            position: self.position_at(current.revision).ok_or_else(stale)?,
            revision: current.revision.0,
            forget: changed.is_none(),
            changed: changed.unwrap_or_default(),
        })
    }

    /// The terms on which the service may reuse the acceptance of `call`. A verdict that it may not
    /// reuse still has tags, so that the call's work learns of a revocation.
    pub(super) fn reuse(&self, claims: &Claims, call: &IncomingCall<'_>) -> Reuse {
        let view = self.context.replica.consensus.view();
        let time = SystemClock.now().wall.max(view.begin().time());
        let calls = &self.context.calls;
        let restrictions = claims.restrictions();
        let is_for_this_call = restrictions.transaction.is_some()
            || !restrictions.tool_calls.is_empty() && call.arguments.is_some();
        let is_reusable =
            !is_for_this_call && !calls.is_sensitive(&claims.aud) && !calls.is_throttled(claims);
        // The time is rounded down, so up to a second more may have passed.
        let left_s = claims.exp.saturating_sub(time.saturating_add(1));
        Reuse {
            ms: if is_reusable {
                left_s.min(MAX_REUSE_S) * 1_000
            } else {
                0
            },
            tags: tags_of(claims),
            time,
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
