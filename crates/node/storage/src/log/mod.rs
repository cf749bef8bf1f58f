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
pub use store::{LogGauge, LogStatistics, LogStore};

use std::path::Path;

use crate::{DataDirectory, Result, chain::Chain, database::Database};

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

/// Returns an error when the log of a member is missing.
pub(crate) fn must_exist(directory: &Path) -> Result<()> {
    Database::must_exist(&directory.join(DIRECTORY))
}

#[cfg(test)]
mod tests;
