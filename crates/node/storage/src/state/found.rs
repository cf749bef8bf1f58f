//! Inspects the state database at startup, without changing it. If writes are missing, it is then
//! rolled back to its SST files, so that the Raft log can be replayed.

use std::path::PathBuf;

use super::{Applied, installed};
use crate::{
    DataDirectory, Result,
    chain::{self, Links},
    database::Database,
    log::Extent,
};

/// The result of inspecting the state database at startup: its applied index, and whether it must
/// be rolled back because of a gap.
pub(crate) struct FoundState {
    path: PathBuf,
    /// The state database, open for reading. If `has_gap` is true, a write was lost although later
    /// writes survived. This handle then shows only data from before the lost write.
    database: Database,
    applied: Option<Applied>,
    has_gap: bool,
}

impl FoundState {
    /// Reads the state of a directory. Returns an error for one with a gap, unless its tables alone
    /// are whole and the log has every entry after them.
    pub(crate) fn read(directory: &DataDirectory, log: Extent) -> Result<Self> {
        let root = directory.path().join(super::DIRECTORY);
        let path = installed::path(&root, installed::read(&root)?);
        let (cache, marker) = (directory.cache(), directory.marker());
        let found = Database::open_read_only(&path, cache, marker, None)?;
        let has_gap = matches!(Links::of(&found)?, Links::Gap);
        let database = if has_gap {
            let tables = Database::open_tables(&path, cache)?;
            let applied = Applied::read(&tables)?.map(|applied| applied.index);
            if !matches!(Links::of(&tables)?, Links::Whole(..)) || !continues(log, applied) {
                return Err(chain::gap(&found));
            }
            tables
        } else {
            found
        };
        Ok(Self {
            path,
            applied: Applied::read(&database)?,
            database,
            has_gap,
        })
    }

    /// The index through which the log is applied to it.
    pub(crate) fn applied_index(&self) -> Option<u64> {
        self.applied.as_ref().map(|applied| applied.index)
    }

    pub(crate) fn into_parts(self) -> (Database, Option<Applied>) {
        (self.database, self.applied)
    }

    /// If the state has a gap, removes its write-ahead logs, which hold what came after the gap.
    pub(crate) fn close_gap(self) -> Result<()> {
        if !self.has_gap {
            return Ok(());
        }
        tracing::warn!(
            path = %self.path.display(),
            after = self.applied_index(),
            "the state database lost writes because of a power loss or a damaged disk: replaying \
             them from the Raft log"
        );
        drop(self.database);
        Database::remove_write_ahead_logs(&self.path)
    }
}

/// Whether the log has kept every entry after `applied`.
fn continues(log: Extent, applied: Option<u64>) -> bool {
    let after = |index: u64| index.saturating_add(1);
    log.first.or(log.purged.map(after)).unwrap_or(0) <= applied.map_or(0, after)
}
