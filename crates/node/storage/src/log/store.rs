//! The handle of the log.

use std::{
    fmt,
    ops::Range,
    sync::{Arc, Weak, atomic::Ordering},
};

use bytes::Bytes;

use super::{
    FlushedIndex, OnFlushed, Purged,
    commit::{CommitShared, Sink},
    form,
    ledger::Ledger,
    mark::SyncedMark,
    queue::{Change, LedgerAndQueue},
    read,
    writer::Writer,
};
#[cfg(doc)]
use crate::Error;
use crate::{
    DataDirectory, Footprint, Result,
    chain::Chain,
    database::{Database, Durability, WriteBatch},
};

/// The Raft log and the vote. Clones share one log. When the last one is dropped, all queued
/// changes are written and the thread ends.
#[derive(Clone)]
pub struct LogStore {
    handle: Arc<Handle>,
}

struct Handle {
    shared: Arc<CommitShared>,
    database: Arc<Database>,
    writer: Writer,
    // Dropped last: the directory stays locked until everything in it is closed.
    _directory: DataDirectory,
}

/// What the log has done since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogStatistics {
    /// Syncs of the write-ahead log, as RocksDB counts them. One sync can cover many changes.
    pub syncs: u64,
    /// Entries that were synced.
    pub entries: u64,
    /// Votes that were synced.
    pub votes: u64,
    /// The disk and memory that the log uses.
    pub footprint: Footprint,
}

/// Reads the statistics of a log without keeping the log open.
#[derive(Clone)]
pub struct LogGauge(Weak<Handle>);

impl LogGauge {
    /// The statistics since the log was opened; `None` once it is closed.
    #[must_use]
    pub fn read(&self) -> Option<LogStatistics> {
        let handle = self.0.upgrade()?;
        Some(LogStore { handle }.statistics())
    }
}

impl fmt::Debug for LogGauge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LogGauge").field(&self.read()).finish()
    }
}

impl LogStore {
    /// Opens the log of a directory, and starts the thread that writes it.
    ///
    /// # Errors
    /// [`Error::SyncedWritesLost`], [`Error::Corrupt`], [`Error::DatabaseMissing`],
    /// [`Error::AnotherNode`], [`Error::AnotherCluster`], or a disk I/O error. A log that lost
    /// synced writes is refused before anything on the disk is changed.
    pub fn open(directory: &DataDirectory) -> Result<Self> {
        let path = directory.path().join(super::DIRECTORY);
        drop(super::open_read_only(directory)?);
        let mark = SyncedMark::open(&directory.path().join(super::SYNCED))?;
        let database = Database::open(&path, directory.cache(), directory.marker())?;
        let metadata = form::read_metadata(&database)?;
        let (first, next) = form::read_extent(&database, metadata.purged.as_ref())?;
        let number = database.get_number(form::NUMBER)?;
        let mut chain = Chain::resume(&database, number)?;
        let mut number = number.unwrap_or(0);
        let mut ledger = Ledger::new(first, next, metadata.purged);
        ledger.vote = metadata.vote;
        ledger.committed = metadata.committed;

        let database = Arc::new(database);
        let target = database.clone();
        let sink = Box::new(move |mut batch: WriteBatch, durability| {
            // Only the committed log id is written without a sync. It may be lost at any time, so it
            // is no part of the chain.
            if durability != Durability::Synced {
                return target.write(batch, durability);
            }
            chain.extend(&mut batch, Some(number + 1));
            batch.put(form::NUMBER, (number + 1).to_be_bytes());
            target.write(batch, durability)?;
            number += 1;
            mark.record(number)
        });
        Self::start(directory.clone(), database, ledger, sink)
    }

    /// Starts the group-commit thread. All recovered entries count as flushed, because opening the
    /// database writes them into synced tables.
    pub(super) fn start(
        directory: DataDirectory,
        database: Arc<Database>,
        ledger: Ledger,
        sink: Sink,
    ) -> Result<Self> {
        let purged = ledger.purged.as_ref().map(|purged| purged.index);
        let flushed = ledger.extent().map(|(_, last)| last).max(purged);
        let failure = directory.failure().clone();
        let flushed = Arc::new(FlushedIndex::new(flushed, failure.clone()));
        let shared = Arc::new(CommitShared::new(
            LedgerAndQueue::new(ledger),
            flushed,
            failure,
        ));
        let writer = Writer::start(shared.clone(), sink, directory.path())?;
        Ok(Self {
            handle: Arc::new(Handle {
                shared,
                database,
                writer,
                _directory: directory,
            }),
        })
    }

    /// Appends consecutive entries. The first one must follow the last entry that the log holds or
    /// has purged; a log that never held an entry can begin at any index.
    ///
    /// The entries are readable on return, and on the disk when `on_flushed` is called. Returns
    /// without waiting for the disk, unless more than 32 MiB of changes are queued: then it blocks
    /// the thread until there are fewer.
    ///
    /// # Errors
    /// [`Error::NotConsecutive`] (nothing is appended), [`Error::Failed`].
    pub fn append(&self, entries: Vec<(u64, Bytes)>, on_flushed: OnFlushed) -> Result<()> {
        self.handle.shared.submit(on_flushed, true, |book| {
            book.ledger.append(&entries)?;
            let first = entries.first().map_or(0, |(index, _)| *index);
            let entries = entries.into_iter().map(|(_, entry)| entry).collect();
            Ok(Change::Append { first, entries })
        })
    }

