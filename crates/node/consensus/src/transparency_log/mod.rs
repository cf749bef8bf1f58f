//! The cluster's transparency log: a Merkle tree over the heads of all nodes' issuance logs, in
//! Raft log order. Like the audit log, it is written in the batch that holds a command's effects
//! and is part of snapshots, and no decision depends on it. Unlike the audit log, it is never
//! pruned. This module stores the tree; the server computes checkpoints and proofs from it.
//!
//! The keys of its table:
//!
//! ```text
//! 0<index>         a head: a leaf, as JSON
//! 1<level><index>  the root of a whole subtree above the leaves
//! 2<node><index>   which heads a node noted
//! ```

mod read;
#[cfg(test)]
mod tests;

use std::io;

use bytes::Bytes;
use chancery_authority::{Command, RecordsHead};
use chancery_storage::{RowWrite, StateStore};
use chancery_transparency::{Frontier, Head, leaf_hash};
use parking_lot::Mutex;

pub use read::TransparencyLog;

use crate::history::HistoryEntry;

/// The table in the state's database. Only the audit log's has a higher number.
pub(crate) const TABLE: u8 = u8::MAX - 1;

/// The storage key of the leaf at `index`, which holds an issuance log head.
fn head_key(index: u64) -> Vec<u8> {
    [&[0], &index.to_be_bytes()[..]].concat()
}

/// The key of a subtree's root.
fn root_key(level: u32, index: u64) -> Vec<u8> {
    let [.., level] = level.to_be_bytes();
    [&[1, level], &index.to_be_bytes()[..]].concat()
}

/// The key by which the heads of a node are found.
fn node_key(node: u64, index: u64) -> Vec<u8> {
    [&[2], &node.to_be_bytes()[..], &index.to_be_bytes()].concat()
}

/// Adds heads to the tree.
pub(crate) struct Writer {
    store: StateStore,
    frontier: Mutex<Frontier>,
}

impl Writer {
    /// # Errors
    /// A disk I/O error, or the stored tree is incomplete.
    pub(crate) fn new(store: StateStore) -> io::Result<Self> {
        let frontier = Mutex::new(TransparencyLog::over(store.clone()).frontier()?);
        Ok(Self { store, frontier })
    }

    /// Reloads the Merkle tree's frontier after a snapshot was installed.
    pub(crate) fn reload(&self) -> io::Result<()> {
        *self.frontier.lock() = TransparencyLog::over(self.store.clone()).frontier()?;
        Ok(())
    }

    /// About how many rows the tree has.
    pub(crate) fn row_count(&self) -> u64 {
        self.frontier.lock().size().saturating_mul(3)
    }

    /// Adds a leaf for each newly accepted issuance log head, and returns the rows to store.
    pub(crate) fn rows(&self, entries: &[HistoryEntry]) -> Vec<RowWrite> {
        let mut rows = Vec::new();
        let mut put = |key: Vec<u8>, value: Bytes| {
            rows.push(RowWrite {
                table: TABLE,
                key: key.into(),
                value: Some(value),
            });
        };
        for entry in entries {
            let Command::NoteRecords(head) = &entry.command else {
                continue;
            };
            // Rejected commands and duplicates of an earlier request add no leaf.
            if entry.verdict.is_err() || entry.decided_at != entry.revision {
                continue;
            }
            let leaf = head_of(entry, head).leaf();
            let mut frontier = self.frontier.lock();
            let index = frontier.size();
            frontier.push(leaf_hash(leaf.as_bytes()), |level, index, root| {
                if level > 0 {
                    put(root_key(level, index), Bytes::copy_from_slice(&root));
                }
            });
            put(head_key(index), leaf.into());
            put(node_key(head.node.0, index), Bytes::new());
        }
        rows
    }
}

/// Converts an issuance log head to a leaf of the tree. The result is the same on every node.
fn head_of(entry: &HistoryEntry, head: &RecordsHead) -> Head {
    Head {
        node: head.node.0,
        noted_at: entry.time_ms() / 1_000,
        revision: entry.revision.0,
        segment: head.segment,
        length: head.length,
        chain: head.hash,
        records: head.records,
        tree: head.tree,
    }
}
