//! Reads text files up to a maximum size.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use thiserror::Error;
use zeroize::Zeroizing;

use crate::{
    access::Reader,
    text::{NotText, decode},
};

/// The maximum size of a file with a key, a certificate or a token, in bytes.
pub const MAX_KEY_FILE: usize = 64 << 10;

/// Why a file was not read. The message names the file and what to do.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum FileError {
    /// The system refused to open or read the file.
    #[error(
        "`{}` cannot be read ({source}): check that it exists and that you have permission to read \
         it",
        path.display()
    )]
    Read {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The system refused to write the file.
    #[error("`{}` cannot be written ({why}): check the directory, its owner and the disk", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        why: String,
    },
    /// The file was not created, because its path exists.
    #[error(
        "`{}` exists already and is never overwritten, because it may be in use: choose another path, \
         or move the file away if you are sure that nothing depends on it",
        path.display()
    )]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// Other users may read the private key.
    #[error(
        "other users can read the private key `{0}` (mode {mode:03o}): run `chmod 600 {0}`, and \
         generate a new key if anybody else uses this machine; in Kubernetes, mount the secret \
         with `defaultMode: 0440` and an `fsGroup`",
        path.display()
    )]
    Exposed {
        /// The file.
        path: PathBuf,
        /// The permission bits of the file.
        mode: u32,
    },
    /// The file is too long to be what is expected.
    #[error("`{}` is longer than {} KiB: check that it is the right file", path.display(), most >> 10)]
    TooLong {
        /// The file.
        path: PathBuf,
        /// The maximum size, in bytes.
        most: usize,
    },
    /// The file does not hold text.
    #[error("`{}` is not usable text: {why}", path.display())]
    NotText {
        /// The file.
        path: PathBuf,
        /// The line, and what is wrong with it.
        why: NotText,
    },
}

impl FileError {
    /// The error for a failed write to `path`.
    #[must_use]
    pub fn of_write(path: &Path, error: &io::Error) -> Self {
        let (path, text) = (path.to_owned(), error.to_string());
        // Omit the temporary file's path, which differs on every attempt.
        let why = text
            .split(" at path ")
            .next()
            .unwrap_or_default()
            .to_owned();
        match error.kind() {
            io::ErrorKind::AlreadyExists => Self::Exists { path },
            _ => Self::Write { path, why },
        }
    }
}

/// Whether a file's permissions must be checked before it is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Readers {
    /// The file is public, so its permissions are not checked.
    Anyone,
    /// The file is a secret, and is refused if its permissions expose it to other users.
    OwnerOnly,
}

/// Reads a public file of at most `most` bytes.
///
/// # Errors
/// Every [`FileError`] but [`FileError::Exposed`].
pub fn read(path: &Path, most: usize) -> Result<String, FileError> {
    read_text(path, Readers::Anyone, most).map(|mut text| std::mem::take(&mut *text))
}

/// Reads a private key, unless other users may read it too.
///
/// # Errors
/// Every [`FileError`].
pub fn read_secret(path: &Path) -> Result<Zeroizing<String>, FileError> {
    read_text(path, Readers::OwnerOnly, MAX_KEY_FILE)
}

/// Reads a text file, and checks a secret's permissions on the open handle to avoid a race.
fn read_text(path: &Path, readers: Readers, most: usize) -> Result<Zeroizing<String>, FileError> {
    let failed = |source| FileError::Read {
        path: path.to_owned(),
        source,
    };
    let file = File::open(path).map_err(failed)?;
    if readers == Readers::OwnerOnly {
        let metadata = file.metadata().map_err(failed)?;
        if let Some(mode) = Reader::this_process().exposed(&metadata) {
            let path = path.to_owned();
            return Err(FileError::Exposed { path, mode });
        }
    }
    read_text_from(file, path, most)
}

/// Reads text of at most `most` bytes from an open file or standard input, which errors call
/// `path`. The text may be a secret, and is wiped when dropped.
///
/// # Errors
/// Every [`FileError`] but [`FileError::Exposed`].
pub fn read_text_from(
    from: impl Read,
    path: &Path,
    most: usize,
) -> Result<Zeroizing<String>, FileError> {
    // The capacity suffices for any key and one byte more: a buffer that grows would leave an
    // unwiped copy behind.
    let room = most.min(MAX_KEY_FILE).saturating_add(1);
    let mut bytes = Zeroizing::new(Vec::with_capacity(room));
    from.take(u64::try_from(most).unwrap_or(u64::MAX).saturating_add(1))
        .read_to_end(&mut bytes)
        .map_err(|source| FileError::Read {
            path: path.to_owned(),
            source,
        })?;
    if bytes.len() > most {
        return Err(FileError::TooLong {
            path: path.to_owned(),
            most,
        });
    }
    decode(&bytes).map_err(|why| FileError::NotText {
        path: path.to_owned(),
        why,
    })
}

#[cfg(test)]
mod tests {
    use std::{
        fs::{self, Permissions},
        os::unix::fs::PermissionsExt,
    };

    use super::*;

    #[test]
    fn a_key_file_at_the_size_limit_is_read_and_a_larger_one_is_refused() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("server.key");
        fs::write(&path, [b'k'; MAX_KEY_FILE]).unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
        assert_eq!(read_secret(&path).unwrap().len(), MAX_KEY_FILE);
        fs::write(&path, [b'k'; MAX_KEY_FILE + 1]).unwrap();
        let refused = read_secret(&path).unwrap_err().to_string();
        assert!(refused.contains("64 KiB"), "{refused}");
    }
}
