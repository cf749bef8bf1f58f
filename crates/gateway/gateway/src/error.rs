//! Why a gateway cannot start.

use std::{io, net::SocketAddr, path::PathBuf};

/// Why a gateway cannot start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An address cannot be bound.
    #[error("cannot listen on {address}: {cause}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        cause: io::Error,
    },
    /// A file cannot be read, or other users may read a sealing key. The text names the file.
    #[error("{0}")]
    Unreadable(String),
    /// A sealing key, its directory or a root certificate cannot be used.
    #[error("cannot use {}: {problem}", path.display())]
    File {
        /// The file or directory.
        path: PathBuf,
        /// What is wrong with it.
        problem: String,
    },
    /// The directory has no sealing key.
    #[error(
        "{} has no sealing key: copy the `.key` files from another gateway, or create one with \
         `chancery gateway new-key`",
        .0.display()
    )]
    NoSealingKey(PathBuf),
    /// A limit is out of range.
    #[error("{0}")]
    Limit(&'static str),
    /// A library refused its configuration.
    #[error("cannot set up the gateway: {0}")]
    Setup(String),
}

impl Error {
    pub(crate) fn file(path: impl Into<PathBuf>, problem: impl ToString) -> Self {
        Self::File {
            path: path.into(),
            problem: problem.to_string(),
        }
    }

    pub(crate) fn unreadable(error: chancery_files::FileError) -> Self {
        Self::Unreadable(error.to_string())
    }

    pub(crate) fn setup(cause: impl ToString) -> Self {
        Self::Setup(cause.to_string())
    }
}
