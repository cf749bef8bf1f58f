//! A copy of another node's call log, which is searched but never appended to.

use std::{
    io,
    path::{Path, PathBuf},
};

use parking_lot::RwLock;

use crate::{Found, Query, files, log::Catalog, search, writer::summary_of};

/// A copy of another node's call log. All methods block on the disk.
pub struct LogCopy {
    directory: PathBuf,
    catalog: RwLock<Catalog>,
}

impl LogCopy {
    /// Opens the copy, and builds any missing index.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn open(directory: &Path) -> io::Result<Self> {
        let numbers = files::segments(directory)?.into_iter();
        Ok(Self {
            directory: directory.to_owned(),
            catalog: RwLock::new(Catalog {
                is_loaded: true,
                closed: numbers
                    .map(|number| (number, summary_of(directory, number)))
                    .collect(),
                open: None,
                last_closed: None,
            }),
        })
    }

    /// Indexes a segment whose file was added, or replaced by a longer one.
    pub fn add(&self, segment: u64) {
        self.catalog.write().closed.remove(&segment);
        let summary = summary_of(&self.directory, segment);
        self.catalog.write().closed.insert(segment, summary);
    }

    /// Deletes a segment.
    ///
    /// # Errors
    /// An I/O error.
    pub fn remove(&self, segment: u64) -> io::Result<()> {
        self.catalog.write().closed.remove(&segment);
        files::remove(&self.directory, segment)
    }

    /// Finds one page of calls.
    ///
    /// # Errors
    /// Those of [`CallLog::find`](crate::CallLog::find).
    pub fn find(&self, query: &Query) -> io::Result<Found> {
        search::find(&self.directory, &self.catalog, query)
    }
}
