//! The view's one writer, and the order in which it publishes.
//!
//! Changes first, then (in a node) every other consumer of the same log entries, then the view
//! revision, and the revision last. A reader that observes a revision therefore sees everything up
//! to it, here and in those consumers.
//!
//! The order is the same for any batch size. Changes are monotonic, so a concurrent reader, even
//! during a snapshot install, sees the previous revision, all revocations up to it, and possibly
//! some later ones. It may refuse a token early, but never accepts one late.

use chancery_credential::{Revision, Subject};

use crate::change::{Change, Delta, Gap, InstallError, Snapshot};
use crate::signing_keys::{AssignedSigningKeys, KnownSigningKey, SigningKeyState};
use crate::view::View;

impl View {
    /// Publishes in a node the changes of the log entries up to `through`. `others` publishes to
    /// every other consumer of the same entries, between this view's changes and the revision.
    pub fn publish_entries<'a>(
        &self,
        entries: impl IntoIterator<Item = (Revision, &'a [Change])>,
        through: Revision,
        others: impl FnOnce(),
    ) {
        for (revision, changes) in entries {
            self.publish_changes(revision, changes);
        }
        others();
        self.publish_revision(through);
    }

    /// Applies the changes of log entry `at` to the view, without advancing its revision. A node
    /// then updates its other consumers, and calls [`publish_revision`](Self::publish_revision).
    pub fn publish_changes(&self, at: Revision, changes: &[Change]) {
        let mut changed_at = self.changed_at.lock();
        self.publish_each(at, changes);
        if changes.iter().any(Change::changes_the_view) {
            *changed_at = at.max(*changed_at);
        }
    }

    /// Sets the view's cluster wall clock to `seconds`, even backwards, after a clock correction.
    /// This affects token expiry but not revocation.
    pub fn set_wall_clock(&self, seconds: u64) {
        self.time.publish(seconds);
    }

    /// Publishes the revision, after which every reader sees all changes published before. Entries
    /// that do not change the view (blanks, memberships, `Resume`) need only this step. A revision
    /// at or below the published one is ignored.
    pub fn publish_revision(&self, revision: Revision) {
        let changed_at = self.changed_at.lock();
        if revision <= self.revision() {
            return;
        }
        // A token's `rev` states that its mint had seen all changes up to it, in every consumer. So
        // the view revision is published after all consumers, not with the changes.
        let view_revision = (*changed_at).min(revision);
        if view_revision > self.view_revision() {
            self.view_revision.publish(view_revision.0);
        }
        self.revision.publish(revision.0);
    }

    /// Publishes a delta's changes and then its revision, for a view that is the log's only
    /// consumer. An outdated delta is ignored.
    ///
    /// # Errors
    ///
    /// [`Gap`] when the delta follows a revision that the view has not reached. Nothing is changed
    /// then.
    pub fn apply(&self, delta: &Delta) -> Result<(), Gap> {
        let view = self.revision();
        if delta.previous > view {
            let previous = delta.previous;
            return Err(Gap { view, previous });
        }
        if delta.revision > view {
            self.publish_changes(delta.revision, &delta.changes);
            self.publish_revision(delta.revision);
        }
        Ok(())
    }

    /// First half of installing a snapshot: all of its content, in place. The second
    /// is `publish_revision(snapshot.revision)`, after the other consumers.
    ///
    /// # Errors
    ///
    /// [`InstallError`] if the snapshot has another cluster ID or is older than the view. The view
    /// is then unchanged.
    pub fn publish_snapshot(&self, snapshot: &Snapshot) -> Result<(), InstallError> {
        let (view, snapshot_cluster_id) = (self.cluster_id(), snapshot.cluster_id);
        if view != snapshot_cluster_id {
            let snapshot = snapshot_cluster_id;
            return Err(InstallError::OtherClusterId { view, snapshot });
        }
        let mut changed_at = self.changed_at.lock();
        let (view, snapshot_revision) = (self.revision(), snapshot.revision);
        if snapshot_revision < view {
            let snapshot = snapshot_revision;
            return Err(InstallError::Older { view, snapshot });
        }
        self.publish_contents(snapshot);
        *changed_at = snapshot.view_revision.max(*changed_at);
        Ok(())
    }

