//! The Raft log, the vote and the state tables of one node, in RocksDB. Acknowledged writes survive
//! a crash. When a crash or the disk destroys them nevertheless, the loss is detected.
//!
//! This crate does not interpret its data: entries, votes, log ids and rows are bytes to it.
//!
//! ```text
//! DataDirectory ── marker, lock
//!   ├── LogStore ──── log/          entries, vote: one thread, one sync for all queued writes
//!   └── StateStore ── state/        rows, and the log index that they reflect
//!           └─ Checkpoint ── checkpoints/   images, for joining nodes
//! ```
//!
//! - `directory`, `marker`, `starts`: the identity of a data directory, its lock, and the number of
//!   its starts
//! - `log`: entries, vote, purged and committed log ids; group commit; [`FlushedIndex`]
//! - `state`, `row`: tables, checkpoints, the staged state of a joining node
//! - `failure`: after the first failed write nothing is written again
//! - `database`, `options`: RocksDB, its options, and what its recovery guarantees
//! - `chain`: finds writes that are missing in the middle of a database
//! - `framing`: finds the damage on which RocksDB would never return
//! - `reached`: a file beside the directory that records how far the node has applied the log
//! - `migration`: the mark, the record and the copy of a directory whose data is being migrated
//! - `read_only`: the log and the state of a stopped node, read without any write
//! - `durable`, `sealed`: small files that are replaced atomically and have a checksum
//! - `simulated` (under `--cfg simulation` only): replaces `database` and `durable` by disks in
//!   memory that lose unsynced writes

#![forbid(unsafe_code)]

mod chain;
#[cfg(not(simulation))]
mod database;
mod directory;
#[cfg(not(simulation))]
mod durable;
mod error;
mod failure;
mod footprint;
#[cfg(not(simulation))]
mod framing;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
#[allow(clippy::indexing_slicing)]
pub mod fuzz_targets;
mod log;
mod marker;
mod migration;
#[cfg(not(simulation))]
mod options;
mod reached;
mod read_only;
mod row;
mod sealed;
#[cfg(simulation)]
#[allow(missing_docs, clippy::indexing_slicing)]
pub mod simulated;
mod starts;
mod state;

#[cfg(simulation)]
use simulated::{database, durable};

pub use directory::DataDirectory;
pub use error::{ClusterName, Error, Result};
pub use failure::Failure;
pub use footprint::Footprint;
pub use log::{
    Completion, FlushedIndex, LogGauge, LogStatistics, LogStore, OnFlushed, Purged, completion,
};
pub use marker::Marker;
pub use reached::Reached;
pub use read_only::ReadOnlyStores;
pub use row::{Row, RowWrite, Rows, Tally, TallyBuilder};
pub use state::{Applied, Checkpoint, FinishedState, StagedState, StateStore};
