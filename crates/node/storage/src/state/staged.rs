//! A state that is received from another node and stored next to the current one.

use std::{fmt, path::Path, sync::Arc};

use super::{APPLIED, Applied, installed};
use crate::{
    DataDirectory, Error, Result, Row, Rows, Tally,
    chain::Chain,
    database::{Database, Durability, WriteBatch},
    durable, row,
    row::TallyBuilder,
};

/// The bytes of rows that are written at once.
const BATCH_BYTES: usize = 1 << 20;

/// A state that is being received. Its files are removed when it is dropped.
pub struct StagedState {
    number: u64,
    database: Database,
    count: TallyBuilder,
    // Dropped last: the directory stays locked until everything in it is closed.
    directory: DataDirectory,
}

/// A complete, durable state that is not installed yet. Its files are removed when it is dropped.
pub struct FinishedState {
    number: u64,
    database: Arc<Database>,
    applied: Applied,
    // Dropped last: the directory stays locked until everything in it is closed.
    directory: DataDirectory,
}

impl StagedState {
    pub(super) fn create(root: &Path, number: u64, directory: &DataDirectory) -> Result<Self> {
        let path = installed::path(root, number);
        let database = Database::create(&path, directory.cache(), directory.marker())?;
        database.set_delete_on_drop(true);
        Ok(Self {
            number,
            database,
            count: TallyBuilder::default(),
            directory: directory.clone(),
        })
    }

    /// Adds rows, in the sender's order. Blocks on the disk now and then, so that the rows in
    /// memory stay bounded.
    ///
    /// # Errors
    /// [`Error::Failed`], or a disk I/O error. The current state is not affected.
    pub fn push(&mut self, rows: Vec<Row>) -> Result<()> {
        self.directory.failure().check()?;
        let mut batch = WriteBatch::default();
        for row in rows {
            self.count.add(&row);
            batch.put(row::database_key(row.table, &row.key), &row.value);
            if batch.size_in_bytes() >= BATCH_BYTES {
                self.database
                    .write(std::mem::take(&mut batch), Durability::Memory)?;
            }
        }
        self.database.write(batch, Durability::Memory)
    }

    /// The tally of the rows that were added so far.
    pub fn tally(&self) -> Tally {
        self.count.tally()
    }

    /// Makes the rows that were added durable, if they are all that were sent.
    ///
    /// # Errors
    /// [`Error::Incomplete`], [`Error::Failed`], or a disk I/O error. The staged state is removed
    /// then.
    pub fn finish(self, applied: Applied, sent: &Tally) -> Result<FinishedState> {
        self.directory.failure().check()?;
        let received = self.tally();
        if received != *sent {
            return Err(Error::Incomplete {
                expected: sent.rows,
                found: received.rows,
            });
        }
        let mut batch = WriteBatch::default();
        Chain::begin(&mut batch, Some(applied.index));
        batch.put(APPLIED, applied.to_value());
        self.database.write(batch, Durability::Memory)?;
        self.database.flush()?;
        durable::sync_content(self.database.path())?;
        // Sync the parent, so that the entry for the database's directory is durable.
        durable::sync_directory(
            self.database
                .path()
                .parent()
                .unwrap_or(self.directory.path()),
        )?;
        Ok(self.finished(applied))
    }

    fn finished(self, applied: Applied) -> FinishedState {
        let Self {
            number,
            database,
            directory,
            ..
        } = self;
        FinishedState {
            number,
            database: Arc::new(database),
            applied,
            directory,
        }
    }
}

impl FinishedState {
    /// How far the log is applied to this state.
    pub fn applied(&self) -> &Applied {
        &self.applied
    }

    /// Its rows, in the order of (table, key), for a check before the state is installed.
    pub fn rows(&self) -> Rows {
        Rows::new(self.database.clone(), None, &self.directory)
    }

    pub(super) fn into_parts(self) -> (u64, Arc<Database>, Applied) {
        (self.number, self.database, self.applied)
    }
}

impl fmt::Debug for StagedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StagedState")
            .field("number", &self.number)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for FinishedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FinishedState")
            .field("number", &self.number)
            .field("applied", &self.applied.index)
            .finish_non_exhaustive()
    }
}
