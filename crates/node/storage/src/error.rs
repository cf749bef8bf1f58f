//! Storage errors. Each message gives the cause and the remedy.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// A result of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why storage refused or failed.
///
/// `Clone`, because one failed write is reported to every caller that waited for it.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// Another process, or another handle of this one, holds the directory.
    #[error(
        "{path}: in use by another process; stop that process, or give this node its own data directory"
    )]
    InUse {
        /// The data directory.
        path: PathBuf,
    },
    /// No node was ever created here.
    #[error(
        "{path}: holds no node data; if this node was a member, its disk is empty or not mounted: \
         mount the right disk, or remove the node from the cluster and add it again under a new \
         number; to create a new node, install its join bundle with `chancery join`"
    )]
    NotAMember {
        /// The data directory.
        path: PathBuf,
    },
    /// A node was created here before.
    #[error(
        "{path}: already holds the data of node {node}; start that node, or give the new node an \
         empty directory"
    )]
    AlreadyAMember {
        /// The data directory.
        path: PathBuf,
        /// The node that the directory belongs to.
        node: u64,
    },
    /// The node has since run from another copy of the directory.
    #[error(
        "{path}: is an older copy of the data of node {node}, which has since run from another \
         directory: start the node from that directory, and delete this copy; if that directory is \
         lost, replace the node (`chancery node replace {node} --lost`)"
    )]
    Outdated {
        /// The data directory.
        path: PathBuf,
        /// The node that it belonged to.
        node: u64,
    },
    /// Creating the node stopped half way; nothing was stored yet.
    #[error(
        "{path}: creating the node was interrupted before anything was stored; create it again"
    )]
    CreationInterrupted {
        /// The data directory.
        path: PathBuf,
    },
    /// There are databases, but no marker that names their node.
    #[error(
        "{path}: holds databases, but the file MARKER, which identifies their node, is missing: \
         restore the file, or move the databases away and create the node again"
    )]
    MarkerMissing {
        /// The data directory.
        path: PathBuf,
    },
    /// A metadata file, such as `MARKER`, is malformed or fails its checksum.
    #[error(
        "{path}: {why}; the file was damaged by the disk, or edited: do not use this data \
         directory again; remove the node from the cluster and add it again under a new number"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// Written by a later version of this program.
    #[error(
        "{path}: written in format {found}, and this build reads formats up to {known}; run a newer build"
    )]
    LaterFormat {
        /// The file.
        path: PathBuf,
        /// The format it is in.
        found: u16,
        /// The newest format that this build reads.
        known: u16,
    },
    /// The directory is another cluster's.
    #[error(
        "{path}: belongs to cluster {found}, but this node belongs to cluster {expected}; the \
         configuration names the wrong directory or the wrong cluster"
    )]
    AnotherCluster {
        /// The data directory.
        path: PathBuf,
        /// The cluster that the directory belongs to.
        found: ClusterName,
        /// This node's cluster.
        expected: ClusterName,
    },
    /// The directory is another node's.
    #[error(
        "{path}: belongs to node {found}, but this is node {expected}; the configuration names the \
         wrong directory or the wrong node"
    )]
    AnotherNode {
        /// The data directory, or the database in it.
        path: PathBuf,
        /// The node that the directory belongs to.
        found: u64,
        /// This node's number.
        expected: u64,
    },
    /// The directory belongs to a later incarnation of the node than the one that this process was
    /// configured with.
    #[error(
        "{path}: the node was readmitted after its join bundle was created (the data belongs to \
         incarnation {found}, the bundle to incarnation {expected}); the join bundle is outdated: \
         use the latest one"
    )]
    LaterIncarnation {
        /// The data directory.
        path: PathBuf,
        /// The directory's incarnation.
        found: u64,
        /// The incarnation in this node's join bundle.
        expected: u64,
    },
    /// A member's database is missing.
    #[error(
        "{path}: missing, although this node is a member; the node will not start, because a \
         member with an empty disk could vote twice: mount the right disk, or remove the node from \
         the cluster and add it again under a new number"
    )]
    DatabaseMissing {
        /// The database.
        path: PathBuf,
    },
    /// The log ends before the last batch that is known to have been synced.
    #[error(
        "{path}: synced writes are lost (batch {synced} was synced, but the Raft log ends at batch \
         {found}); the disk lost or changed data, or an old copy was restored: remove the node \
         from the cluster and add it again under a new number"
    )]
    SyncedWritesLost {
        /// The log's database.
        path: PathBuf,
        /// The last batch known to have been synced.
        synced: u64,
        /// The last batch that the log holds.
        found: u64,
    },
    /// Entries are missing: the Raft log has purged some that the state database has not applied.
    #[error(
        "{path}: data is missing: the state database ends at entry {applied}, but the Raft log \
         begins after entry {purged}; the database lost synced writes, or an old copy was \
         restored: remove the node from the cluster and add it again under a new number"
    )]
    StateBehindLog {
        /// The data directory.
        path: PathBuf,
        /// The index through which the log is applied to the state (0 when there is no state).
        applied: u64,
        /// The index through which the log was purged.
        purged: u64,
    },
    /// The node had applied more of the log than this directory holds.
    #[error(
        "{path}: is an older copy of this node's data: it ends at entry {found}, but the node had \
         applied entry {reached}. Starting from it would undo later suspensions and revocations. \
         Restore the newest data, or remove the node from the cluster and add it again under a new \
         number. If this is the only node and there is no newer data, remove {mark} to start from \
         this copy, suspend everything immediately, and then resume whatever should keep running"
    )]
    OlderCopy {
        /// The data directory.
        path: PathBuf,
        /// The last entry that it holds.
        found: u64,
        /// The last entry that the node had applied.
        reached: u64,
        /// The `.reached` file, which records the last applied entry.
        mark: PathBuf,
    },
    /// A database is corrupt: its data fails a checksum, is malformed, or is partly missing.
    #[error(
        "{path}: corrupt: {why}; the disk changed stored data: remove the node from the cluster \
         and add it again under a new number"
    )]
    Corrupt {
        /// The database.
        path: PathBuf,
        /// What was found.
        why: String,
    },
    /// A file system operation failed.
    #[error("{path}: cannot {doing}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operation that failed.
        doing: &'static str,
        /// The underlying I/O error.
        source: Arc<io::Error>,
    },
    /// A RocksDB operation failed.
    #[error("{path}: cannot {doing}: {why}")]
    Database {
        /// The database.
        path: PathBuf,
        /// The operation that failed.
        doing: &'static str,
        /// The database's error message.
        why: String,
    },
    /// An earlier write failed; what is on the disk is unknown from there on.
    #[error("storage has failed and the process must exit: {0}")]
    Failed(Arc<str>),
    /// The caller's entries leave a gap in the log, or overwrite it.
    #[error(
        "entry {found} cannot be appended: the next entry is {expected}; this is a bug in Chancery"
    )]
    NotConsecutive {
        /// The index that comes next.
        expected: u64,
        /// The index given.
        found: u64,
    },
    /// The caller tried to replace the state by an older one.
    #[error(
        "the state is at entry {applied} and cannot go back to entry {given}; this is a bug in \
         Chancery"
    )]
    WouldGoBack {
        /// The index of the current state.
        applied: u64,
        /// The index that the caller gave.
        given: u64,
    },
    /// No checkpoint can be taken, because no entry has been applied.
    #[error("no entry has been applied yet, so there is no state to snapshot")]
    NothingApplied,
    /// The rows that were received are not those that were sent.
    #[error(
        "the received snapshot differs from the one that was sent ({found} rows received, \
         {expected} sent; if these match, the contents differ); request it again"
    )]
    Incomplete {
        /// Rows sent.
        expected: u64,
        /// Rows received.
        found: u64,
    },
}

