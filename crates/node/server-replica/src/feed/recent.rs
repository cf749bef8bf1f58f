//! The latest changes to the revocation state. Reconnecting watchers and polling services read them
//! instead of a full snapshot.

use std::{collections::VecDeque, sync::Arc};

use chancery_authority::{Event, State};
use chancery_consensus::Consumer;
use chancery_credential::{Revision, Subject};
use chancery_revocation::Change;
use parking_lot::RwLock;
use tokio::sync::watch;

/// The most changes that are kept.
const MAX_CHANGES: usize = 64 * 1024;
/// The maximum total size of the buffered changes, in bytes. Agent IDs can be long.
const MAX_BYTES: usize = 16 * 1024 * 1024;
/// Watchers are woken once this many revisions have only advanced the time, so that one which sends
/// no pings does not fall out of the buffer.
const MAX_QUIET_STEPS: usize = 1024;

/// The changes of the last revisions. Consensus adds them before it publishes their revision, so a
/// reader of a revision finds every change up to it here.
pub struct Recent {
    ring: RwLock<Ring>,
    /// The last revision that watchers must be sent at once.
    urgent: watch::Sender<Revision>,
    max_changes: usize,
    max_bytes: usize,
}

#[derive(Default)]
struct Ring {
    /// The buffer holds every change after this revision.
    since: Revision,
    /// Nothing was revoked after this revision.
    revoked_at: Revision,
    steps: VecDeque<RevisionChanges>,
    changes: usize,
    weight: usize,
    /// The number of steps after the last urgent one.
    quiet_steps: usize,
}

struct RevisionChanges {
    revision: Revision,
    changes: Arc<[Change]>,
    weight: usize,
    /// Whether this revision only narrowed grants; see [`Event::OnlyGrantsNarrowed`].
    only_grants: bool,
}

/// The changes of one revision, shared by all that send them.
pub(crate) type ChangedAt = (Revision, Arc<[Change]>);

impl Default for Recent {
    fn default() -> Self {
        Self::with_limits(MAX_CHANGES, MAX_BYTES)
    }
}

impl Recent {
    /// Creates an empty buffer with custom limits.
    pub(crate) fn with_limits(max_changes: usize, max_bytes: usize) -> Self {
        Self {
            ring: RwLock::default(),
            urgent: watch::Sender::default(),
            max_changes,
            max_bytes,
        }
    }

    /// The last revision at which something was revoked, or may have been.
    pub fn revoked_at(&self) -> Revision {
        self.ring.read().revoked_at
    }

    /// Waits for a revision after `sent` that a watcher must be sent at once. Readers may not see it
    /// yet. A write that only advances the time is sent later, with the next pong.
    pub(super) async fn next_urgent(&self, sent: Revision) -> Revision {
        let mut urgent = self.urgent.subscribe();
        let later = urgent.wait_for(|revision| *revision > sent).await;
        // The sender is in `self`, so the wait cannot fail.
        later.map_or(sent, |revision| *revision)
    }

    /// Empties the buffer, so that every watcher has to begin again.
    fn restart_at(&self, revision: Revision) {
        *self.ring.write() = Ring::beginning_at(revision);
        self.urgent.send_replace(revision);
    }

    /// Whether it is certain that each watermark of `subject` after `since` only took grants away.
    pub fn only_grants_narrowed(&self, subject: &Subject, since: Revision) -> bool {
        let ring = self.ring.read();
        let first = ring.steps.partition_point(|step| step.revision <= since);
        let others = ring.steps.range(first..).filter(|step| !step.only_grants);
        let mut changes = others.flat_map(|step| step.changes.iter());
        since >= ring.since
            && !changes.any(
                |it| matches!(it, Change::Watermark { subject: revoked, .. } if revoked == subject),
            )
    }

    /// About how many bytes the changes take.
    pub fn weight(&self) -> usize {
        self.ring.read().weight
    }

