//! The updates for one watcher, made as it reads: a snapshot in parts, then every change in order.
//!
//! ```text
//!  new watcher ──► a part of the active state, and the changes since ─┐ until all was sent
//!                  ▲──────────────────────────────────────────────────┘
//!                  └► changes up to the state of the last part ─► end of the snapshot ─┐
//!  returning watcher ──────────────────────────────────────────────────────────────────┤
//!                                                            deltas and other events ◄─┘
//! ```
//!
//! Nothing is copied ahead of the reader: a watcher takes the memory of one part, however large the
//! view is and however slowly the watcher reads.
//!
//! The state moves on between the parts. What was dropped meanwhile (the revoked ids of a signing
//! key that was revoked or expired, a watermark under the garbage-collection horizon) is in none of
//! the later ones, so the snapshot ends only after the changes up to the state of its last part.
//! Applied in the order in which they were sent, the parts and these changes give exactly that
//! state. A change that is sent twice has no effect the second time.

use std::{collections::VecDeque, future::Future, sync::Arc};

use chancery_authority::ViewCursor;
use chancery_credential::Revision;
use chancery_revocation::Change;
use chancery_wire::v1::watch_response::Event;
use tonic::Status;

use super::snapshot::Part;
use crate::feed::recent::{ChangedAt, Recent};

/// The approximate size limit of one read of the state or of changes.
const PART_BYTES: usize = 64 * 1024;

/// The node that a feed reads from.
pub(super) trait Source {
    /// The revision that readers see. All changes up to it are in [`recent`](Self::recent).
    fn revision(&self) -> Revision;

    /// The latest changes.
    fn recent(&self) -> &Recent;

    /// Reads a part of the revocation state, once the scheduler gives this watcher its turn.
    fn part(&self, after: Option<&ViewCursor>, weight: usize) -> impl Future<Output = Part> + Send;

    /// Resolves when readers see a later revision.
    fn past(&self, revision: Revision) -> impl Future<Output = ()> + Send;

    /// The revision up to which changes are sent before any other event: one that readers see, and
    /// not before what was sent already.
    fn through(&mut self) -> Revision {
        self.revision()
    }

    /// Resolves when there is another event for a watcher that was sent every change up to `sent`,
    /// or when there may be later changes to send.
    fn wait(&mut self, sent: Revision) -> impl Future<Output = Result<Wake, Status>> + Send;
}

/// Why a feed that waited continues.
#[derive(Debug)]
pub(super) enum Wake {
    /// There may be changes to send.
    Changes,
    /// Send this event, such as a pong or new terms, to the watcher.
    Event(Event),
}

/// One update for a watcher.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Update {
    /// A part of a snapshot.
    SnapshotPart(Vec<Change>),
    /// The end of a snapshot, which is the state of this revision.
    SnapshotEnd(Revision),
    /// The changes of one revision, and the revision of the delta before.
    Delta {
        previous: Revision,
        revision: Revision,
        changes: Arc<[Change]>,
    },
    /// A message other than a revocation change: a pong or new terms.
    Event(Event),
}

/// Why a feed ends.
#[derive(Debug)]
pub(super) enum Ended {
    /// The watcher read too slowly, and changes that it needs are no longer kept: it has to begin
    /// again.
    TooSlow,
    /// A message of the watcher was refused, or it may watch no longer.
    Refused(Status),
}

/// The feed of one watcher.
pub(super) struct Feed<S> {
    source: S,
    stage: Stage,
    /// Changes that were read and not sent yet: no more than about [`PART_BYTES`].
    unsent: VecDeque<ChangedAt>,
}

enum Stage {
    /// The watcher's view predates a reset of log time, so it must be told to resynchronize.
    Invalid {
        at: Revision,
    },
    /// A snapshot is being sent.
    Snapshot {
        /// The cursor that was reached; `None` before the first part.
        cursor: Option<ViewCursor>,
        /// The changes up to here were sent, or are in every part.
        at: Revision,
    },
    /// All snapshot parts were sent. The changes after `at` up to `through` remain to be sent.
    SnapshotChanges {
        at: Revision,
        through: Revision,
    },
    /// Everything up to `at` was sent, and the next delta continues from there.
    Live {
        at: Revision,
        /// The watcher was sent no delta yet, and waits for one that confirms where it continues.
        is_unconfirmed: bool,
    },
    Ended,
}

impl<S: Source> Feed<S> {
    /// The feed of a watcher that begins, or has to begin again. `at` is a revision that readers
    /// saw before this call.
    pub(super) const fn beginning(source: S, at: Revision) -> Self {
        let cursor = None;
        Self::at(source, Stage::Snapshot { cursor, at })
    }

