//! File operations that survive a power loss: a replaced file has either its old or its new
//! content.

use std::{
    fs::{self, DirBuilder, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, FileExt as _, OpenOptionsExt, PermissionsExt},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use chancery_files::durable::if_present;
use fs4::{FileExt, TryLockError};

use crate::{Error, Result};

/// Access for the owner only.
const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// How long to keep retrying a file lock that another handle holds.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const LOCK_RETRY: Duration = Duration::from_millis(10);

/// Makes a directory and its missing parents, with access for the owner only. An existing directory
/// is kept, and gets the same permissions.
pub(crate) fn make_directory(path: &Path) -> Result<()> {
    // Each new directory is an entry of its parent, which has to be synced, too.
    let new = path.ancestors().take_while(|ancestor| !ancestor.exists());
    let parents: Vec<&Path> = new.filter_map(Path::parent).collect();
    DirBuilder::new()
        .recursive(true)
        .mode(DIRECTORY_MODE)
        .create(path)
        .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(DIRECTORY_MODE)))
        .map_err(Error::io(path, "create the directory"))?;
    for parent in parents {
        sync_directory(parent)?;
    }
    sync_directory(path.parent().unwrap_or(path))
}

/// An open file.
pub(crate) struct File(fs::File);

impl File {
    /// Overwrites the beginning of the file, without syncing it.
    pub(crate) fn overwrite(&self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all_at(bytes, 0)
    }

    /// Locks the file for this handle alone. Returns false when another handle holds the lock.
    /// Errors name `path`.
    ///
    /// A process that is ending, or a forked one that has not started its own program yet, holds
    /// the lock for a moment longer. So the lock is retried for a while.
    pub(crate) fn lock(&self, path: &Path) -> Result<bool> {
        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            match FileExt::try_lock(&self.0) {
                Ok(()) => return Ok(true),
                Err(TryLockError::WouldBlock) if Instant::now() < deadline => {
                    thread::sleep(LOCK_RETRY);
                }
                Err(TryLockError::WouldBlock) => return Ok(false),
                Err(TryLockError::Error(error)) => return Err(Error::io(path, "lock")(error)),
            }
        }
    }
}

pub(crate) fn is_directory(path: &Path) -> bool {
    path.is_dir()
}

pub(crate) fn exists(path: &Path) -> bool {
    path.exists()
}

/// Replaces a file by `content`: temporary file, sync, rename, sync of the directory.
pub(crate) fn replace_file(path: &Path, content: &[u8]) -> Result<()> {
    let temporary = path.with_extension("new");
    chancery_files::durable::replace(path, &temporary, FILE_MODE, |file| file.write_all(content))
        .map(drop)
        .map_err(Error::io(path, "write"))
}

/// The content of a small file; `None` when the file does not exist.
pub(crate) fn read_file(path: &Path) -> Result<Option<Vec<u8>>> {
    if_present(fs::read(path)).map_err(Error::io(path, "read"))
}

/// Opens a file for reading and writing. A missing file is created, with access for the owner only.
pub(crate) fn open_file(path: &Path) -> Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(FILE_MODE)
        .open(path)
        .map(File)
        .map_err(Error::io(path, "open"))
}

/// Opens a file for locking, or returns `None` if it does not exist. Tries read-write first, which
/// NFS needs for a lock, and then read-only, for a read-only mount.
pub(crate) fn open_existing(path: &Path) -> Result<Option<File>> {
    let writable = OpenOptions::new().read(true).write(true).open(path);
    let opened = if_present(writable.or_else(|_| fs::File::open(path)));
    Ok(opened.map_err(Error::io(path, "open"))?.map(File))
}

/// Makes renames, creations and removals in a directory durable.
pub(crate) fn sync_directory(path: &Path) -> Result<()> {
    // The parent of a relative path of one component is the empty path.
    let path = if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    };
    fs::File::open(path)
        .and_then(|directory| directory.sync_all())
        .map_err(Error::io(path, "sync"))
}

/// RocksDB's lock file in a directory. A process loses a POSIX lock when it closes any descriptor
/// of the file (fcntl(2)), so this file is never opened here.
const DATABASE_LOCK: &str = "LOCK";

/// Makes every file directly in a directory durable, then the directory.
pub(crate) fn sync_content(path: &Path) -> Result<()> {
    let holds_data = |child: &PathBuf| !child.ends_with(DATABASE_LOCK);
    for child in children(path)?.into_iter().filter(holds_data) {
        fs::File::open(&child)
            .and_then(|file| file.sync_all())
            .map_err(Error::io(&child, "sync"))?;
    }
    sync_directory(path)
}

/// The entries of a directory, sorted by name; empty when the directory does not exist.
pub(crate) fn children(path: &Path) -> Result<Vec<PathBuf>> {
    let Some(entries) = if_present(fs::read_dir(path)).map_err(Error::io(path, "list"))? else {
        return Ok(Vec::new());
    };
    let mut paths = entries
        .map(|entry| entry.map(|entry| entry.path()))
        .collect::<io::Result<Vec<_>>>()
        .map_err(Error::io(path, "list"))?;
    paths.sort();
    Ok(paths)
}

/// Copies a file without syncing it. An immutable file is linked, so that it takes no more space.
pub(crate) fn copy_file(from: &Path, to: &Path, is_immutable: bool) -> Result<()> {
    let copied = match is_immutable {
        true => fs::hard_link(from, to),
        false => fs::copy(from, to).map(drop),
    };
    copied.map_err(Error::io(from, "copy"))
}

/// Renames a file or a directory. Nothing may exist at `to`.
pub(crate) fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).map_err(Error::io(to, "move the file into place"))
}

/// Removes a file, or a directory with its content. It is no error when `path` does not exist.
pub(crate) fn remove(path: &Path) -> Result<()> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    if_present(removed).map_err(Error::io(path, "remove"))?;
    Ok(())
}
