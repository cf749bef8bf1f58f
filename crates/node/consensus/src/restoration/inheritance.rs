//! Accumulates the rows of the previous cluster during a restore.

use std::io;

use chancery_authority::{State, Table};
use chancery_credential::{ClusterId, NodeNumber};
use chancery_storage::Row;

use super::invalid;
use crate::{codec::decode_row, history, migration::Replay, transparency_log};

/// The state and audit log entries that a restored cluster inherits.
#[derive(Default)]
pub struct Inheritance {
    pub(super) replay: Replay,
}

impl Inheritance {
    /// Loads state rows, and returns the rows that belong to the audit log.
    ///
    /// # Errors
    /// A row that this build cannot read.
    pub fn add(&mut self, rows: Vec<Row>) -> io::Result<Vec<Row>> {
        let mut history = Vec::new();
        for row in rows {
            if row.table == history::TABLE {
                history.push(row);
            } else if [transparency_log::TABLE, crate::Export::SPENDING_TABLE].contains(&row.table)
            {
                // A restored cluster starts a new transparency log, because the backup may lack
                // some of the old one's entries. Spending totals are not a part of the state.
            } else if Table::ALL.iter().any(|table| *table as u8 == row.table) {
                self.replay.state.load_row(decode_row(row.value)?);
            } else {
                return Err(invalid(format!(
                    "the data has rows of table {}, which this build does not know: use the build \
                     that the cluster ran",
                    row.table
                )));
            }
        }
        Ok(history)
    }

    /// Migrates the state if it is from an older release, moves it to the new cluster ID, and
    /// checks that it is consistent.
    ///
    /// # Errors
    /// The rows are not the state of a cluster, or not all of it.
    pub fn succeed(
        &mut self,
        cluster_id: ClusterId,
        survivor: Option<NodeNumber>,
    ) -> io::Result<()> {
        self.replay.migrate_rows();
        let succeeded = self.replay.state.succeed(cluster_id, survivor);
        succeeded.map_err(|rejection| invalid(rejection.to_string()))?;
        self.replay
            .state
            .validate()
            .map_err(|broken| invalid(broken.to_string()))
    }

    /// The state as far as it was read.
    #[must_use]
    pub const fn state(&self) -> &State {
        &self.replay.state
    }
}
