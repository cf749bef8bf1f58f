//! Snapshots of the state, which are sent to joining nodes.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{Applied, installed};
use crate::{DataDirectory, Error, Result, Rows, chain, database::Database, durable};

/// How many checkpoints are kept, besides those whose rows are being read.
const KEPT_CHECKPOINTS: usize = 2;
/// The directory in which a checkpoint is made until it is complete.
const UNFINISHED: &str = "making";

/// A checkpoint of the state at one index. Cheap to clone. Its files stay as long as a clone of it,
/// or [`Rows`] of it, exists in this process.
#[derive(Clone)]
pub struct Checkpoint {
    image: Arc<Image>,
}

struct Image {
    applied: Applied,
    path: PathBuf,
    directory: DataDirectory,
}

impl Checkpoint {
    /// The log index of the state in the checkpoint.
    pub fn index(&self) -> u64 {
        self.image.applied.index
    }

    /// The applied index of the checkpoint, with the metadata that the caller wrote with it.
    pub fn applied(&self) -> &Applied {
        &self.image.applied
    }

    /// All rows of the state at [`Self::index`], in the order of (table, key). A row that the disk
    /// has damaged is returned as an error in their midst: discard the checkpoint then
    /// ([`super::StateStore::discard_checkpoint`]).
    ///
    /// # Errors
    /// [`Error::Corrupt`], [`Error::DatabaseMissing`], or a disk I/O error.
    pub fn rows(&self) -> Result<Rows> {
        let Image {
            path, directory, ..
        } = &*self.image;
        let held = Box::new(self.clone());
        let (cache, marker) = (directory.cache(), directory.marker());
        let database = Database::open_read_only(path, cache, marker, Some(held))?;
        chain::must_have_no_gap(&database)?;
        Ok(Rows::new(Arc::new(database), None, directory))
    }

    fn open(path: &Path, directory: &DataDirectory) -> Result<Self> {
        let (cache, marker) = (directory.cache(), directory.marker());
        let database = Database::open_read_only(path, cache, marker, None)?;
        chain::must_have_no_gap(&database)?;
        let applied = Applied::read(&database)?.ok_or(Error::NothingApplied)?;
        let image = Image {
            applied,
            path: path.to_owned(),
            directory: directory.clone(),
        };
        Ok(Self {
            image: Arc::new(image),
        })
    }
}

impl fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checkpoint")
            .field("index", &self.index())
            .finish_non_exhaustive()
    }
}

/// The checkpoints of a directory, by index. The value is `None` until the checkpoint is opened.
pub(super) struct Images {
    root: PathBuf,
    known: BTreeMap<u64, Option<Checkpoint>>,
}

impl Images {
    /// Lists the checkpoints, and removes what is left of unfinished ones.
    pub(super) fn open(directory: &DataDirectory) -> Result<Self> {
        let root = directory.path().join(super::CHECKPOINTS);
        durable::make_directory(&root)?;
        let mut known = BTreeMap::new();
        for child in durable::children(&root)? {
            match installed::number(&child) {
                Some(index) => {
                    known.insert(index, None);
                }
                None => durable::remove(&child)?,
            }
        }
        Ok(Self { root, known })
    }

    pub(super) fn make(
        &mut self,
        database: &Database,
        directory: &DataDirectory,
    ) -> Result<Checkpoint> {
        let making = self.root.join(UNFINISHED);
        durable::remove(&making)?;
        database.image(&making)?;
        let index = Checkpoint::open(&making, directory)?.index();
        if let Some(Some(same)) = self.known.get(&index) {
            // A checkpoint of the same index holds the same state.
            durable::remove(&making)?;
            return Ok(same.clone());
        }
        durable::sync_content(&making)?;
        let path = installed::path(&self.root, index);
        durable::remove(&path)?;
        durable::rename(&making, &path)?;
        durable::sync_directory(&self.root)?;
        let made = Checkpoint::open(&path, directory)?;
        self.known.insert(index, Some(made.clone()));
        self.retire();
        Ok(made)
    }

    pub(super) fn newest(&mut self, directory: &DataDirectory) -> Option<Checkpoint> {
        for (index, known) in self.known.iter_mut().rev() {
            if let Some(known) = known {
                return Some(known.clone());
            }
            let path = installed::path(&self.root, *index);
            match Checkpoint::open(&path, directory) {
                Ok(opened) if opened.index() == *index => {
                    return Some(known.insert(opened).clone());
                }
                Ok(opened) => {
                    let found = opened.index();
                    tracing::warn!(
                        index,
                        found,
                        "ignoring a state database checkpoint whose Raft index does not match its \
                         name"
                    );
                }
                Err(error) => {
                    tracing::warn!(index, %error, "ignoring a damaged state database checkpoint")
                }
            }
        }
        None
    }

    pub(super) fn discard(&mut self, index: u64) -> Result<()> {
        self.known.remove(&index);
        durable::remove(&installed::path(&self.root, index))
    }

    /// Removes all but the two newest checkpoints. One that is still in use is left for a later
    /// call.
    fn retire(&mut self) {
        let root = &self.root;
        let newest = self.known.len().saturating_sub(KEPT_CHECKPOINTS);
        let old: Vec<u64> = self.known.keys().copied().take(newest).collect();
        for index in old {
            let read = self.known.get(&index).and_then(Option::as_ref);
            if read.is_some_and(|checkpoint| Arc::strong_count(&checkpoint.image) > 1) {
                continue;
            }
            if let Err(error) = durable::remove(&installed::path(root, index)) {
                tracing::warn!(index, %error, "cannot remove an old state database checkpoint");
            }
            self.known.remove(&index);
        }
    }
}
