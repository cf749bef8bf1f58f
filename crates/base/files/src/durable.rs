//! File operations that survive a crash or a power failure.

use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::Path,
};

/// The mode of a file that only its owner can read and write.
pub const PRIVATE: u32 = 0o600;

/// Creates or replaces `path` atomically: a reader sees the old content or all of the new content,
/// even after a power failure. Returns the new file, still open for writing.
///
/// `write` fills a temporary file at `staged`, which is then synced and renamed. A file that a
/// crash left at `staged` is deleted first, so a fixed name keeps such files from accumulating.
/// Concurrent writers need different names.
///
/// # Errors
/// The error of `write` or of the file system. The temporary file is then deleted.
pub fn replace(
    path: &Path,
    staged: &Path,
    mode: u32,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create_new(true).mode(mode);
    let mut file = match options.open(staged) {
        // Truncating the leftover file instead would keep its mode.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            remove_if_present(staged)?;
            options.open(staged)?
        }
        opened => opened?,
    };
    let replaced = write(&mut file)
        .and_then(|()| file.sync_all())
        .and_then(|()| rename(staged, path));
    if replaced.is_err() {
        let _ = fs::remove_file(staged);
    }
    replaced.map(|()| file)
}

/// Renames a file or a directory, and syncs both parents so that a power failure cannot undo it.
///
/// # Errors
/// The file system's error.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)?;
    if parent(from) != parent(to) {
        sync_parent(from)?;
    }
    Ok(())
}

/// Syncs the directory that contains `path`, so that its directory entry survives a power failure.
///
/// # Errors
/// The file system's error.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

/// The directory that contains `path`; `.` for a bare file name.
#[must_use]
pub fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Creates a directory and its missing parents with mode 0700, without syncing them. An existing
/// directory keeps its mode.
///
/// # Errors
/// The file system's error.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Deletes a file if it exists, without syncing its directory.
///
/// # Errors
/// The file system's error.
pub fn remove_if_present(path: &Path) -> io::Result<()> {
    if_present(fs::remove_file(path)).map(drop)
}

/// Turns a "not found" error into `None`.
///
/// # Errors
/// Any other error in `result`.
pub fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Write as _, os::unix::fs::PermissionsExt as _};

    use super::*;

    #[test]
    fn a_leftover_temporary_file_affects_neither_content_nor_mode() {
        let directory = tempfile::tempdir().unwrap();
        let [path, staged] = ["key", "key.tmp"].map(|name| directory.path().join(name));
        fs::write(&staged, "left by a crash").unwrap();
        fs::set_permissions(&staged, fs::Permissions::from_mode(0o644)).unwrap();

        let file = replace(&path, &staged, PRIVATE, |file| file.write_all(b"new")).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(
            file.metadata().unwrap().permissions().mode() & 0o777,
            PRIVATE
        );
        assert!(!staged.exists());
    }

    #[test]
    fn a_failed_write_keeps_the_old_file_and_deletes_the_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let [path, staged] = ["key", "key.tmp"].map(|name| directory.path().join(name));
        fs::write(&path, "old").unwrap();

        let failed = replace(&path, &staged, PRIVATE, |file| {
            file.write_all(b"partial")?;
            Err(io::ErrorKind::StorageFull.into())
        });
        assert_eq!(failed.unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert!(!staged.exists());
    }
}
