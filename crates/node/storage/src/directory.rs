//! The data directory: its identity, its lock, and the check that it is complete.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    Error, Failure, LogStore, Marker, Reached, Result, StateStore,
    database::{Cache, block_cache},
    durable,
    durable::File,
    log,
    marker::Phase,
    starts, state,
};

/// The lock file, which is locked as long as the directory is open. It is never removed: otherwise
/// two processes could lock two files of the same name.
const LOCK: &str = "LOCK";

/// A node's data directory. It is locked for this process as long as a clone of it, or a store,
/// checkpoint or scan of it, exists.
///
/// ```text
/// MARKER        the cluster and the node that the directory belongs to
/// LOCK          held by the process that has it open
/// STARTS        how often it was opened
/// log/          RocksDB: entries, vote
/// log.synced    the number of the last synced batch of the log
/// state/        RocksDBs of the state, numbered; INSTALLED names the current one
/// checkpoints/  images of the state, named by applied index
/// MIGRATION     after a migration: its record, and in before-migration/ the older data
/// ```
///
/// Other files in the directory are ignored. Beside it, `<name>.reached` records how far the node
/// has applied the log ([`Reached`]).
#[derive(Clone)]
pub struct DataDirectory {
    inner: Arc<Inner>,
}

struct Inner {
    path: PathBuf,
    marker: Marker,
    /// The number of this start; 0 while the directory is created.
    start: u64,
    failure: Failure,
    cache: Cache,
    /// Holds the directory's lock. `None` if the directory was opened read-only and has no lock
    /// file.
    _lock: Option<File>,
}

impl DataDirectory {
    /// Creates the directory of a new member, with empty databases and access for its owner only. A
    /// directory that already holds a node is refused.
    ///
    /// The marker is completed last: a crash on the way leaves a directory that [`Self::open`]
    /// refuses and that can be created again.
    ///
    /// # Errors
    /// [`Error::AlreadyAMember`], [`Error::MarkerMissing`], [`Error::InUse`], or a disk I/O error.
    pub fn create(path: impl AsRef<Path>, marker: &Marker) -> Result<Self> {
        let path = path.as_ref();
        durable::make_directory(path)?;
        let directory = Self::new(Self::locked(path, marker, Some(lock_file(path)?))?);
        let owned = [
            log::DIRECTORY,
            log::SYNCED,
            state::DIRECTORY,
            state::CHECKPOINTS,
        ];
        match Marker::read(path)? {
            Some((found, Phase::Member | Phase::Outdated | Phase::Migrating)) => {
                return Err(Error::AlreadyAMember {
                    path: path.to_owned(),
                    node: found.node,
                });
            }
            Some((_, Phase::Creating)) => {
                owned
                    .iter()
                    .try_for_each(|name| durable::remove(&path.join(name)))?;
            }
            None if owned.iter().any(|name| durable::exists(&path.join(name))) => {
                return Err(Error::MarkerMissing {
                    path: path.to_owned(),
                });
            }
            None => {}
        }
        marker.write(path, Phase::Creating)?;
        log::create(&directory)?;
        state::create(&directory)?;
        durable::sync_directory(path)?;
        marker.write(path, Phase::Member)?;
        Ok(directory)
    }

    /// Opens the directory of a member. A marker of an earlier incarnation is updated to this one.
    ///
    /// # Errors
    /// [`Error::InUse`], [`Error::NotAMember`], [`Error::CreationInterrupted`],
    /// [`Error::AnotherCluster`], [`Error::AnotherNode`], [`Error::LaterIncarnation`],
    /// [`Error::DatabaseMissing`], [`Error::MarkerMissing`], [`Error::Damaged`], or a disk I/O
    /// error.
    pub fn open(path: impl AsRef<Path>, marker: &Marker) -> Result<Self> {
        let path = path.as_ref();
        must_be_a_directory(path)?;
        let mut inner = Self::locked(path, marker, Some(lock_file(path)?))?;
        if Self::check_member(path, marker)?.incarnation < marker.incarnation {
            marker.write(path, Phase::Member)?;
        }
        inner.start = starts::count(path)?;
        Ok(Self::new(inner))
    }

    /// Like [`Self::open`], but writes nothing, and does not increment the start counter.
    pub(crate) fn open_read_only(path: &Path, marker: &Marker) -> Result<Self> {
        must_be_a_directory(path)?;
        let inner = Self::locked(path, marker, durable::open_existing(&path.join(LOCK))?)?;
        Self::check_member(path, marker)?;
        Ok(Self::new(inner))
    }

