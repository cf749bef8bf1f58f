//! The replicated state behind openraft's trait. Entries become rows on the disk and are then
//! published to readers. Snapshots are checkpoints of the rows.
//!
//! ```text
//!            ┌ decode ─ State::apply ─ changed rows ┐
//!  entries ──┤  (only entries that this disk holds) ├─► one batch on disk ─► published ─► answered
//!            └ advance (blank, membership) ─────────┘   {rows, applied}
//! ```

mod apply;
mod load;
mod snapshot;

use std::{io, sync::Arc};

use chancery_credential::ClusterId;
use chancery_storage::{Checkpoint, FlushedIndex, StateStore};
use futures::{Stream, TryStreamExt};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    entry::RaftEntry as _,
    storage::{EntryResponder, RaftStateMachine},
};
use parking_lot::Mutex;

use crate::{
    clock::{Clocks as _, SystemClocks},
    disk_work::run_blocking,
    history::{self, HistoryBounds},
    published::Published,
    raft::{Entry, LogId, Snapshot, SnapshotMeta, StoredMembership, Types},
    release::Hold,
    transparency_log,
};

pub(crate) use apply::history_entry;
pub(crate) use load::{LoadError, Loaded, load};
pub(crate) use snapshot::{Received, SnapshotSource, applied_of, next_chunk, next_rows};

/// The most entries of one batch: enough to share the write, few enough to be published soon.
const MAX_BATCH: usize = 256;
/// The size at which a batch of entries is applied, so that a suspension is not delayed by many
/// large registrations in the same batch.
const BATCH_BYTES: usize = 256 << 10;

/// Chancery's implementation of openraft's state machine. Clones are cheap and share one state.
#[derive(Clone)]
pub(crate) struct StateMachine {
    published: Arc<Published>,
    store: StateStore,
    /// The index through which the Raft log is synced. Only synced entries are applied, so a node
    /// never serves an older state after a restart than before it.
    flushed: Option<Arc<FlushedIndex>>,
    cluster_id: ClusterId,
    history: Arc<history::Writer>,
    transparency_log: Arc<transparency_log::Writer>,
    current: Arc<Mutex<Option<Checkpoint>>>,
    _hold: Hold,
}

impl StateMachine {
    /// Creates the state machine over a state that [`load`] has read. A checkpoint from before
    /// `not_before` is ignored: the log has purged the entries that follow it, so no node could
    /// catch up from it. A crash after a snapshot was installed, and before a checkpoint of it was
    /// made, leaves such a checkpoint behind. Raft then makes another.
    ///
    /// Without `flushed` entries are applied although no log holds them, which only
    /// openraft's own storage tests do.
    pub(crate) fn new(
        published: Arc<Published>,
        store: StateStore,
        flushed: Option<Arc<FlushedIndex>>,
        cluster_id: ClusterId,
        not_before: u64,
        bounds: HistoryBounds,
        hold: Hold,
    ) -> io::Result<Self> {
        let history = Arc::new(history::Writer::new(store.clone(), bounds)?);
        let transparency_log = Arc::new(transparency_log::Writer::new(store.clone())?);
        let newest = store.newest_checkpoint()?;
        let current = newest.filter(|image| image.index() >= not_before);
        let current = Arc::new(Mutex::new(current));
        Ok(Self {
            published,
            store,
            flushed,
            cluster_id,
            history,
            transparency_log,
            current,
            _hold: hold,
        })
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotSource;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let position = self.published.position.read();
        Ok((position.last, position.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        loop {
            let next = entries.try_next().await?;
            let ended = next.is_none();
            bytes += next.as_ref().map_or(0, |(entry, _)| length(entry));
            batch.extend(next);
            if batch.len() < MAX_BATCH && bytes < BATCH_BYTES && !ended {
                continue;
            }
            bytes = 0;
            if let Some((last, _)) = batch.last() {
                if let Some(flushed) = &self.flushed {
                    flushed.reach(last.index()).await?;
                }
                let began = SystemClocks.boot();
                self.apply_batch(std::mem::take(&mut batch))?;
                // Only for the metric: no decision depends on it.
                if let Some(took) = SystemClocks.boot().since(began) {
                    metrics::histogram!("chancery_apply_seconds").record(took);
                }
            }
            if ended {
                return Ok(());
            }
        }
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotSource,
    ) -> io::Result<()> {
        let (this, meta) = (self.clone(), meta.clone());
        blocking(move || this.install(&meta, snapshot)).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let current = self.current.lock().clone();
        Ok(current.map(|image| self.snapshot_of(image)).transpose()?)
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = SnapshotSource;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let this = self.clone();
        blocking(move || this.build()).await
    }
}

/// The size of the command in an entry.
fn length(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(command) => command.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    }
}

/// Runs `work`, which waits for the disk, where it blocks no other task.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    run_blocking(work).await?
}

#[cfg(test)]
mod tests;