/// A cluster's sixteen bytes, printed as hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterName(pub [u8; 16]);

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl Error {
    pub(crate) fn io(path: &Path, doing: &'static str) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io {
            path: path.to_owned(),
            doing,
            source: Arc::new(source),
        }
    }

    #[cfg(not(simulation))]
    pub(crate) fn rocksdb(path: &Path, doing: &'static str) -> impl FnOnce(rocksdb::Error) -> Self {
        move |error| match error.kind() {
            rocksdb::ErrorKind::Corruption => Self::Corrupt {
                path: path.to_owned(),
                why: error.into_string(),
            },
            _ => Self::Database {
                path: path.to_owned(),
                doing,
                why: error.into_string(),
            },
        }
    }

    pub(crate) fn corrupt(path: &Path, why: impl Into<String>) -> Self {
        Self::Corrupt {
            path: path.to_owned(),
            why: why.into(),
        }
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let kind = match &error {
            Error::Io { source, .. } => source.kind(),
            Error::Damaged { .. }
            | Error::Corrupt { .. }
            | Error::Incomplete { .. }
            | Error::SyncedWritesLost { .. }
            | Error::OlderCopy { .. }
            | Error::Outdated { .. } => io::ErrorKind::InvalidData,
            Error::NotConsecutive { .. } | Error::WouldGoBack { .. } => io::ErrorKind::InvalidInput,
            Error::DatabaseMissing { .. } | Error::NotAMember { .. } => io::ErrorKind::NotFound,
            _ => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}