    /// The feed of a watcher that has everything up to `at`. Its first update is a delta, which is
    /// empty if nothing changed since.
    pub(super) const fn resuming(source: S, at: Revision) -> Self {
        let is_unconfirmed = true;
        Self::at(source, Stage::Live { at, is_unconfirmed })
    }

    /// A feed that forces a watcher to resynchronize after log time went back. It sends one delta
    /// that does not continue the watcher's view, and then ends.
    pub(super) const fn restarting(source: S, at: Revision) -> Self {
        Self::at(source, Stage::Invalid { at })
    }

    const fn at(source: S, stage: Stage) -> Self {
        let unsent = VecDeque::new();
        Self {
            source,
            stage,
            unsent,
        }
    }

    /// The next update, once there is one; `None` after the feed has [`Ended`]. Must not be dropped
    /// while it waits, unless the feed is dropped too.
    pub(super) async fn next(&mut self) -> Option<Result<Update, Ended>> {
        let update = match std::mem::replace(&mut self.stage, Stage::Ended) {
            Stage::Snapshot { cursor, at } => self.part(cursor, at).await,
            Stage::SnapshotChanges { at, through } => self.snapshot_changes(at, through).await,
            Stage::Live { at, is_unconfirmed } => self.delta(at, is_unconfirmed).await,
            Stage::Invalid { at } => Ok(Update::Delta {
                previous: at,
                revision: at,
                changes: [].into(),
            }),
            Stage::Ended => return None,
        };
        Some(update)
    }

    /// Builds the next snapshot message: the changes since the previous part, then the next part of
    /// the state.
    async fn part(
        &mut self,
        cursor: Option<ViewCursor>,
        mut at: Revision,
    ) -> Result<Update, Ended> {
        let through = self.source.revision();
        let mut changes = self.changed(&mut at, through)?;
        let part = self.source.part(cursor.as_ref(), PART_BYTES).await;
        changes.extend(part.changes);
        self.stage = match part.cursor {
            cursor @ Some(_) => Stage::Snapshot { cursor, at },
            None => Stage::SnapshotChanges {
                at,
                through: part.revision,
            },
        };
        Ok(Update::SnapshotPart(changes))
    }

    /// The changes up to the state of the last part, then the end of the snapshot.
    async fn snapshot_changes(
        &mut self,
        mut at: Revision,
        through: Revision,
    ) -> Result<Update, Ended> {
        // The state that was read can be ahead of what readers see.
        while self.source.revision() < through {
            self.source.past(self.source.revision()).await;
        }
        let changes = self.changed(&mut at, through)?;
        if changes.is_empty() {
            let is_unconfirmed = false;
            self.stage = Stage::Live {
                at: through,
                is_unconfirmed,
            };
            return Ok(Update::SnapshotEnd(through));
        }
        self.stage = Stage::SnapshotChanges { at, through };
        Ok(Update::SnapshotPart(changes))
    }

    async fn delta(&mut self, at: Revision, is_unconfirmed: bool) -> Result<Update, Ended> {
        while self.unsent.is_empty() {
            let now = self.source.through();
            let found = self.source.recent().after(at, now, PART_BYTES);
            self.unsent = found.ok_or(Ended::TooSlow)?.into();
            if !self.unsent.is_empty() {
                break;
            }
            if is_unconfirmed {
                return Ok(self.make_delta(at, now.max(at), [].into()));
            }
            match self.source.wait(now).await.map_err(Ended::Refused)? {
                Wake::Changes => {}
                Wake::Event(event) => {
                    self.stage = Stage::Live { at, is_unconfirmed };
                    return Ok(Update::Event(event));
                }
            }
        }
        let Some((revision, changes)) = self.unsent.pop_front() else {
            return Err(Ended::TooSlow);
        };
        Ok(self.make_delta(at, revision, changes))
    }

    fn make_delta(
        &mut self,
        previous: Revision,
        revision: Revision,
        changes: Arc<[Change]>,
    ) -> Update {
        let (at, is_unconfirmed) = (revision, false);
        self.stage = Stage::Live { at, is_unconfirmed };
        Update::Delta {
            previous,
            revision,
            changes,
        }
    }

    /// The changes after `at` up to `through`, as far as one part goes. Moves `at` to where they
    /// end.
    fn changed(&self, at: &mut Revision, through: Revision) -> Result<Vec<Change>, Ended> {
        let found = self.source.recent().after(*at, through, PART_BYTES);
        let found = found.ok_or(Ended::TooSlow)?;
        *at = found.last().map_or(through, |(last, _)| *last).max(*at);
        let changes = found.iter().flat_map(|(_, changes)| changes.iter());
        Ok(changes.cloned().collect())
    }
}

#[cfg(test)]
mod tests;
