//! Files that survive a crash: written completely, synced with their directory, and
//! never overwritten by accident.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, chown},
    path::{Path, PathBuf},
};

use zeroize::Zeroizing;

use super::error::AdmissionError;

/// The maximum size of a file. Chancery writes no larger request, admission, key or certificate.
const MAX_FILE_BYTES: usize = 4 << 20;
const PRIVATE: u32 = 0o600;
const PUBLIC: u32 = 0o644;

/// Makes a directory that only its owner can enter, with its parents. An existing
/// directory keeps its mode.
///
/// # Errors
/// [`AdmissionError::Write`].
pub fn create_private_directory(path: &Path) -> Result<(), AdmissionError> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(|error| AdmissionError::write(path, &error))
}

/// Writes a secret to a new file that only its owner can read (0600).
///
/// # Errors
/// [`AdmissionError::Exists`] when the path exists, and
/// [`AdmissionError::Write`].
pub fn write_new_private(path: &Path, bytes: &[u8]) -> Result<(), AdmissionError> {
    write_new(path, bytes, PRIVATE)
}

/// Writes a new file that everybody may read (0644).
///
/// # Errors
/// As [`write_new_private`].
pub fn write_new_public(path: &Path, bytes: &[u8]) -> Result<(), AdmissionError> {
    write_new(path, bytes, PUBLIC)
}

/// Replaces a public file atomically: a reader sees the old file or the new one.
///
/// # Errors
/// [`AdmissionError::Write`].
pub fn replace_public(path: &Path, bytes: &[u8]) -> Result<(), AdmissionError> {
    let staged = staged_beside(path);
    let written = (|| {
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(PUBLIC)
            .open(&staged)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        rename_durably(&staged, path)
    })();
    written.map_err(|error| AdmissionError::write(path, &error))
}

/// Replaces a secret atomically. The new file has the same owner and the same permissions.
///
/// # Errors
/// [`AdmissionError::Write`].
pub fn replace_private(path: &Path, bytes: &[u8]) -> Result<(), AdmissionError> {
    let written = (|| {
        let former = fs::metadata(path)?;
        let mut file = tempfile::Builder::new()
            .permissions(fs::Permissions::from_mode(PRIVATE))
            .tempfile_in(directory_of(path))?;
        file.write_all(bytes)?;
        let made = file.as_file().metadata()?;
        if (made.uid(), made.gid()) != (former.uid(), former.gid()) {
            chown(file.path(), Some(former.uid()), Some(former.gid()))?;
        }
        file.as_file().set_permissions(former.permissions())?;
        file.as_file().sync_all()?;
        file.persist(path).map_err(|error| error.error)?;
        sync_directory_of(path)
    })();
    written.map_err(|error| AdmissionError::write(path, &error))
}

/// Renames a file or a directory, and syncs both parents so that a power failure cannot undo it.
///
/// # Errors
/// The system's error.
pub fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_directory_of(to)?;
    if directory_of(from) != directory_of(to) {
        sync_directory_of(from)?;
    }
    Ok(())
}

/// Reads a private key, unless other users can read it too.
///
/// # Errors
/// [`AdmissionError::Exposed`], [`AdmissionError::Read`] and [`AdmissionError::Unusable`].
pub fn read_private(path: &Path) -> Result<Zeroizing<String>, AdmissionError> {
    Ok(chancery_files::read_secret(path)?)
}

/// Reads a public file.
///
/// # Errors
/// [`AdmissionError::Read`] and [`AdmissionError::Unusable`].
pub fn read(path: &Path) -> Result<String, AdmissionError> {
    Ok(chancery_files::read(path, MAX_FILE_BYTES)?)
}

/// The file appears with all of its content, or not at all.
fn write_new(path: &Path, bytes: &[u8], mode: u32) -> Result<(), AdmissionError> {
    let written = (|| {
        let mut file = tempfile::Builder::new()
            .permissions(fs::Permissions::from_mode(mode))
            .tempfile_in(directory_of(path))?;
        file.write_all(bytes)?;
        file.as_file().sync_all()?;
        file.persist_noclobber(path).map_err(|error| error.error)?;
        sync_directory_of(path)
    })();
    written.map_err(|error| AdmissionError::write(path, &error))
}

fn staged_beside(path: &Path) -> PathBuf {
    let mut name = path.file_name().unwrap_or_default().to_owned();
    name.push(".new");
    path.with_file_name(name)
}

fn directory_of(path: &Path) -> &Path {
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

/// Without this, a power cut could lose the directory entry of a new file.
fn sync_directory_of(path: &Path) -> io::Result<()> {
    File::open(directory_of(path))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_for_its_owner_alone_and_is_never_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("peer.key");
        write_new_private(&path, b"first").unwrap();
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );

        let again = write_new_private(&path, b"second");
        assert!(
            matches!(again, Err(AdmissionError::Exists { .. })),
            "{again:?}"
        );
        assert_eq!(read_private(&path).unwrap().as_str(), "first");
    }

    #[test]
    fn a_key_that_others_can_read_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("server.key");
        write_new_private(&path, b"secret").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let refused = read_private(&path).unwrap_err();
        assert!(
            matches!(refused, AdmissionError::Exposed { mode: 0o640, .. }),
            "{refused}"
        );
        assert!(refused.to_string().contains("chmod 600"), "{refused}");
    }

    #[test]
    fn a_replaced_file_is_whole_and_leaves_nothing_beside_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("admission.json");
        write_new_public(&path, b"old").unwrap();
        replace_public(&path, b"new").unwrap();
        assert_eq!(read(&path).unwrap(), "new");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
