//! What a data directory keeps while its data is migrated to a later cluster version.

use std::path::{Path, PathBuf};

use crate::{DataDirectory, Result, durable, marker::Phase, sealed::Kind};

/// The copy of the data directory, within it, from before the migration.
const COPY: &str = "before-migration";
/// The copy until it is complete.
const UNFINISHED_COPY: &str = "before-migration.unfinished";
/// The file with the caller's record of the migration.
const RECORD: &str = "MIGRATION";
const KIND: Kind = Kind {
    name: b"MIGR",
    version: 1,
};

impl DataDirectory {
    /// Copies the directory, stores `record`, and then marks the directory so that no release from
    /// before migrations opens it. A later call only replaces the record. No database may be open
    /// for writing.
    ///
    /// # Errors
    /// A disk I/O error.
    pub fn begin_migration(&self, record: &[u8]) -> Result<()> {
        let is_marked = self.is_migrating()?;
        if !is_marked {
            // An earlier copy is outdated if the previous release has run since.
            let (copy, unfinished) = (self.copy_path(), self.path().join(UNFINISHED_COPY));
            durable::remove(&copy)?;
            durable::remove(&unfinished)?;
            copy_entries(durable::children(self.path())?, &unfinished)?;
            durable::rename(&unfinished, &copy)?;
        }
        durable::replace_file(&self.path().join(RECORD), &KIND.seal(record))?;
        match is_marked {
            true => Ok(()),
            false => self.marker().write(self.path(), Phase::Migrating),
        }
    }

    /// Removes the mark of [`Self::begin_migration`], if there is one. The record and the copy stay.
    ///
    /// # Errors
    /// A disk I/O error.
    pub fn end_migration(&self) -> Result<()> {
        match self.is_migrating()? {
            true => self.marker().write(self.path(), Phase::Member),
            false => Ok(()),
        }
    }

    /// Whether a migration has begun and not ended.
    ///
    /// # Errors
    /// The marker cannot be read.
    pub fn is_migrating(&self) -> Result<bool> {
        let found = crate::Marker::read(self.path())?;
        Ok(matches!(found, Some((_, Phase::Migrating))))
    }

    /// The record of the last [`Self::begin_migration`]; empty if there is none.
    ///
    /// # Errors
    /// [`crate::Error::Damaged`], or a disk I/O error.
    pub fn migration_record(&self) -> Result<Vec<u8>> {
        let path = self.path().join(RECORD);
        match durable::read_file(&path)? {
            Some(sealed) => Ok(KIND.unseal(&path, &sealed)?.to_vec()),
            None => Ok(Vec::new()),
        }
    }

    /// The path of the copy from before the migration, which the previous release can open.
    pub fn copy_path(&self) -> PathBuf {
        self.path().join(COPY)
    }
}

/// Copies files and directories into the new directory `to`, durably.
fn copy_entries(entries: Vec<PathBuf>, to: &Path) -> Result<()> {
    durable::make_directory(to)?;
    for from in entries {
        let target = to.join(from.file_name().unwrap_or_default());
        if durable::is_directory(&from) {
            copy_entries(durable::children(&from)?, &target)?;
        } else {
            // RocksDB never changes a table file.
            let is_immutable = from.extension().is_some_and(|extension| extension == "sst");
            durable::copy_file(&from, &target, is_immutable)?;
        }
    }
    durable::sync_content(to)
}