    /// Installs a snapshot on a node. Calls `others` after publishing the content and before
    /// publishing the revision.
    ///
    /// # Errors
    ///
    /// [`InstallError`], and nothing is changed, nor `others` called.
    pub fn install_with(
        &self,
        snapshot: &Snapshot,
        others: impl FnOnce(),
    ) -> Result<(), InstallError> {
        self.publish_snapshot(snapshot)?;
        others();
        self.publish_revision(snapshot.revision);
        Ok(())
    }

    /// Publishes a snapshot's content and then its revision. The caller must ensure that the
    /// snapshot is complete.
    ///
    /// # Errors
    ///
    /// [`InstallError`], and nothing is changed.
    pub fn install(&self, snapshot: &Snapshot) -> Result<(), InstallError> {
        self.install_with(snapshot, || ())
    }

    /// Adds the snapshot's content to the view's, and drops the signing keys that the snapshot
    /// shows to have expired. The result is the same as that of all the deltas between the two.
    fn publish_contents(&self, snapshot: &Snapshot) {
        let before = self.signing_keys.assigned();
        let mut listed = Vec::new();
        for change in &snapshot.changes {
            if let Some(signing_key) = opened(change) {
                listed.push(signing_key.number);
                self.signing_keys.open(signing_key, before);
            }
        }
        listed.sort_unstable();
        if let Some(highest) = listed.last() {
            self.signing_keys.mark_assigned(*highest);
        }
        for signing_key in self.signing_keys() {
            // A signing key that was registered after the snapshot is not in it, and has not
            // expired.
            let known_to_it = signing_key.opened_at <= snapshot.revision;
            if known_to_it && listed.binary_search(&signing_key.number).is_err() {
                self.signing_keys.expire(signing_key.number);
            }
        }
        // The order of the other changes does not matter.
        for change in &snapshot.changes {
            if !matches!(change, Change::SigningKeyOpened { .. }) {
                self.publish_one(change, snapshot.revision, before);
            }
        }
    }

    fn publish_each(&self, at: Revision, changes: &[Change]) {
        for change in changes {
            self.publish_one(change, at, self.signing_keys.assigned());
        }
    }

    /// Publishes a change that was made at revision `by` or earlier.
    fn publish_one(&self, change: &Change, by: Revision, before: AssignedSigningKeys) {
        match change {
            Change::SigningKeyOpened { number, .. } => {
                if let Some(signing_key) = opened(change) {
                    self.signing_keys.open(signing_key, before);
                    self.signing_keys.mark_assigned(*number);
                }
            }
            Change::SigningKeyRetired { number, retired_at } => {
                self.signing_keys.retire(*number, *retired_at);
            }
            Change::SigningKeyExpired(number) => self.signing_keys.expire(*number),
            Change::SigningKeyRevoked(number) => self.signing_keys.revoke(*number),
            Change::Watermark { subject, revision } => self.raise_watermark(subject, *revision),
            Change::TokenRevoked(id) => self.signing_keys.revoke_token(*id, by),
            Change::GcHorizon(gc_horizon) => self.raise_gc_horizon(*gc_horizon),
            Change::Time(seconds) => self.time.raise(*seconds, |held, new| new > held),
        }
    }

    fn raise_watermark(&self, subject: &Subject, revision: Revision) {
        // The garbage-collection horizon already covers watermarks at or below it.
        if revision > self.gc_horizon() {
            self.watermarks.raise(subject, revision);
        }
    }

    /// Publishes the garbage-collection horizon before dropping the watermarks and the revoked ids
    /// that it makes redundant.
    fn raise_gc_horizon(&self, gc_horizon: Revision) {
        if gc_horizon > self.gc_horizon() {
            self.gc_horizon.publish(gc_horizon.0);
            self.watermarks.drop_through(gc_horizon);
            self.signing_keys.drop_ids_through(gc_horizon);
        }
    }
}

fn opened(change: &Change) -> Option<KnownSigningKey> {
    let Change::SigningKeyOpened {
        number,
        node,
        epoch,
        opened_at,
        keys,
    } = change
    else {
        return None;
    };
    Some(KnownSigningKey {
        number: *number,
        node: *node,
        epoch: *epoch,
        opened_at: *opened_at,
        keys: **keys,
        state: SigningKeyState::Open,
    })
}
