//! Inspects the state database at startup, without changing it. If writes are missing, it is then
//! rolled back to its SST files, so that the Raft log can be replayed.

use std::path::PathBuf;

use super::{Applied, installed};
use crate::{
    DataDirectory, LogStore, Result,
    chain::{self, Links},
    database::Database,
};

/// The result of inspecting the state database at startup: its applied index, and whether it must
/// be rolled back because of a gap.
pub(crate) struct FoundState {
    path: PathBuf,
    /// The index through which the log is applied to it.
    pub(crate) applied: Option<u64>,
    has_gap: bool,
}

impl FoundState {
    /// Reads the state of a directory. Returns an error for one with a gap, unless its tables alone
    /// are whole and the log has every entry after them.
    pub(crate) fn read(directory: &DataDirectory, log: &LogStore) -> Result<Self> {
        let root = directory.path().join(super::DIRECTORY);
        let path = installed::path(&root, installed::read(&root)?);
        let (cache, marker) = (directory.cache(), directory.marker());
        let found = Database::open_read_only(&path, cache, marker, None)?;
        let has_gap = matches!(Links::of(&found)?, Links::Gap);
        let applied = if has_gap {
            let tables = Database::open_tables(&path, cache)?;
            let applied = index(&tables)?;
            if !matches!(Links::of(&tables)?, Links::Whole(..)) || !continues(log, applied) {
                return Err(chain::gap(&found));
            }
            applied
        } else {
            index(&found)?
        };
        Ok(Self {
            path,
            applied,
            has_gap,
        })
    }

    /// If the state has a gap, removes its write-ahead logs, which hold what came after the gap.
    pub(crate) fn close_gap(self) -> Result<()> {
        if !self.has_gap {
            return Ok(());
        }
        tracing::warn!(
            path = %self.path.display(),
            after = self.applied,
            "the state database lost writes because of a power loss or a damaged disk: replaying \
             them from the Raft log"
        );
        Database::remove_write_ahead_logs(&self.path)
    }
}

fn index(database: &Database) -> Result<Option<u64>> {
    Ok(Applied::read(database)?.map(|applied| applied.index))
}

/// Whether the log has kept every entry after `applied`.
fn continues(log: &LogStore, applied: Option<u64>) -> bool {
    let after = |index: u64| index.saturating_add(1);
    let after_purged = log.purged().map(|purged| after(purged.index));
    log.first_index().or(after_purged).unwrap_or(0) <= applied.map_or(0, after)
}
