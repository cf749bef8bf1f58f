//! Tracks how each service has verified tokens at this node since the node started.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use chancery_enforcement::Rejected;
use chancery_machine::SystemClock;
use chancery_revocation::BootTime;
use chancery_server_listener::caller::Identity;
use chancery_wire::v1;

/// How long a service counts as using an endpoint after its last request to it.
const RECENT: Duration = Duration::from_secs(24 * 60 * 60);
/// How long a refusal is reported, so that `doctor` falls silent soon after its cause is fixed.
const RECENT_REFUSAL: Duration = Duration::from_secs(10 * 60);
/// The precision of the times. A busy service therefore changes its entry only once a second.
const PRECISION: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Uses(papaya::HashMap<Identity, Use, foldhash::fast::RandomState>);

#[derive(Default)]
struct Use {
    /// Counts the service's open revocation streams: each stream holds a clone of this `Arc`.
    revocations: Arc<()>,
    /// Counts the service's open call policy streams: each stream holds a clone of this `Arc`.
    call_policy: Arc<()>,
    introspected: LastTime,
    verified_directly: LastTime,
    binding_refused: LastTime,
    tool_limits_refused: LastTime,
}

/// When something last happened, as a [`BootTime`]; 0 if it never has.
#[derive(Default)]
struct LastTime(AtomicU64);

impl LastTime {
    fn note(&self) {
        if !self.is_within(PRECISION) {
            self.0.store(SystemClock::boot().0, Ordering::Relaxed);
        }
    }

    fn is_within(&self, span: Duration) -> bool {
        let time = self.0.load(Ordering::Relaxed);
        time != 0 && SystemClock::boot() < BootTime(time).plus(span)
    }
}

impl Uses {
    /// Counts the caller as watching revocations until the result is dropped.
    pub(crate) fn watch_revocations(&self, caller: &Identity) -> Option<Arc<()>> {
        self.update(caller, |it| it.revocations.clone())
    }

    /// Counts the caller as watching the call policy until the result is dropped.
    pub(super) fn watch_call_policy(&self, caller: &Identity) -> Option<Arc<()>> {
        self.update(caller, |it| it.call_policy.clone())
    }

    /// Notes an introspection, or a call of `Verify`.
    pub(crate) fn introspected(&self, caller: &Identity) {
        self.update(caller, |it| it.introspected.note());
    }

    /// Notes a refusal, if its cause is a restriction that the caller is not declared to check.
    pub(crate) fn refused(&self, caller: &Identity, rejected: &Rejected) {
        match rejected {
            Rejected::BindingNotChecked => self.update(caller, |it| it.binding_refused.note()),
            Rejected::ToolLimitsNotChecked => {
                self.update(caller, |it| it.tool_limits_refused.note())
            }
            _ => None,
        };
    }

    /// Notes a call of `/v1/verify`.
    pub(crate) fn verified_directly(&self, caller: &Identity) {
        self.update(caller, |it| it.verified_directly.note());
    }

    /// Applies `change` to the caller's entry, and returns its result. Only services, and agents
    /// that do not call as an instance, are tracked. Returns `None` for any other caller.
    fn update<T>(&self, caller: &Identity, change: impl FnOnce(&Use) -> T) -> Option<T> {
        if !matches!(
            caller,
            Identity::Service { .. } | Identity::Agent { instance: None, .. }
        ) {
            return None;
        }
        let uses = self.0.pin();
        let insert = || uses.get_or_insert_with(caller.clone(), Use::default);
        Some(change(uses.get(caller).unwrap_or_else(insert)))
    }

    pub(crate) fn listed(&self) -> v1::AudienceCoverage {
        let listed = |(caller, it): (&Identity, &Use)| v1::VerifierUse {
            principal: caller.to_string(),
            introspection: None,
            watches_revocations: Arc::strong_count(&it.revocations) > 1,
            watches_call_policy: Arc::strong_count(&it.call_policy) > 1,
            introspects: it.introspected.is_within(RECENT),
            verifies_directly: it.verified_directly.is_within(RECENT),
            got_bound_token: it.binding_refused.is_within(RECENT_REFUSAL),
            got_tool_limited_token: it.tool_limits_refused.is_within(RECENT_REFUSAL),
        };
        v1::AudienceCoverage {
            verifiers: self.0.pin().iter().map(listed).collect(),
            ..v1::AudienceCoverage::default()
        }
    }
}
