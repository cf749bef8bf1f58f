//! A RocksDB database in its own directory.

use std::{
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

pub(crate) use rocksdb::{Cache, WriteBatch};
use rocksdb::{DB, IteratorMode, Options, WriteOptions, checkpoint, statistics::Ticker};

pub(crate) use crate::options::block_cache;
use crate::{Error, Footprint, Marker, Result, durable, framing, options};

/// The first byte of a key: `OWN` for the database's own records, `KEPT` for the data of its
/// callers.
pub(crate) const OWN: u8 = 0;
pub(crate) const KEPT: u8 = 1;
/// The first byte after all keys of callers' data.
pub(crate) const BEYOND: u8 = 2;

/// The key of the node's identity. A database of another node is refused, even in the right
/// directory.
const IDENTITY: &[u8] = &[OWN, b'i'];

/// What a write waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Durability {
    /// The write is synced to disk.
    Synced,
    /// The write reaches the kernel, so it survives a crash of the process but not of the machine.
    Written,
    /// The write skips the write-ahead log, and is durable only after [`Database::flush`].
    Memory,
}

/// An open database.
pub(crate) struct Database {
    // Dropped in this order: the database is closed before its files are removed.
    raw: DB,
    options: Options,
    files: DatabaseFiles,
    /// Values that must live as long as the database is open.
    _holds: Option<Box<dyn std::any::Any + Send + Sync>>,
}

/// The database's directory, which is removed on drop if the database was marked for deletion.
struct DatabaseFiles {
    path: PathBuf,
    delete_on_drop: AtomicBool,
}

impl Drop for DatabaseFiles {
    fn drop(&mut self) {
        if !self.delete_on_drop.load(Ordering::Acquire) {
            return;
        }
        if let Err(error) = durable::remove(&self.path) {
            // The next start removes it.
            tracing::warn!(
                %error,
                "cannot delete a database that is no longer used; the next start will delete it"
            );
        }
    }
}

impl Database {
    /// Makes an empty database that belongs to the marker's node.
    pub(crate) fn create(path: &Path, cache: &Cache, marker: &Marker) -> Result<Self> {
        durable::make_directory(path)?;
        let mut options = options::database(cache);
        options.create_if_missing(true);
        options.set_error_if_exists(true);
        let raw = DB::open(&options, path).map_err(Error::rocksdb(path, "create the database"))?;
        let database = Self::new(raw, options, path);
        let mut batch = WriteBatch::default();
        batch.put(IDENTITY, identity(marker));
        database.write(batch, Durability::Synced)?;
        Ok(database)
    }

    /// Opens a database for writing, and checks that it belongs to the node in `marker`.
    pub(crate) fn open(path: &Path, cache: &Cache, marker: &Marker) -> Result<Self> {
        Self::must_exist(path)?;
        framing::must_be_readable(path)?;
        let options = options::database(cache);
        let raw = DB::open(&options, path).map_err(Error::rocksdb(path, "open the database"))?;
        let database = Self::new(raw, options, path);
        database.must_belong_to(marker)?;
        Ok(database)
    }

    /// Opens a database for reading only, without changing its files. `holds` is dropped after it.
    pub(crate) fn open_read_only(
        path: &Path,
        cache: &Cache,
        marker: &Marker,
        holds: Option<Box<dyn std::any::Any + Send + Sync>>,
    ) -> Result<Self> {
        Self::must_exist(path)?;
        framing::must_be_readable(path)?;
        let options = options::database(cache);
        let raw = DB::open_for_read_only(&options, path, false)
            .map_err(Error::rocksdb(path, "open the database for reading"))?;
        let database = Self {
            _holds: holds,
            ..Self::new(raw, options, path)
        };
        database.must_have_all_tables()?;
        database.must_belong_to(marker)?;
        Ok(database)
    }

    /// Opens a database for reading only, without what its write-ahead logs hold. It must have been
    /// opened with them before, which checks its files and its owner.
    pub(crate) fn open_tables(path: &Path, cache: &Cache) -> Result<Self> {
        let mut options = options::database(cache);
        // Point the WAL directory at the parent, which exists but has no WAL files to replay.
        options.set_wal_dir(path.join(".."));
        let raw = DB::open_for_read_only(&options, path, false)
            .map_err(Error::rocksdb(path, "open the database's tables"))?;
        Ok(Self::new(raw, options, path))
    }

    /// Rolls a closed database back to the content of its SST files. The newest write-ahead log is
    /// deleted first, so that an interruption creates no new gap.
    pub(crate) fn remove_write_ahead_logs(path: &Path) -> Result<()> {
        let number = |file: &Path| {
            let name = file.file_name()?.to_str()?;
            name.strip_suffix(".log")?.parse::<u64>().ok()
        };
        let mut logs = durable::children(path)?;
        logs.retain(|file| number(file).is_some());
        logs.sort_by_key(|file| number(file));
        for log in logs.iter().rev() {
            durable::remove(log)?;
            durable::sync_directory(path)?;
        }
        Ok(())
    }

    fn new(raw: DB, options: Options, path: &Path) -> Self {
        let files = DatabaseFiles {
            path: path.to_owned(),
            delete_on_drop: AtomicBool::new(false),
        };
        Self {
            raw,
            options,
            files,
            _holds: None,
        }
    }

