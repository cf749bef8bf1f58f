//! The Raft log and the vote: one database, one thread that writes it, one sync for all queued
//! changes.
//!
//! ```text
//!  append  save_vote  truncate  purge        read
//!     │        │          │       │           │
//!     ▼        ▼          ▼       ▼           ▼
//!  ┌ ledger: extent, tail of the log, vote ────────┐
//!  └ queue: changes in order ──────────────────────┘
//!                 │ all queued changes            ▲ evict flushed entries
//!                 ▼                               │
//!  group commit: one batch, one sync ──► mark ──► FlushedIndex ──► callbacks, in order
//! ```
//!
//! Votes and entries share the queue, the batch and the WAL, so a vote can never be durable before
//! an entry, a truncation or a purge that was asked for earlier. Each batch is atomic: no
//! truncation or purge is half done.
//!
//! A purge leaves a range tombstone, which makes scans across it slow. No read scans across it: the
//! extent of the log is in memory, and every read has both bounds. Compaction removes the purged
//! entries.

mod commit;
mod completion;
mod flushed;
pub(crate) mod form;
mod ledger;
mod mark;
mod queue;
mod read;
mod store;
mod sync_times;
#[cfg_attr(simulation, path = "../simulated/writer.rs")]
mod writer;

pub use completion::{Completion, OnFlushed, completion};
pub use flushed::FlushedIndex;
pub use ledger::Purged;
pub(crate) use read::entries_on_disk;
pub use store::{LogGauge, LogStatistics, LogStore};

use std::path::Path;

use crate::{
    DataDirectory, Error, Result,
    chain::{self, Chain},
    database::Database,
};

/// The directory of the log's database in the data directory.
pub(crate) const DIRECTORY: &str = "log";
/// The file in the data directory with the number of the last synced batch.
pub(crate) const SYNCED: &str = "log.synced";

/// Makes the empty log of a new member.
pub(crate) fn create(directory: &DataDirectory) -> Result<()> {
    let path = directory.path().join(DIRECTORY);
    let database = Database::create(&path, directory.cache(), directory.marker())?;
    Chain::create(&database)?;
    mark::SyncedMark::open(&directory.path().join(SYNCED))?.record(0)
}

/// Opens the log's database read-only, and fails if any batch that was synced to disk is missing.
/// The check needs read-only mode, because opening the database for writing discards everything
/// after a damaged record.
pub(crate) fn open_read_only(directory: &DataDirectory) -> Result<Database> {
    let path = directory.path().join(DIRECTORY);
    let synced = mark::SyncedMark::read(&directory.path().join(SYNCED))?;
    let database = Database::open_read_only(&path, directory.cache(), directory.marker(), None)?;
    chain::must_have_no_gap(&database)?;
    let found = database.get_number(form::NUMBER)?.unwrap_or(0);
    if found < synced {
        return Err(Error::SyncedWritesLost {
            path,
            synced,
            found,
        });
    }
    Ok(database)
}

/// The indexes of the first and last entries that a log holds, and of the last one that it purged.
#[derive(Clone, Copy)]
pub(crate) struct Extent {
    pub(crate) first: Option<u64>,
    pub(crate) last: Option<u64>,
    pub(crate) purged: Option<u64>,
}

impl Extent {
    pub(crate) fn of(log: &LogStore) -> Self {
        Self {
            first: log.first_index(),
            last: log.last_index(),
            purged: log.purged().map(|purged| purged.index),
        }
    }

    pub(crate) fn read(database: &Database) -> Result<Self> {
        let purged = form::read_metadata(database)?.purged;
        let (first, next) = form::read_extent(database, purged.as_ref())?;
        let purged_index = purged.as_ref().map(|purged| purged.index);
        let (first, last) = ledger::Ledger::new(first, next, purged).extent().unzip();
        Ok(Self {
            first,
            last,
            purged: purged_index,
        })
    }
}

/// Returns an error when the log of a member is missing.
pub(crate) fn must_exist(directory: &Path) -> Result<()> {
    Database::must_exist(&directory.join(DIRECTORY))
}

#[cfg(test)]
mod tests;
