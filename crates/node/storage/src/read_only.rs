//! Reads a stopped node's log and state without writing anything, not even RocksDB's own files.

use std::{ops::Range, path::Path, sync::Arc};

use bytes::Bytes;

use crate::{
    Applied, DataDirectory, Marker, Result, Rows,
    database::Database,
    log::{self, Extent},
};

/// A read-only view of the log and the state in a data directory. The directory stays locked until
/// this is dropped.
pub struct ReadOnlyStores {
    log: Database,
    extent: Extent,
    state: Arc<Database>,
    applied: Option<Applied>,
    // Dropped last: the directory stays locked until everything in it is closed.
    directory: DataDirectory,
}

impl ReadOnlyStores {
    /// Opens the log and the state, with the same integrity checks as when a node starts.
    ///
    /// # Errors
    /// Those of [`DataDirectory::open`] and [`DataDirectory::open_stores`].
    pub fn open(path: &Path, marker: &Marker) -> Result<Self> {
        let directory = DataDirectory::open_read_only(path, marker)?;
        let log = log::open_read_only(&directory)?;
        let extent = Extent::read(&log)?;
        let (state, applied) = directory.find_state(extent)?.into_parts();
        Ok(Self {
            log,
            extent,
            state: Arc::new(state),
            applied,
            directory,
        })
    }

    /// How far the log is applied to the state.
    pub fn applied(&self) -> Option<Applied> {
        self.applied.clone()
    }

    /// The rows of all tables, in the order of (table, key).
    pub fn rows(&self) -> Rows {
        Rows::new(self.state.clone(), None, &self.directory)
    }

    /// The rows of one table, in the order of their keys.
    pub fn scan(&self, table: u8) -> Rows {
        Rows::new(self.state.clone(), Some(table), &self.directory)
    }

    /// The data directory, which stays locked as long as a clone of it exists.
    pub const fn directory(&self) -> &DataDirectory {
        &self.directory
    }

    /// The index of the last entry that the log holds.
    pub const fn last_index(&self) -> Option<u64> {
        self.extent.last
    }

    /// Returns entries from the start of `range`, up to a total of `max_bytes`. The first entry is
    /// returned even if it is larger.
    ///
    /// # Errors
    /// [`crate::Error::Corrupt`] if an entry is missing, or a disk I/O error.
    pub fn entries(&self, range: Range<u64>, max_bytes: usize) -> Result<Vec<(u64, Bytes)>> {
        log::entries_on_disk(&self.log, range, max_bytes)
    }
}
