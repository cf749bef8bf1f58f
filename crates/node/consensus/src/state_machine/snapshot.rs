//! Snapshots: a checkpoint of the rows on this disk, or a state that was received and is stored
//! next to the current one. The whole state is never in one buffer.

use std::io;

use chancery_authority::MIN_CLUSTER_VERSION;
use chancery_credential::ClusterId;
use chancery_storage::{Applied, Checkpoint, FinishedState, StateStore};

use super::{
    StateMachine,
    load::{LoadError, Loaded, load},
};
use crate::{
    codec::{AppliedRecord, Undecodable, decode_applied, encode_applied},
    peers::limits::MAX_CHUNK_BYTES,
    published::Position,
    raft::{Snapshot, SnapshotMeta},
};

/// The data of a snapshot for openraft: where the rows are.
pub(crate) enum SnapshotSource {
    /// A checkpoint on this disk, which is read in chunks when it is sent, and the state machine
    /// that it belongs to.
    Image(Checkpoint, StateMachine),
    /// A state that was received and checked, and is durable next to the current state.
    Received(Box<Received>),
    /// Nothing was ever applied.
    Nothing,
}

/// A received snapshot, staged on disk and loaded into memory, but not yet installed. Loading it
/// first reveals inconsistencies while the current state is still intact.
pub(crate) struct Received {
    finished: FinishedState,
    loaded: Loaded,
}

impl Received {
    /// Loads a received snapshot from disk, and checks it against the announced log position.
    ///
    /// # Errors
    /// It is no state of this cluster, or not the one that was announced.
    pub(crate) fn read(
        finished: FinishedState,
        announced: &SnapshotMeta,
        cluster_id: ClusterId,
    ) -> Result<Self, LoadError> {
        let loaded = load(
            finished.rows(),
            Some(finished.applied().clone()),
            cluster_id,
        )?;
        let Position {
            last, membership, ..
        } = &loaded.position;
        if (last, membership) != (&announced.last_log_id, &announced.last_membership) {
            return Err(LoadError::Incoherent(
                "the snapshot's contents do not match what the sender announced".into(),
            ));
        }
        let version = loaded.state.version();
        if loaded.state.is_bootstrapped() && version < MIN_CLUSTER_VERSION {
            let refusal = LoadError::OlderVersion(version);
            tracing::error!("{refusal}");
            return Err(refusal);
        }
        Ok(Self { finished, loaded })
    }
}

/// Encodes the last applied position in the form that storage writes with each batch of rows.
pub(crate) fn applied_of(record: &AppliedRecord) -> Applied {
    Applied {
        index: record.last.map_or(0, |last| last.index),
        meta: encode_applied(record),
    }
}

impl StateMachine {
    /// The snapshot of a checkpoint. The record in the checkpoint contains its position.
    pub(super) fn snapshot_of(&self, image: Checkpoint) -> Result<Snapshot, Undecodable> {
        let record = decode_applied(image.applied().meta.clone())?;
        let meta = SnapshotMeta {
            last_log_id: record.last,
            last_membership: record.membership,
        };
        Ok(Snapshot {
            meta,
            snapshot: SnapshotSource::Image(image, self.clone()),
        })
    }

    /// Makes a checkpoint of the current state. It may be ahead of what Raft knows; the checkpoint
    /// itself records its position.
    pub(super) fn build(&self) -> io::Result<Snapshot> {
        if self.store.applied().is_none() {
            let meta = SnapshotMeta::default();
            return Ok(Snapshot {
                meta,
                snapshot: SnapshotSource::Nothing,
            });
        }
        let checkpoint = self.store.checkpoint()?;
        let mut current = self.current.lock();
        // Two checkpoints may be made at once, and be finished in either order.
        let newer = current
            .take()
            .filter(|known| known.index() > checkpoint.index());
        let newest = current.insert(newer.unwrap_or(checkpoint)).clone();
        drop(current);
        Ok(self.snapshot_of(newest)?)
    }

    /// The number of rows that a checkpoint of the current state has, including those of the audit
    /// log and the transparency log.
    pub(crate) fn rows_now(&self) -> u64 {
        let state = self.published.state.read().row_count() as u64;
        let history = self.history.row_count();
        state
            .saturating_add(history)
            .saturating_add(self.transparency_log.row_count())
    }

    /// Replaces a checkpoint that the disk has damaged by one of the current state.
    pub(crate) fn replace_image(&self, damaged: &Checkpoint) -> io::Result<()> {
        self.store.discard_checkpoint(damaged)?;
        self.build().map(drop)
    }

    /// Replaces the state: first on the disk, then for readers.
    pub(super) fn install(&self, meta: &SnapshotMeta, snapshot: SnapshotSource) -> io::Result<()> {
        let received = match snapshot {
            SnapshotSource::Received(received) => *received,
            SnapshotSource::Image(image, _) => {
                Received::read(copy(&self.store, &image)?, meta, self.cluster_id)?
            }
            SnapshotSource::Nothing => return Ok(()),
        };
        let Received { finished, loaded } = received;
        self.store.install(finished)?;
        self.history.reload()?;
        self.transparency_log.reload()?;
        self.published
            .replace(loaded.state, loaded.position)
            .map_err(io::Error::other)?;
        self.build().map(drop)
    }
}

/// Copies a checkpoint of another store into a new state of this store.
fn copy(store: &StateStore, checkpoint: &Checkpoint) -> io::Result<FinishedState> {
    let mut staged = store.stage()?;
    let mut rows = checkpoint.rows()?;
    loop {
        let chunk = next_chunk(&mut rows)?;
        if chunk.is_empty() {
            break;
        }
        staged.push(chunk)?;
    }
    Ok(staged.finish(checkpoint.applied().clone(), &rows.tally())?)
}

/// The next rows, of about [`MAX_CHUNK_BYTES`] together; empty at the end.
pub(crate) fn next_chunk(
    rows: &mut chancery_storage::Rows,
) -> io::Result<Vec<chancery_storage::Row>> {
    next_rows(rows, MAX_CHUNK_BYTES)
}

/// Reads the next batch of rows, of about `max_bytes` in total. Returns an empty batch when no rows
/// are left.
pub(crate) fn next_rows(
    rows: &mut chancery_storage::Rows,
    max_bytes: usize,
) -> io::Result<Vec<chancery_storage::Row>> {
    let mut chunk = Vec::new();
    let mut bytes = 0;
    while bytes < max_bytes {
        let Some(row) = rows.next().transpose()? else {
            break;
        };
        bytes += row.key.len() + row.value.len();
        chunk.push(row);
    }
    Ok(chunk)
}