    /// The changes after `since` up to `through`, of about `weight` bytes; at least one revision if
    /// there is any. `None` when some of them are no longer kept.
    pub fn after(
        &self,
        since: Revision,
        through: Revision,
        weight: usize,
    ) -> Option<Vec<ChangedAt>> {
        let ring = self.ring.read();
        if since < ring.since {
            return None;
        }
        let first = ring.steps.partition_point(|step| step.revision <= since);
        let steps = ring.steps.range(first..);
        let steps = steps.take_while(|step| step.revision <= through);
        let mut taken = 0;
        let mut found = Vec::new();
        for step in steps {
            if taken >= weight {
                break;
            }
            taken = taken.saturating_add(step.weight);
            found.push((step.revision, step.changes.clone()));
        }
        Some(found)
    }
}

impl Consumer for Recent {
    fn publish(&self, _: &State, revision: Revision, events: &[Event]) {
        let changes: Arc<[Change]> = events
            .iter()
            .filter_map(|event| match event {
                Event::View(change) => Some(change.clone()),
                _ => None,
            })
            .collect();
        if events.contains(&Event::TimeWentBack) {
            // Log time went back, so watchers that received the earlier value must resynchronize.
            return self.restart_at(revision);
        }
        if changes.is_empty() {
            return;
        }
        let mut ring = self.ring.write();
        if changes.iter().any(revokes) {
            ring.revoked_at = revision;
        }
        let is_quiet = matches!(*changes, [Change::Time(_)]) && ring.quiet_steps < MAX_QUIET_STEPS;
        ring.quiet_steps = if is_quiet { ring.quiet_steps + 1 } else { 0 };
        let weight = changes.iter().map(weight_of).sum();
        ring.push(RevisionChanges {
            revision,
            changes,
            weight,
            only_grants: events.contains(&Event::OnlyGrantsNarrowed),
        });
        while ring.changes > self.max_changes || ring.weight > self.max_bytes {
            ring.pop();
        }
        if !is_quiet {
            self.urgent.send_replace(revision);
        }
    }

    fn replace(&self, state: &State) {
        self.restart_at(state.revision());
    }
}

const fn revokes(change: &Change) -> bool {
    matches!(
        change,
        Change::Watermark { .. } | Change::TokenRevoked(_) | Change::SigningKeyRevoked(_)
    )
}

impl Ring {
    fn beginning_at(revision: Revision) -> Self {
        Self {
            since: revision,
            revoked_at: revision,
            ..Self::default()
        }
    }

    fn push(&mut self, step: RevisionChanges) {
        self.changes += step.changes.len();
        self.weight += step.weight;
        self.steps.push_back(step);
    }

    fn pop(&mut self) {
        if let Some(step) = self.steps.pop_front() {
            self.since = step.revision;
            self.changes -= step.changes.len();
            self.weight -= step.weight;
        }
    }
}