    /// Saves the vote. The node may act upon the vote only once `on_flushed` is called.
    ///
    /// # Errors
    /// [`Error::Failed`].
    pub fn save_vote(&self, vote: Bytes, on_flushed: OnFlushed) -> Result<()> {
        self.handle.shared.submit(on_flushed, false, |book| {
            book.ledger.vote = Some(vote.clone());
            Ok(Change::Vote(vote))
        })
    }

    /// Removes the entry `from` and all after it: for readers on return, and on the disk when
    /// `on_flushed` is called. Lowers [`FlushedIndex`] at once. Purged entries stay purged.
    ///
    /// # Errors
    /// [`Error::Failed`].
    pub fn truncate_from(&self, from: u64, on_flushed: OnFlushed) -> Result<()> {
        self.handle.shared.submit(on_flushed, false, |book| {
            let cut = book.ledger.truncate(from);
            Ok(Change::Truncate {
                from: cut.start,
                to: cut.end,
            })
        })
    }

    /// Removes all entries through `through`: for readers on return, and on the disk when
    /// `on_flushed` is called. The index may lie beyond the last entry, as after a state was
    /// installed. Nothing changes when the index is purged already.
    ///
    /// The state must be durable through `through` before: call [`crate::StateStore::sync`] and
    /// compare the index that it returns. Otherwise the next start may find neither the entries nor
    /// their effect ([`Error::StateBehindLog`]).
    ///
    /// # Errors
    /// [`Error::Failed`]; [`Error::NotConsecutive`] for `u64::MAX`, which no entry can follow.
    pub fn purge_through(&self, through: u64, log_id: Bytes, on_flushed: OnFlushed) -> Result<()> {
        self.handle.shared.submit(on_flushed, false, |book| {
            Ok(match book.ledger.purge(through, log_id.clone())? {
                Some(first) => Change::Purge {
                    first,
                    through,
                    log_id,
                },
                None => Change::Append {
                    first: through,
                    entries: Vec::new(),
                },
            })
        })
    }

    /// Saves the committed log id. The group-commit thread writes it later, and the next synced
    /// batch syncs it; a crash may restore an earlier one.
    ///
    /// # Errors
    /// [`Error::Failed`].
    pub fn save_committed(&self, committed: Bytes) -> Result<()> {
        let shared = &self.handle.shared;
        shared.failure.check()?;
        shared.book.lock().set_committed(committed);
        shared.wake_writer();
        Ok(())
    }

    /// The committed log id that was saved last.
    pub fn committed(&self) -> Option<Bytes> {
        self.handle.shared.book.lock().ledger.committed.clone()
    }

    /// The last saved vote, which may not be on disk yet.
    pub fn vote(&self) -> Option<Bytes> {
        self.handle.shared.book.lock().ledger.vote.clone()
    }

    /// The last entry that was purged.
    pub fn purged(&self) -> Option<Purged> {
        self.handle.shared.book.lock().ledger.purged.clone()
    }

    /// The first entry's index; `None` when there is no entry.
    pub fn first_index(&self) -> Option<u64> {
        self.extent().map(|(first, _)| first)
    }

    /// The last entry's index; `None` when there is no entry.
    pub fn last_index(&self) -> Option<u64> {
        self.extent().map(|(_, last)| last)
    }

    fn extent(&self) -> Option<(u64, u64)> {
        self.handle.shared.book.lock().ledger.extent()
    }

    /// The entries of `range` that the log holds, consecutive from the first of them, until they
    /// exceed `max_bytes`; at least one if there is any. Recent entries come from memory, others
    /// from the disk, which blocks the thread.
    ///
    /// # Errors
    /// [`Error::Corrupt`] when an entry that should be there is not, [`Error::Failed`], or a disk
    /// I/O error.
    pub fn read(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<(u64, Bytes)>> {
        let Handle {
            shared, database, ..
        } = &*self.handle;
        read::entries(shared, database, &range, max_bytes)
    }

    /// The index through which the log is on this disk.
    pub fn flushed(&self) -> &Arc<FlushedIndex> {
        &self.handle.shared.flushed
    }

    /// A handle that reads the log's statistics and does not keep the log open.
    #[must_use]
    pub fn gauge(&self) -> LogGauge {
        LogGauge(Arc::downgrade(&self.handle))
    }

    /// The statistics since the log was opened.
    pub fn statistics(&self) -> LogStatistics {
        let counters = &self.handle.shared.counters;
        LogStatistics {
            syncs: self.handle.database.syncs(),
            entries: counters.entries.load(Ordering::Relaxed),
            votes: counters.votes.load(Ordering::Relaxed),
            footprint: self.handle.database.footprint(),
        }
    }
}

impl fmt::Debug for LogStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogStore")
            .field("extent", &self.handle.shared.book.lock().ledger.extent())
            .field("flushed", &self.handle.shared.flushed)
            .finish_non_exhaustive()
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.close();
        self.writer.end();
    }
}