    /// Fails unless `path` holds a database, which is recognized by its `CURRENT` file.
    pub(crate) fn must_exist(path: &Path) -> Result<()> {
        if path.join("CURRENT").is_file() {
            Ok(())
        } else {
            Err(Error::DatabaseMissing {
                path: path.to_owned(),
            })
        }
    }

    /// Fails if an SST file in the manifest is missing; opening checks only some of them. Opening
    /// such a database for writing would delete the files that replaced the missing ones.
    fn must_have_all_tables(&self) -> Result<()> {
        let tables =
            (self.raw.live_files()).map_err(Error::rocksdb(self.path(), "list the tables"))?;
        let mut names = tables.iter().map(|it| it.name.trim_start_matches('/'));
        match names.find(|name| !self.path().join(name).is_file()) {
            Some(name) => Err(Error::corrupt(
                self.path(),
                format!("the database's table file {name} is missing"),
            )),
            None => Ok(()),
        }
    }

    fn must_belong_to(&self, marker: &Marker) -> Result<()> {
        let found = self
            .get(IDENTITY)?
            .ok_or_else(|| Error::corrupt(self.path(), "the node's identity is missing"))?;
        if found == identity(marker) {
            return Ok(());
        }
        let (cluster, node) = found
            .split_first_chunk::<16>()
            .and_then(|(cluster, node)| Some((cluster, node.try_into().ok()?)))
            .ok_or_else(|| Error::corrupt(self.path(), "the node's identity is malformed"))?;
        let found = Marker {
            cluster: *cluster,
            node: u64::from_be_bytes(node),
            incarnation: 0,
        };
        marker.admit(self.path(), &found)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.files.path
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        self.raw
            .get(key)
            .map_err(Error::rocksdb(self.path(), "read"))
    }

    /// Reads a number from the database's metadata.
    pub(crate) fn get_number(&self, key: &[u8]) -> Result<Option<u64>> {
        let Some(value) = self.get(key)? else {
            return Ok(None);
        };
        let bytes: [u8; 8] = value
            .try_into()
            .map_err(|_| Error::corrupt(self.path(), "a stored number is malformed"))?;
        Ok(Some(u64::from_be_bytes(bytes)))
    }

    pub(crate) fn write(&self, batch: WriteBatch, durability: Durability) -> Result<()> {
        let mut options = WriteOptions::default();
        options.set_sync(durability == Durability::Synced);
        options.disable_wal(durability == Durability::Memory);
        self.raw
            .write_opt(batch, &options)
            .map_err(Error::rocksdb(self.path(), "write"))
    }

    /// How often RocksDB has synced the WAL since the database was opened.
    pub(crate) fn syncs(&self) -> u64 {
        self.options.get_ticker_count(Ticker::WalFileSynced)
    }

    /// Flushes the memtables to synced SST files.
    pub(crate) fn flush(&self) -> Result<()> {
        self.raw
            .flush()
            .map_err(Error::rocksdb(self.path(), "flush"))
    }

    /// Keys and values of `[from, to)`, in order.
    pub(crate) fn range(&self, from: Vec<u8>, to: Vec<u8>) -> impl Iterator<Item = Result<Pair>> {
        self.raw
            .iterator_opt(IteratorMode::Start, options::range(from, to))
            .map(|pair| pair.map_err(Error::rocksdb(self.path(), "read")))
    }

    /// Keys and values of `[from, to)`, from the last to the first.
    pub(crate) fn range_backwards(
        &self,
        from: Vec<u8>,
        to: Vec<u8>,
    ) -> impl Iterator<Item = Result<Pair>> {
        self.raw
            .iterator_opt(IteratorMode::End, options::range(from, to))
            .map(|pair| pair.map_err(Error::rocksdb(self.path(), "read")))
    }

    /// The last key of `[from, to)`.
    pub(crate) fn last_key(&self, from: Vec<u8>, to: Vec<u8>) -> Result<Option<Box<[u8]>>> {
        self.raw
            .iterator_opt(IteratorMode::End, options::range(from, to))
            .next()
            .transpose()
            .map(|pair| pair.map(|(key, _)| key))
            .map_err(Error::rocksdb(self.path(), "read"))
    }

    /// The disk and memory that the database uses.
    pub(crate) fn footprint(&self) -> Footprint {
        let read = |name| self.raw.property_int_value(name).ok().flatten();
        Footprint {
            tables: read("rocksdb.total-sst-files-size").unwrap_or(0),
            memtables: read("rocksdb.size-all-mem-tables").unwrap_or(0),
            block_cache: read("rocksdb.block-cache-usage").unwrap_or(0),
        }
    }

    /// Makes a checkpoint of the whole database, as it is at one moment, in a directory that must
    /// not exist yet.
    pub(crate) fn image(&self, path: &Path) -> Result<()> {
        checkpoint::Checkpoint::new(&self.raw)
            .and_then(|image| image.create_checkpoint(path))
            .map_err(Error::rocksdb(self.path(), "make a checkpoint"))
    }

    /// Sets whether the files are removed when the database is dropped.
    pub(crate) fn set_delete_on_drop(&self, delete_on_drop: bool) {
        self.files
            .delete_on_drop
            .store(delete_on_drop, Ordering::Release);
    }
}

/// A key and its value.
pub(crate) type Pair = (Box<[u8]>, Box<[u8]>);

fn identity(marker: &Marker) -> Vec<u8> {
    let mut identity = marker.cluster.to_vec();
    identity.extend_from_slice(&marker.node.to_be_bytes());
    identity
}
