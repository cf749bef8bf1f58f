//! Errors that stop a node from serving, and whether a restart can help.

use std::io;

use chancery_admission::AdmissionError;
use chancery_consensus::StartError;
use chancery_files::FileError;
use chancery_records::RecordsError;
use chancery_server_api::ReflectionError;
use chancery_server_listener::tls;
use chancery_server_minting::{checkpoint_key::CheckpointKeyError, signing_keys::KeyFileError};
use thiserror::Error;

use crate::{config::ConfigError, metrics::MetricsError};

/// Why a node does not serve.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The configuration breaks one of its bounds.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The node's files are missing or not in order.
    #[error(transparent)]
    Admission(#[from] AdmissionError),
    /// The server certificate or key cannot be used.
    #[error("the server certificate cannot be used: {0}")]
    Identity(#[from] tls::IdentityError),
    /// TLS cannot be set up.
    #[error("TLS cannot be set up: {0}")]
    Tls(#[from] tls::ConfigError),
    /// The consensus layer failed to start, for example because of corrupt storage or a wrong key.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The creation of the cluster was not committed.
    #[error("the cluster could not be created: {0}")]
    Bootstrap(String),
    /// A listener cannot be bound.
    #[error("cannot listen on `{key} = {address}`: {source}")]
    Listen {
        /// The name of the setting with the listen address.
        key: &'static str,
        /// The address that could not be bound.
        address: std::net::SocketAddr,
        /// An I/O error.
        source: io::Error,
    },
    /// The operating system could not provide threads, memory, entropy or access to a directory.
    #[error("the operating system could not provide {what}: {source}")]
    System {
        /// What the node needs.
        what: &'static str,
        /// An I/O error.
        source: io::Error,
    },
    /// The checkpoint key file does not contain a valid key.
    #[error(transparent)]
    CheckpointKey(CheckpointKeyError),
    /// A file with a shared signing key exists, but cannot be read or is malformed.
    #[error("a stored signing key cannot be read, and the node does not start without it: {0}")]
    SharedKeys(#[from] KeyFileError),
    /// The node's directory has stored signing keys, but no secret that opens them.
    #[error(
        "`{}` has stored signing keys, but no sealing key was given: start the node with its systemd \
         unit, or set `sealing_key`; if that secret is lost, delete `shared-keys` there",
        .0.display()
    )]
    SealingKeyMissing(std::path::PathBuf),
    /// The issuance log could not be started.
    #[error(transparent)]
    Records(#[from] RecordsError),
    /// Metrics cannot be recorded.
    #[error(transparent)]
    Metrics(#[from] MetricsError),
    /// Reflection cannot be served.
    #[error(transparent)]
    Reflection(#[from] ReflectionError),
    /// The cluster removed this node for good.
    #[error(transparent)]
    Removed(chancery_consensus::Removed),
    /// A pool replica is on another history than the leader, and must join anew.
    #[error("the replica's state is from another history than the cluster's")]
    Diverged,
    /// A pool replica stopped before the voters had its logs.
    #[error("the replica could not hand over its logs: {0}")]
    NotHandedOver(String),
    /// Raft, its storage or an essential background task failed, so the process must exit.
    #[error("the node had to stop: {0}")]
    Fatal(String),
}

impl From<CheckpointKeyError> for ServeError {
    fn from(error: CheckpointKeyError) -> Self {
        match error {
            CheckpointKeyError::File(error) => Self::Admission(error.into()),
            CheckpointKeyError::System { what, source } => Self::System { what, source },
            CheckpointKeyError::Invalid(_) => Self::CheckpointKey(error),
        }
    }
}

impl ServeError {
    /// Whether the same start would fail again until an operator acts: a supervisor of the
    /// process must not start it again.
    #[must_use]
    pub fn is_final(&self) -> bool {
        match self {
            Self::Admission(AdmissionError::File(
                FileError::Read { .. } | FileError::Write { .. },
            )) => false,
            Self::Admission(AdmissionError::Storage(error)) | Self::Start(error) => is_final(error),
            Self::Config(_)
            | Self::Admission(_)
            | Self::Tls(_)
            | Self::CheckpointKey(_)
            | Self::SharedKeys(_)
            | Self::SealingKeyMissing(_)
            | Self::Reflection(_)
            | Self::Diverged
            | Self::Removed(_) => true,
            Self::Identity(error) => !matches!(error, tls::IdentityError::Unreadable { .. }),
            Self::Bootstrap(_)
            | Self::Listen { .. }
            | Self::System { .. }
            | Self::Records(_)
            | Self::Metrics(_)
            | Self::NotHandedOver(_)
            | Self::Fatal(_) => false,
        }
    }
}

/// Whether a restart cannot fix this consensus startup error, as with corrupt data or a wrong key.
fn is_final(error: &StartError) -> bool {
    match error {
        StartError::Migration(_)
        | StartError::OtherKey(_)
        | StartError::PeerKey(_)
        | StartError::RunsElsewhere(..)
        | StartError::Timing(_) => true,
        StartError::Storage(error) => is_damage(&error.clone().into()),
        StartError::State(error) => is_damage(error),
        StartError::Raft(_) => false,
    }
}

/// Whether storage reports that data is damaged or missing.
fn is_damage(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::InvalidData | io::ErrorKind::NotFound
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invalid_checkpoint_key_is_final_and_a_lack_of_memory_is_not() {
        let invalid = CheckpointKeyError::Invalid("checkpoint.key".to_owned());
        assert!(ServeError::from(invalid).is_final());
        let no_memory = CheckpointKeyError::System {
            what: "memory",
            source: io::ErrorKind::OutOfMemory.into(),
        };
        assert!(!ServeError::from(no_memory).is_final());
    }
}
