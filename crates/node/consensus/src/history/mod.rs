//! The audit log: every command that was applied, with its actor, the node that it came through,
//! its reason and its outcome. It is written in the batch that holds the command's effects, and is
//! part of snapshots. It is not part of the state: no decision depends on it, and no digest
//! includes it.
//!
//! ```text
//! history/<class><via>            the size of a part: a class of entries through one node
//! history/<class><via><revision>  an entry
//! ```
//!
//! It is bounded by size and age, class by class. A flood of one kind of caller does not displace
//! the entries of others, and refusals displace only refusals. Commands that come through one node
//! displace that node's own entries first. Issuance log heads are a separate class.

mod forward;
mod named;
mod part;
mod read;
mod readers;
#[cfg(test)]
mod tests;
mod write;

use std::time::Duration;

use bytes::Bytes;
use chancery_authority::{Answer, Command, Meta, Rejection};
use chancery_credential::Revision;

pub use forward::ForwardPage;
pub(crate) use forward::page_from;
pub(crate) use named::named;
pub(crate) use read::page;
pub use read::{HistoryPage, HistoryQuery};
pub(crate) use readers::{Readers, stopping};
pub(crate) use write::{Writer, is_recorded};

/// The audit log's table in the state's database. It has the highest number that a table can have,
/// so that a table of a newer build cannot lie beyond it and be missed.
pub(crate) const TABLE: u8 = u8::MAX;

/// A command that was applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryEntry {
    /// The revision of the command in the log.
    pub revision: Revision,
    /// The log time after the command was applied, in Unix milliseconds. It never decreases from
    /// one entry to the next.
    pub log_time_ms: u64,
    /// How far log time was ahead of the cluster wall clock at that point, in milliseconds.
    pub ahead_ms: i64,
    /// The command that was requested.
    pub command: Command,
    /// Searchable names for the node, finding or pending command that the command refers to by
    /// number, such as `node:<name>`. Also `RESUME <subject>` for each suspension that the command
    /// lifts for an agent.
    pub named: Vec<String>,
    /// Its actor, the node that it came through, its reason and its request id.
    pub meta: Meta,
    /// The command's answer, or the reason why it was rejected.
    pub verdict: Result<Answer, Rejection>,
    /// The revision at which the request was decided. It is before `revision` when the request was
    /// sent again.
    pub decided_at: Revision,
}

impl HistoryEntry {
    /// The entry's time on the cluster wall clock, which follows the clocks of most voters, in
    /// milliseconds since the Unix epoch.
    #[must_use]
    pub const fn time_ms(&self) -> u64 {
        self.log_time_ms
            .saturating_add_signed(self.ahead_ms.saturating_neg())
    }
}

/// How much of the audit log is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryBounds {
    /// The greatest size of each class, in bytes. Above it, entries of the node through which the
    /// most bytes came are removed first, beginning with the oldest.
    pub bytes: u64,
    /// The greatest age of an entry, by log time.
    pub age: Duration,
}

impl HistoryBounds {
    /// Keeps every entry. A node prunes the audit log once it runs.
    pub(crate) const NONE: Self = Self {
        bytes: u64::MAX,
        age: Duration::MAX,
    };
}

impl Default for HistoryBounds {
    /// 256 MiB for each of the seven classes, and 90 days.
    fn default() -> Self {
        Self {
            bytes: 256 << 20,
            age: Duration::from_secs(90 * 86_400),
        }
    }
}

/// The number and total size of the entries in a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PartitionSize {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

impl PartitionSize {
    fn add(&mut self, value: &Bytes) {
        self.entries = self.entries.saturating_add(1);
        self.bytes = self.bytes.saturating_add(value.len() as u64);
    }

    fn remove(&mut self, bytes: u64) {
        self.entries = self.entries.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}
