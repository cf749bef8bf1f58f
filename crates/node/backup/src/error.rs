//! Why a backup cannot be written or read.

use std::{io, path::PathBuf};

use chancery_consensus::StartError;
use chancery_s3::LocationError;

/// Why a backup cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The backup was cut off.
    #[error("the backup is truncated: it was not written completely, or a part of it is missing")]
    CutOff,
    /// The backup is corrupt or was modified.
    #[error("the backup is damaged: {0}")]
    Damaged(String),
    /// The input is not a backup.
    #[error("the file is not a Chancery backup")]
    NotABackup,
    /// The backup has a newer format version than this build supports.
    #[error(
        "the backup has format version {0}, which this build does not support: use the build that \
         wrote it"
    )]
    LaterForm(u32),
    /// The backup is encrypted, and no key was given.
    #[error("the backup is encrypted: pass the file with the private key that decrypts it")]
    KeyMissing,
    /// None of the keys decrypts the backup.
    #[error("none of the given private keys decrypts the backup: it was encrypted for another key")]
    WrongKey,
    /// A key or key file is invalid.
    #[error("{0}")]
    Keys(String),
    /// An admin's key cannot be replaced.
    #[error("{0}")]
    AdminKey(String),
    /// The backup's location cannot be used.
    #[error("`{place}`: {why}")]
    BackupLocation {
        /// The path or URL.
        place: String,
        /// What is wrong with the location.
        why: String,
    },
    /// A disk or network error.
    #[error(transparent)]
    Io(io::Error),
    /// The new node's data directory cannot be created.
    #[error(transparent)]
    Directory(#[from] StartError),
    /// A data directory already exists, or cannot be renamed or removed.
    #[error("`{path}`: {source}")]
    Path {
        /// The directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

impl From<io::Error> for BackupError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            // Decryption reports both modification and truncation as `InvalidData`.
            io::ErrorKind::InvalidData => Self::Damaged(format!(
                "part of the file was changed or is missing ({error})"
            )),
            io::ErrorKind::UnexpectedEof => Self::CutOff,
            _ => Self::Io(error),
        }
    }
}

impl From<LocationError> for BackupError {
    fn from(LocationError { place, why }: LocationError) -> Self {
        Self::BackupLocation { place, why }
    }
}