    /// Checks that the directory was fully created and belongs to the node that `marker`
    /// identifies. Returns the marker that is stored there.
    fn check_member(path: &Path, marker: &Marker) -> Result<Marker> {
        let found = match Marker::read(path)? {
            Some((found, Phase::Member | Phase::Migrating)) => found,
            Some((found, Phase::Outdated)) => {
                return Err(Error::Outdated {
                    path: path.to_owned(),
                    node: found.node,
                });
            }
            Some((_, Phase::Creating)) => {
                return Err(Error::CreationInterrupted {
                    path: path.to_owned(),
                });
            }
            None if durable::exists(&path.join(log::DIRECTORY))
                || durable::exists(&path.join(state::DIRECTORY)) =>
            {
                return Err(Error::MarkerMissing {
                    path: path.to_owned(),
                });
            }
            None => {
                return Err(Error::NotAMember {
                    path: path.to_owned(),
                });
            }
        };
        marker.admit(path, &found)?;
        log::must_exist(path)?;
        state::must_exist(path)?;
        Ok(found)
    }

    /// The marker of a directory, read without locking it; `None` when no node was created there.
    ///
    /// # Errors
    /// [`Error::Damaged`], [`Error::LaterFormat`], or a disk I/O error.
    pub fn marker_at(path: impl AsRef<Path>) -> Result<Option<Marker>> {
        let found = Marker::read(path.as_ref())?;
        Ok(found.and_then(|(marker, phase)| (phase != Phase::Creating).then_some(marker)))
    }

    fn new(inner: Inner) -> Self {
        Self {
            inner: Arc::new(inner),
        }
    }

    fn locked(path: &Path, marker: &Marker, lock: Option<File>) -> Result<Inner> {
        if let Some(lock) = &lock
            && !lock.lock(path)?
        {
            return Err(Error::InUse {
                path: path.to_owned(),
            });
        }
        Ok(Inner {
            path: path.to_owned(),
            marker: *marker,
            start: 0,
            failure: Failure::none(),
            cache: block_cache(),
            _lock: lock,
        })
    }

    /// Opens both stores, and checks that the state reflects all entries that the log has purged. A
    /// state with a gap in its writes is rolled back to before the gap, if the log still has them.
    /// A state that is refused stays as it is: opening it for writing would remove the tables that
    /// are missing from a damaged manifest.
    ///
    /// # Errors
    /// Those of [`LogStore::open`] and [`StateStore::open`], and [`Error::StateBehindLog`].
    pub fn open_stores(&self) -> Result<(LogStore, StateStore)> {
        let log = LogStore::open(self)?;
        self.find_state(log::Extent::of(&log))?.close_gap()?;
        Ok((log, StateStore::open(self)?))
    }

    /// Reads the state without changing it, and checks it against the log.
    pub(crate) fn find_state(&self, log: log::Extent) -> Result<state::FoundState> {
        let found = state::FoundState::read(self, log)?;
        let applied = found.applied_index();
        if let Some(purged) = log.purged.filter(|purged| applied < Some(*purged)) {
            return Err(Error::StateBehindLog {
                path: self.path().to_owned(),
                applied: applied.unwrap_or(0),
                purged,
            });
        }
        self.reached().check(log.last.max(applied).unwrap_or(0))?;
        Ok(found)
    }

    /// Marks the directory as outdated, so that no later process uses it, because the node has
    /// continued from another copy.
    ///
    /// # Errors
    /// A disk I/O error.
    pub fn mark_outdated(&self) -> Result<()> {
        self.inner.marker.write(&self.inner.path, Phase::Outdated)
    }

    /// The file beside the directory that records how far the node has applied the log.
    pub fn reached(&self) -> Reached {
        Reached::new(self.inner.path.clone(), self.inner.marker)
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.inner.path
    }

    /// The cluster and the node that the directory belongs to.
    pub fn marker(&self) -> &Marker {
        &self.inner.marker
    }

    /// The number of this start of the node on this directory, which is higher at each start.
    pub fn start(&self) -> u64 {
        self.inner.start
    }

    /// The failure switch that both stores share: after a failure of one, neither can be used.
    pub fn failure(&self) -> &Failure {
        &self.inner.failure
    }

    pub(crate) fn cache(&self) -> &Cache {
        &self.inner.cache
    }
}

fn lock_file(directory: &Path) -> Result<File> {
    durable::open_file(&directory.join(LOCK))
}

fn must_be_a_directory(path: &Path) -> Result<()> {
    match durable::is_directory(path) {
        true => Ok(()),
        false => Err(Error::NotAMember {
            path: path.to_owned(),
        }),
    }
}

impl fmt::Debug for DataDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DataDirectory")
            .field("path", &self.inner.path)
            .field("marker", &self.inner.marker)
            .finish_non_exhaustive()
    }
}
