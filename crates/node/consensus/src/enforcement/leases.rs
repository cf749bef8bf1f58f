//! The read leases that a node was granted, each with the revision that the leader had applied
//! then. They tell how long the node may serve without a change, and how long verifiers may rely on
//! its answers. Leases that are close together are grouped, to save memory; a change then waits at
//! most one grouping interval longer.

use std::{collections::VecDeque, time::Duration};

use chancery_credential::Revision;
use chancery_revocation::BootTime;

/// The maximum number of lease groups kept for a node.
pub(super) const MAX_GROUPS: usize = 4_096;
/// The number of grouping intervals (grains) that a duration is divided into. Leases that expire
/// within one interval can be grouped.
pub(super) const GRAINS: u32 = 512;

/// A lease that is about to be given.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingLease {
    /// The last revision that the leader has applied.
    pub(crate) applied: Revision,
    pub(crate) now: BootTime,
    /// When the lease expires.
    pub(crate) until: BootTime,
    /// How long after the lease's expiry verifiers may still rely on the node's answers: the
    /// greatest verifier max age times the clock drift factor.
    pub(crate) verifiers_outlive: Duration,
}

/// The read leases granted to one node, in groups, in the order in which they were recorded.
#[derive(Clone, Debug, Default)]
pub(super) struct Leases(VecDeque<Group>);

/// Read leases that are tracked as one entry, with their lowest revision and latest expiry.
#[derive(Clone, Copy, Debug)]
struct Group {
    /// The leader's applied revision when it recorded the group's first lease. No lease in the
    /// group has an earlier read index, so changes up to this revision never wait for the group.
    applied: Revision,
    /// The expiry times of the group's first and last lease.
    first: BootTime,
    until: BootTime,
}

impl Leases {
    pub(super) fn add(&mut self, lease: &PendingLease) {
        let PendingLease {
            applied,
            now,
            until,
            verifiers_outlive,
        } = *lease;
        self.forget(now, verifiers_outlive);
        let grain = until.since(now).unwrap_or_default() / GRAINS;
        match self.0.back_mut() {
            Some(last) if applied <= last.applied || last.is_near(until, grain) => {
                last.merge(applied, until);
            }
            _ => self.0.push_back(Group::new(applied, until)),
        }
        if self.0.len() > MAX_GROUPS {
            self.merge_expired(now, verifiers_outlive / GRAINS);
        }
        while self.0.len() > MAX_GROUPS
            && let Some(first) = self.0.pop_front()
            && let Some(next) = self.0.front_mut()
        {
            // The merged group takes the earlier revision, so more changes wait for it, never
            // fewer.
            next.merge(first.applied, first.until);
        }
    }

    /// Drops the leases on which no verifier can rely any more.
    pub(super) fn forget(&mut self, now: BootTime, verifiers_outlive: Duration) {
        let is_over = |group: &Group| group.until.plus(verifiers_outlive) <= now;
        while self.0.front().is_some_and(is_over) {
            self.0.pop_front();
        }
    }

    /// Merges groups that have expired within `grain` of each other. Changes wait for these only
    /// because of verifiers.
    fn merge_expired(&mut self, now: BootTime, grain: Duration) {
        let groups = std::mem::take(&mut self.0);
        for next in groups {
            match self.0.back_mut() {
                Some(last)
                    if last.until.max(next.until) <= now && last.is_near(next.until, grain) =>
                {
                    last.merge(next.applied, next.until);
                }
                _ => self.0.push_back(next),
            }
        }
    }

    /// Lets all leases expire at `now`, unless they have before.
    pub(super) fn expire(&mut self, now: BootTime) {
        for group in &mut self.0 {
            group.first = group.first.min(now);
            group.until = group.until.min(now);
        }
    }

    /// Adds the leases of `others`, and a placeholder for unrecorded earlier leases, which expires
    /// at `before`.
    pub(super) fn join(&mut self, others: Self, before: BootTime) {
        self.0.push_back(Group::new(Revision(0), before));
        self.0.extend(others.0);
    }

    /// The latest expiry, past or future, among the leases granted before `revision` was applied.
    pub(super) fn expiry_without(&self, revision: Revision) -> Option<BootTime> {
        let earlier = self.0.iter().filter(|group| group.applied < revision);
        earlier.map(|group| group.until).max()
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

impl Group {
    const fn new(applied: Revision, until: BootTime) -> Self {
        Self {
            applied,
            first: until,
            until,
        }
    }

    fn is_near(&self, until: BootTime, grain: Duration) -> bool {
        until.since(self.first).is_some_and(|later| later < grain)
    }

    fn merge(&mut self, applied: Revision, until: BootTime) {
        self.applied = self.applied.min(applied);
        self.until = self.until.max(until);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const W: Duration = Duration::from_millis(2_445);
    const V: Duration = Duration::from_millis(6_112);

    fn at(ms: u64) -> BootTime {
        BootTime(ms * 1_000_000)
    }

    /// A lease granted at `ms` by a leader that has applied revision `applied`.
    fn given(applied: u64, ms: u64) -> PendingLease {
        PendingLease {
            applied: Revision(applied),
            now: at(ms),
            until: at(ms).plus(W),
            verifiers_outlive: V,
        }
    }

    #[test]
    fn leases_are_dropped_once_no_verifier_can_rely_on_them() {
        let mut leases = Leases::default();
        for hour in 1..100 {
            leases.add(&given(hour, hour * 3_600_000));
            assert_eq!(leases.len(), 1);
        }
    }

    #[test]
    fn leases_are_tracked_separately_below_the_group_limit() {
        let mut leases = Leases::default();
        // These leases are more than `W / GRAINS` apart, but less than `V / GRAINS`.
        leases.add(&given(1, 10_000));
        leases.add(&given(2, 10_006));
        // Both have expired.
        leases.add(&given(3, 15_000));
        assert_eq!(leases.expiry_without(Revision(2)), Some(at(10_000).plus(W)));
    }
}
