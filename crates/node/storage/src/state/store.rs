//! The handle of the state.

use std::{
    fmt,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use super::{
    APPLIED, Applied, Checkpoint, FinishedState, StagedState, checkpoint::Images, installed,
};
use crate::{
    DataDirectory, Error, Footprint, Result, Rows,
    chain::Chain,
    database::{Database, Durability, Pair, WriteBatch},
    row,
    row::{Row, RowWrite},
};

/// The state tables. Clones share one state.
#[derive(Clone)]
pub struct StateStore {
    inner: Arc<Inner>,
}

struct Inner {
    root: PathBuf,
    current: RwLock<Current>,
    images: Mutex<Images>,
    /// The number of the next staged database.
    next: AtomicU64,
    // Dropped last: the directory stays locked until everything in it is closed.
    directory: DataDirectory,
}

struct Current {
    database: Arc<Database>,
    chain: Chain,
    applied: Option<Applied>,
}

impl StateStore {
    /// Opens the state of a directory, and removes replaced and unfinished databases and
    /// checkpoints that a crash has left behind.
    ///
    /// # Errors
    /// [`Error::DatabaseMissing`], [`Error::Damaged`], [`Error::Corrupt`], [`Error::AnotherNode`],
    /// [`Error::AnotherCluster`], or a disk I/O error.
    pub fn open(directory: &DataDirectory) -> Result<Self> {
        let root = directory.path().join(super::DIRECTORY);
        let number = installed::read(&root)?;
        let path = installed::path(&root, number);
        let database = Database::open(&path, directory.cache(), directory.marker())?;
        let applied = Applied::read(&database)?;
        let chain = Chain::resume(&database, applied.as_ref().map(|applied| applied.index))?;
        installed::remove_others(&root, number)?;
        let images = Images::open(directory)?;
        let current = Current {
            database: Arc::new(database),
            chain,
            applied,
        };
        let inner = Inner {
            root,
            current: RwLock::new(current),
            images: Mutex::new(images),
            next: AtomicU64::new(number.saturating_add(1)),
            directory: directory.clone(),
        };
        Ok(Self {
            inner: Arc::new(inner),
        })
    }

    /// Writes rows and the index that they bring the state to, atomically even in a crash. Of
    /// several changes of one row the last one counts.
    ///
    /// The write survives a crash of the process, and after [`Self::sync`] also one of the machine.
    ///
    /// # Errors
    /// [`Error::WouldGoBack`] (nothing is written), [`Error::Failed`], or a disk I/O error, which
    /// fails storage.
    pub fn write(&self, rows: Vec<RowWrite>, applied: Applied) -> Result<()> {
        self.check()?;
        let mut current = self.inner.current.write();
        current.must_not_go_back(applied.index)?;
        let mut batch = WriteBatch::default();
        for write in rows {
            let key = row::database_key(write.table, &write.key);
            match write.value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
        batch.put(APPLIED, applied.to_value());
        current.chain.extend(&mut batch, Some(applied.index));
        self.watch(current.database.write(batch, Durability::Written))?;
        current.applied = Some(applied);
        Ok(())
    }

    /// The disk and memory that the state uses.
    pub fn footprint(&self) -> Footprint {
        self.database().footprint()
    }

    /// How far the log is applied to the state; `None` before the first write.
    pub fn applied(&self) -> Option<Applied> {
        self.inner.current.read().applied.clone()
    }

    /// One row's value.
    ///
    /// # Errors
    /// [`Error::Corrupt`], [`Error::Failed`], or a disk I/O error.
    pub fn get(&self, table: u8, key: &[u8]) -> Result<Option<Bytes>> {
        self.check()?;
        let value = self.database().get(&row::database_key(table, key))?;
        Ok(value.map(Bytes::from))
    }

    /// The rows of a table, in the order of their keys. [`Rows`] describes the effect of concurrent
    /// writes.
    pub fn scan(&self, table: u8) -> Rows {
        Rows::new(self.database(), Some(table), &self.inner.directory)
    }

    /// The first `most` rows of a table with keys in `[from, to)`.
    ///
    /// # Errors
    /// [`Error::Corrupt`], [`Error::Failed`], or a disk I/O error.
    pub fn first(&self, table: u8, from: &[u8], to: &[u8], most: usize) -> Result<Vec<Row>> {
        let (from, to) = (row::database_key(table, from), row::database_key(table, to));
        self.read_rows(most, |database| {
            database.range(from, to).take(most).collect()
        })
    }

    /// The last `most` rows of a table with keys in `[from, to)`, in descending order. Ends early
    /// with the row that brings the size of the values to `bytes`.
    ///
    /// # Errors
    /// [`Error::Corrupt`], [`Error::Failed`], or a disk I/O error.
    pub fn last(
        &self,
        table: u8,
        from: &[u8],
        to: &[u8],
        most: usize,
        bytes: usize,
    ) -> Result<Vec<Row>> {
        let (from, to) = (row::database_key(table, from), row::database_key(table, to));
        self.read_rows(most, |database| {
            let (mut pairs, mut had) = (Vec::new(), 0_usize);
            for pair in database.range_backwards(from, to).take(most) {
                let pair = pair?;
                had = had.saturating_add(pair.1.len());
                pairs.push(pair);
                if had >= bytes {
                    break;
                }
            }
            Ok(pairs)
        })
    }

    fn read_rows(
        &self,
        most: usize,
        read: impl FnOnce(&Database) -> Result<Vec<Pair>>,
    ) -> Result<Vec<Row>> {
        self.check()?;
        let database = self.database();
        let mut rows = Vec::with_capacity(most.min(1_024));
        for (key, value) in read(&database)? {
            rows.push(row::parse(&database, &key, value)?);
        }
        Ok(rows)
    }

    /// The rows of all tables, in the order of (table, key).
    pub fn rows(&self) -> Rows {
        Rows::new(self.database(), None, &self.inner.directory)
    }

    /// Puts everything that was written so far into synced tables, and returns the index through
    /// which the state now survives a crash of the machine.
    ///
    /// **The state must be synced through N before the log purges N**: call this, and purge the log
    /// at most through the index that it returns. Waits for the disk.
    ///
    /// # Errors
    /// [`Error::Failed`], or a disk I/O error, which fails storage.
    pub fn sync(&self) -> Result<Option<u64>> {
        self.check()?;
        let (database, applied) = {
            let current = self.inner.current.read();
            (
                current.database.clone(),
                current.applied.as_ref().map(|applied| applied.index),
            )
        };
        self.watch(database.flush())?;
        Ok(applied)
    }

    /// Makes a durable checkpoint of the state as it is at one moment of this call, while writes
    /// continue, and keeps the newest two checkpoints. The checkpoint records its index. The cost
    /// is a flush and hard links, not a copy.
    ///
    /// # Errors
    /// [`Error::NothingApplied`], [`Error::Failed`], or a disk I/O error. Storage does not fail
    /// with it, because the state is unchanged.
    pub fn checkpoint(&self) -> Result<Checkpoint> {
        self.check()?;
        let mut images = self.inner.images.lock();
        images.make(&self.database(), &self.inner.directory)
    }

    /// The newest checkpoint that can be opened. Checkpoints that cannot be opened are skipped with
    /// a warning.
    ///
    /// # Errors
    /// [`Error::Failed`].
    pub fn newest_checkpoint(&self) -> Result<Option<Checkpoint>> {
        self.check()?;
        Ok(self.inner.images.lock().newest(&self.inner.directory))
    }

    /// Removes a checkpoint that was found damaged while its rows were read.
    ///
    /// # Errors
    /// A disk I/O error.
    pub fn discard_checkpoint(&self, checkpoint: &Checkpoint) -> Result<()> {
        self.inner.images.lock().discard(checkpoint.index())
    }

    /// Begins a new, empty state next to the current one. It is removed when it is dropped before
    /// it is installed.
    ///
    /// # Errors
    /// [`Error::Failed`], or a disk I/O error.
    pub fn stage(&self) -> Result<StagedState> {
        self.check()?;
        let number = self.inner.next.fetch_add(1, Ordering::Relaxed);
        StagedState::create(&self.inner.root, number, &self.inner.directory)
    }

    /// Replaces the current state by a finished one: first durably, by the pointer on the disk,
    /// then for all readers. Scans that have begun continue in the old state, whose files are
    /// removed after the last of them.
    ///
    /// # Errors
    /// [`Error::WouldGoBack`], [`Error::Failed`], or a disk I/O error, which fails storage: it is
    /// then unknown which of the two is the current state.
    pub fn install(&self, finished: FinishedState) -> Result<()> {
        self.check()?;
        let mut current = self.inner.current.write();
        current.must_not_go_back(finished.applied().index)?;
        let (number, database, applied) = finished.into_parts();
        // Keep the new database even on failure: the `INSTALLED` file may already point to it.
        database.set_delete_on_drop(false);
        self.watch(installed::write(&self.inner.root, number))?;
        #[cfg(simulation)]
        crate::simulated::record_event(&self.inner.root, crate::simulated::Moment::Install);
        current.database.set_delete_on_drop(true);
        *current = Current {
            database,
            chain: Chain::BEGUN,
            applied: Some(applied),
        };
        Ok(())
    }

    fn database(&self) -> Arc<Database> {
        self.inner.current.read().database.clone()
    }

    fn check(&self) -> Result<()> {
        self.inner.directory.failure().check()
    }

    fn watch<T>(&self, result: Result<T>) -> Result<T> {
        self.inner.directory.failure().watch(result)
    }
}

impl Current {
    fn must_not_go_back(&self, given: u64) -> Result<()> {
        match &self.applied {
            Some(applied) if given < applied.index => Err(Error::WouldGoBack {
                applied: applied.index,
                given,
            }),
            _ => Ok(()),
        }
    }
}

impl fmt::Debug for StateStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StateStore")
            .field("applied", &self.applied().map(|applied| applied.index))
            .finish_non_exhaustive()
    }
}
