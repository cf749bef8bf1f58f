//! Chancery's own files, such as keys and profiles. They are written completely, synced with their
//! directory, and never overwritten by accident.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::{MetadataExt, PermissionsExt, fchown},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FlockOperation, flock},
    io::retry_on_intr,
};

use crate::{
    FileError,
    durable::{self, PRIVATE},
};

/// The maximum size of a file. Chancery writes no larger request, join bundle, key or certificate.
const MAX_FILE_BYTES: usize = 4 << 20;
const PUBLIC: u32 = 0o644;

/// Makes a directory that only its owner can enter, with its parents. An existing
/// directory keeps its mode.
///
/// # Errors
/// [`FileError::Write`].
pub fn create_private_directory(path: &Path) -> Result<(), FileError> {
    durable::create_private_directory(path).map_err(|error| FileError::of_write(path, &error))
}

/// Writes a secret to a new file that only its owner can read (0600).
///
/// # Errors
/// [`FileError::Exists`] when the path exists, and
/// [`FileError::Write`].
pub fn write_new_private(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    write_new(path, bytes, PRIVATE)
}

/// Writes a new file that everybody may read (0644).
///
/// # Errors
/// As [`write_new_private`].
pub fn write_new_public(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    write_new(path, bytes, PUBLIC)
}

/// Replaces a public file atomically: a reader sees the old file or the new one. Of concurrent
/// writers, the last to finish wins.
///
/// # Errors
/// [`FileError::Write`].
pub fn replace_public(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    let staged = staged_beside(path)?;
    let written = durable::replace(path, &staged, PUBLIC, |file| file.write_all(bytes)).map(drop);
    written.map_err(|error| FileError::of_write(path, &error))
}

/// Replaces a secret atomically. The new file has the same owner and the same permissions.
///
/// # Errors
/// [`FileError::Write`].
pub fn replace_private(path: &Path, bytes: &[u8]) -> Result<(), FileError> {
    let staged = staged_beside(path)?;
    let written = durable::replace(path, &staged, PRIVATE, |file| {
        let (old, new) = (fs::metadata(path)?, file.metadata()?);
        file.write_all(bytes)?;
        if (new.uid(), new.gid()) != (old.uid(), old.gid()) {
            fchown(&*file, Some(old.uid()), Some(old.gid()))?;
        }
        file.set_permissions(old.permissions())
    });
    written
        .map(drop)
        .map_err(|error| FileError::of_write(path, &error))
}

/// Creates the lock file `path`, and waits for an exclusive lock. Closing the file releases it.
///
/// # Errors
/// [`FileError::Write`].
pub fn lock(path: &Path) -> Result<fs::File, FileError> {
    let locked = fs::File::create(path).and_then(|file| {
        retry_on_intr(|| flock(&file, FlockOperation::LockExclusive))?;
        Ok(file)
    });
    locked.map_err(|error| FileError::of_write(path, &error))
}

/// Reads a public file.
///
/// # Errors
/// As [`crate::read`].
pub fn read(path: &Path) -> Result<String, FileError> {
    crate::read(path, MAX_FILE_BYTES)
}

/// Creates a file atomically and durably. Fails if the path exists.
fn write_new(path: &Path, bytes: &[u8], mode: u32) -> Result<(), FileError> {
    let written = (|| {
        let mut file = tempfile::Builder::new()
            .permissions(fs::Permissions::from_mode(mode))
            .tempfile_in(durable::parent(path))?;
        file.write_all(bytes)?;
        file.as_file().sync_all()?;
        file.persist_noclobber(path).map_err(|error| error.error)?;
        durable::sync_parent(path)
    })();
    written.map_err(|error| FileError::of_write(path, &error))
}

/// A temporary name that no other writer of `path` uses.
fn staged_beside(path: &Path) -> Result<PathBuf, FileError> {
    // A process ID would not be unique among containers that share a volume.
    let unique = getrandom::u64()
        .map_err(|error| FileError::of_write(path, &io::Error::other(error.to_string())))?;
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(format!(".{unique:016x}.new"));
    Ok(path.with_file_name(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_file_has_mode_0600_and_is_never_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("peer.key");
        write_new_private(&path, b"first").unwrap();
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );

        let again = write_new_private(&path, b"second");
        assert!(matches!(again, Err(FileError::Exists { .. })), "{again:?}");
        assert_eq!(crate::read_secret(&path).unwrap().as_str(), "first");
    }

    #[test]
    fn a_key_that_others_can_read_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("server.key");
        write_new_private(&path, b"secret").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let refused = crate::read_secret(&path).unwrap_err();
        assert!(
            matches!(refused, FileError::Exposed { mode: 0o640, .. }),
            "{refused}"
        );
        assert!(refused.to_string().contains("chmod 600"), "{refused}");
    }

    #[test]
    fn replacing_a_file_leaves_the_new_content_and_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("admission.json");
        write_new_public(&path, b"old").unwrap();
        replace_public(&path, b"new").unwrap();
        assert_eq!(read(&path).unwrap(), "new");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    #[test]
    fn concurrent_replacements_all_succeed_and_publish_only_whole_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = &directory.path().join("pin.toml");
        let texts = ["first", "second", "third", "fourth"];
        std::thread::scope(|scope| {
            for text in texts {
                scope.spawn(move || {
                    for _ in 0..25 {
                        replace_public(path, text.as_bytes()).unwrap();
                        assert!(texts.contains(&read(path).unwrap().as_str()));
                    }
                });
            }
        });
    }
}