/// About how many bytes a change takes, here and on the wire.
pub(crate) fn weight_of(change: &Change) -> usize {
    const BASE: usize = 80;
    let name = match change {
        Change::Watermark { subject, .. } => match subject {
            Subject::Agent(id) => id.as_str().len(),
            Subject::Owner(name) => name.as_str().len(),
            Subject::GrantSet(name) => name.as_str().len(),
            Subject::Everything => 0,
        },
        _ => 0,
    };
    BASE + name
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: usize = usize::MAX;

    fn changed(recent: &Recent, revision: u64, changes: u64) {
        let events: Vec<_> = (0..changes)
            .map(|number| Event::View(Change::Time(revision * 100 + number)))
            .chain([Event::SettingsChanged])
            .collect();
        recent.publish(&State::default(), Revision(revision), &events);
    }

    /// The revisions that `Recent::after` returns, and their total number of changes.
    fn found(
        recent: &Recent,
        since: u64,
        through: u64,
        weight: usize,
    ) -> Option<(Vec<u64>, usize)> {
        let found = recent.after(Revision(since), Revision(through), weight)?;
        let changes = found.iter().map(|(_, changes)| changes.len()).sum();
        Some((found.iter().map(|(at, _)| at.0).collect(), changes))
    }

    #[test]
    fn changes_between_two_revisions_are_returned() {
        let recent = Recent::default();
        for (revision, changes) in [(3, 1), (5, 2), (6, 0), (9, 1)] {
            changed(&recent, revision, changes);
        }
        assert_eq!(found(&recent, 0, 9, ALL), Some((vec![3, 5, 9], 4)));
        assert_eq!(found(&recent, 3, 9, ALL), Some((vec![5, 9], 3)));
        assert_eq!(found(&recent, 4, 8, ALL), Some((vec![5], 2)));
        assert_eq!(found(&recent, 9, 20, ALL), Some((vec![], 0)));
        // Even with a size limit of one byte, a read returns all the changes of one revision.
        assert_eq!(found(&recent, 0, 9, 1), Some((vec![3], 1)));
        assert_eq!(found(&recent, 3, 9, 1), Some((vec![5], 2)));
    }

    #[test]
    fn the_oldest_are_dropped_first_and_are_then_reported_as_missing() {
        let recent = Recent::with_limits(4, ALL);
        for revision in 1..=4 {
            changed(&recent, revision, 1);
        }
        assert_eq!(found(&recent, 0, 4, ALL), Some((vec![1, 2, 3, 4], 4)));
        changed(&recent, 7, 2);
        assert_eq!(found(&recent, 1, 7, ALL), None);
        assert_eq!(found(&recent, 2, 7, ALL), Some((vec![3, 4, 7], 4)));
        changed(&recent, 8, 9);
        assert_eq!(found(&recent, 7, 8, ALL), None, "too much at once");
        assert_eq!(found(&recent, 8, 8, ALL), Some((vec![], 0)));
    }

    #[test]
    fn a_write_that_only_advances_the_time_wakes_no_watcher() {
        use futures::FutureExt as _;
        let recent = Recent::default();
        let urgent_after = |sent| recent.next_urgent(Revision(sent)).now_or_never();
        changed(&recent, 1, 0);
        changed(&recent, 2, 1);
        assert_eq!(urgent_after(0), None);
        let revoked = Event::View(Change::Watermark {
            subject: Subject::Everything,
            revision: Revision(3),
        });
        recent.publish(&State::default(), Revision(3), &[revoked]);
        assert_eq!(
            (urgent_after(0), urgent_after(3)),
            (Some(Revision(3)), None)
        );
        let last = 4 + MAX_QUIET_STEPS as u64;
        (4..=last).for_each(|revision| changed(&recent, revision, 1));
        assert_eq!(urgent_after(3), Some(Revision(last)));
    }

    #[test]
    fn large_changes_are_dropped_sooner() {
        let recent = Recent::with_limits(ALL, 1000);
        let id = format!("spiffe://example.org/{}", "a".repeat(600));
        for revision in 1..=2 {
            let watermark = Change::Watermark {
                subject: Subject::Agent(id.parse().unwrap()),
                revision: Revision(revision),
            };
            let events = [Event::View(watermark)];
            recent.publish(&State::default(), Revision(revision), &events);
        }
        assert_eq!(found(&recent, 0, 2, ALL), None);
        assert_eq!(found(&recent, 1, 2, ALL), Some((vec![2], 1)));
    }

    #[test]
    fn the_last_revocation_is_known_however_much_has_changed_since() {
        let recent = Recent::with_limits(1, ALL);
        let token = chancery_credential::TokenId::from_bytes([1; 16]);
        let revoked = [Event::View(Change::TokenRevoked(token))];
        recent.publish(&State::default(), Revision(3), &revoked);
        for revision in 4..9 {
            changed(&recent, revision, 2);
        }
        assert_eq!(recent.revoked_at(), Revision(3));
        // When log time goes back, the buffer is reset, and the reset counts as a possible
        // revocation.
        recent.publish(&State::default(), Revision(9), &[Event::TimeWentBack]);
        assert_eq!(recent.revoked_at(), Revision(9));
    }

    #[test]
    fn replacing_the_state_clears_the_recent_changes() {
        let recent = Recent::default();
        changed(&recent, 3, 1);
        let mut state = State::default();
        state.advance(Revision(50));
        recent.replace(&state);
        assert_eq!(found(&recent, 3, 50, ALL), None);
        assert_eq!(found(&recent, 50, 50, ALL), Some((vec![], 0)));
    }
}
