//! A test fixture: an audit log in a temporary directory, written by a [`Writer`] without Raft.

use std::cell::Cell;

use chancery_authority::{Actor, Answer, Command, Evidence, Meta, Rejection, RequestId};
use chancery_credential::{ClusterId, NodeNumber, Revision};
use chancery_storage::{Applied, DataDirectory, RowWrite, StateStore};
use tempfile::TempDir;

use crate::{
    history::{HistoryBounds, HistoryEntry, TABLE, Writer},
    options::DirectoryIdentity,
};

pub(crate) struct TestHistory {
    pub(crate) store: StateStore,
    pub(crate) writer: Writer,
    applied: Cell<u64>,
    _directory: DataDirectory,
    _home: TempDir,
}

impl TestHistory {
    pub(crate) fn within(bounds: HistoryBounds) -> Self {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("data");
        let identity = DirectoryIdentity {
            cluster_id: ClusterId {
                generation: 1,
                random: 7,
            },
            node: NodeNumber(1),
            incarnation: 1,
        };
        identity.create_directory(&path).unwrap();
        let directory = DataDirectory::open(&path, &identity.marker()).unwrap();
        let (_, store) = directory.open_stores().unwrap();
        Self {
            writer: Writer::new(store.clone(), bounds).unwrap(),
            store,
            applied: Cell::new(0),
            _directory: directory,
            _home: home,
        }
    }

    /// Restarts the writer with other bounds.
    pub(crate) fn set_bounds(&mut self, bounds: HistoryBounds) {
        self.writer = Writer::new(self.store.clone(), bounds).unwrap();
    }

    /// The revision of the last entry.
    pub(crate) fn applied(&self) -> Revision {
        Revision(self.applied.get())
    }

    /// Allocates and returns the revision of the next entry.
    pub(crate) fn next(&self) -> Revision {
        self.applied.set(self.applied.get() + 1);
        self.applied()
    }

    /// The next entry: a command through node `via` that adds an owner with a description of
    /// `bytes` bytes.
    pub(crate) fn entry(&self, actor: Actor, via: u64, bytes: usize) -> HistoryEntry {
        HistoryEntry {
            revision: self.next(),
            log_time_ms: 1_000,
            ahead_ms: 0,
            command: Command::AddOwner {
                name: "o".parse().unwrap(),
                description: "x".repeat(bytes),
                is_tenant: false,
            },
            named: Vec::new(),
            meta: Meta {
                actor,
                evidence: Evidence::Nothing,
                via: NodeNumber(via),
                authorised_at: Revision(0),
                reason: String::new(),
                request: RequestId {
                    time_ms: 0,
                    random: [0; 16],
                },
                digest: [0; 32],
                is_from_files: false,
            },
            verdict: Ok(Answer::Nothing),
            decided_at: self.applied(),
        }
    }

    /// Builds the next audit log entry: an operator's command via node `via`, padded by `bytes`.
    pub(crate) fn by_root(&self, via: u64, bytes: usize) -> HistoryEntry {
        let root = Actor::Operator("r".parse().unwrap());
        self.entry(root, via, bytes)
    }

    pub(crate) fn refused(entry: HistoryEntry, why: Rejection) -> HistoryEntry {
        HistoryEntry {
            verdict: Err(why),
            ..entry
        }
    }

    /// Writes a batch. Returns the size of its rows, keys and values together.
    pub(crate) fn apply(&self, entries: &[HistoryEntry]) -> usize {
        let rows = self.writer.rows(entries, 1_000).unwrap();
        let bytes = rows.iter().map(size_of).sum();
        self.write(rows);
        bytes
    }

    /// Writes rows.
    pub(crate) fn write(&self, rows: Vec<RowWrite>) {
        let applied = Applied {
            index: self.applied.get(),
            meta: bytes::Bytes::new(),
        };
        self.store.write(rows, applied).unwrap();
    }

    /// Bytes of the entries that are on the disk.
    pub(crate) fn bytes(&self) -> u64 {
        let rows = self.store.scan(TABLE).map(Result::unwrap);
        // The row with the amount of a partition has a shorter key.
        let entries = rows.filter(|row| row.key.len() > 9);
        entries.map(|row| row.value.len() as u64).sum()
    }
}

fn size_of(row: &RowWrite) -> usize {
    row.key.len() + row.value.as_ref().map_or(0, bytes::Bytes::len)
}
