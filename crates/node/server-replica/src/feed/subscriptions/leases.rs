//! The leases under which services reuse this node's verdicts. A node keeps no session for such a
//! service, so it cannot learn what the service has applied. A change is therefore enforced there
//! when every lease that was granted before the change has expired.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::{AtomicU64, Ordering},
};

use chancery_authority::{Event, State, Throttle};
use chancery_credential::{Revision, SpiffeId, Subject};
use chancery_revocation::{BootTime, Change};
use parking_lot::Mutex;
use tokio::sync::watch;

/// For each revision at which leases were granted, when the last of them expires. The oldest
/// revision comes first.
#[derive(Default)]
pub(super) struct GrantedLeases(VecDeque<(Revision, BootTime)>);

impl GrantedLeases {
    /// Records a lease. `revision` must be at least that of every earlier lease.
    pub(super) fn add(&mut self, revision: Revision, until: BootTime) {
        match self.0.back_mut() {
            Some((newest, end)) if *newest == revision => *end = until.max(*end),
            _ => self.0.push_back((revision, until)),
        }
    }

    /// The lowest revision at which an unexpired lease was granted.
    pub(super) fn least(&mut self, now: BootTime) -> Option<Revision> {
        while self.0.pop_front_if(|(_, until)| *until <= now).is_some() {}
        self.0.front().map(|(revision, _)| *revision)
    }
}

/// Tracks the revisions at which a reused verdict may have changed.
#[derive(Default)]
pub struct VerdictChanges {
    /// The last revision that can change any verdict.
    changed_at: watch::Sender<Revision>,
    /// The last revision whose effect on verdicts the revocation changes do not describe.
    forget_at: AtomicU64,
    throttles: Mutex<BTreeMap<SpiffeId, Vec<Throttle>>>,
}

/// Which verdicts an event can change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reach {
    None,
    /// Those of the tokens that a revocation change names.
    Named,
    All,
}

impl VerdictChanges {
    /// Whether a service must discard all verdicts that it got at revision `since`.
    pub fn must_forget(&self, since: Revision) -> bool {
        since.0 < self.forget_at.load(Ordering::Acquire)
    }

    /// Waits for a revision after `since` that can change a verdict. Readers may not see it yet.
    pub async fn next(&self, since: Revision) -> Revision {
        let mut changes = self.changed_at.subscribe();
        let changed = changes.wait_for(|revision| *revision > since).await;
        // The sender is in `self`, so the wait cannot fail.
        changed.map_or(since, |revision| *revision)
    }

    pub(super) fn publish(&self, state: &State, revision: Revision, events: &[Event]) {
        if events.contains(&Event::FindingsChanged) && *self.throttles.lock() != state.throttled() {
            // `state` can be ahead of `revision`, so the throttle may be from a later entry.
            self.replace(state);
        }
        if let Some(reach @ (Reach::Named | Reach::All)) = events.iter().map(reach_of).max() {
            self.note(revision, reach);
        }
    }

    pub(super) fn replace(&self, state: &State) {
        *self.throttles.lock() = state.throttled();
        self.note(state.revision(), Reach::All);
    }

    fn note(&self, revision: Revision, reach: Reach) {
        if reach == Reach::All {
            self.forget_at.fetch_max(revision.0, Ordering::AcqRel);
        }
        (self.changed_at).send_modify(|last| *last = revision.max(*last));
    }
}

/// Every event is named, so that a new one does not compile until its reach is decided.
const fn reach_of(event: &Event) -> Reach {
    match event {
        Event::View(Change::Watermark {
            subject: Subject::Everything,
            ..
        })
        | Event::EverythingSuspended(_)
        | Event::SettingsChanged
        | Event::TimeWentBack
        // These say who may ask about an audience, and what that service checks itself.
        | Event::AudienceChanged(_)
        | Event::ServiceChanged(_) => Reach::All,
        Event::View(
            Change::Watermark { .. }
            | Change::TokenRevoked(_)
            | Change::SigningKeyRetired { .. }
            | Change::SigningKeyExpired(_)
            | Change::SigningKeyRevoked(_),
        ) => Reach::Named,
        // The time and the garbage-collection horizon refuse only tokens that have expired.
        Event::View(Change::Time(_) | Change::GcHorizon(_) | Change::SigningKeyOpened { .. })
        // Whatever these take away, they also revoke by a change of the view.
        | Event::AgentChanged(_)
        | Event::OwnerChanged(_)
        | Event::GrantSetChanged(_)
        | Event::ConnectionsChanged
        | Event::IdentityProvidersChanged
        | Event::NodeChanged(_)
        | Event::EpochOpened { .. }
        | Event::OnlyGrantsNarrowed
        // Each renewal authenticates the service again.
        | Event::OperatorChanged(_)
        | Event::KeyChanged(_)
        | Event::AuthorizationLost
        // Throttles are compared separately, because most findings have none.
        | Event::FindingsChanged
        | Event::Answer { .. } => Reach::None,
    }
}
