//! Errors that prevent consensus from starting, or stop it.

/// Consensus did not start. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory could not be opened or read.
    #[error(transparent)]
    Storage(#[from] chancery_storage::Error),
    /// The data directory holds data that cannot be used.
    #[error(
        "the data directory cannot be used: {0}. If the disk is damaged, use another disk and add \
         the node to the cluster again; it gets a new node number"
    )]
    State(#[from] std::io::Error),
    /// The data needs a migration, or a step of the migration was refused.
    #[error("{0}")]
    Migration(String),
    /// Raft's timing settings are invalid.
    #[error("Raft cannot run with these timing settings ({0}): correct the settings")]
    Timing(String),
    /// The peer key cannot be used for TLS.
    #[error("the peer key cannot be used ({0}): use the key file that belongs to this node")]
    PeerKey(#[from] rustls::Error),
    /// The cluster knows this node by another key.
    #[error(
        "the cluster has a different peer key for node {0}: use the key file that belongs to this \
         node, or remove the node from the cluster and add it again"
    )]
    OtherKey(chancery_credential::NodeNumber),
    /// Another process of this node answers at its address.
    #[error(
        "node {0} is running already, at `{1}`, so this data directory is a copy: do not start it. \
         To add another node, run `chancery node invite` and `chancery join`. To move this node, \
         first stop it at that address"
    )]
    RunsElsewhere(chancery_credential::NodeNumber, String),
    /// Raft rejected what is stored in the data directory.
    #[error("Raft cannot start on this data directory: {0}")]
    Raft(String),
}

/// Raft, its storage or a task that must run as long as the node has failed. The process must
/// end: what it would answer from now on is not reliable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "replication has stopped on this node ({0}): restart the process; if it stops again, the disk \
     or the build is faulty"
)]
pub struct Ended(pub(crate) String);

/// This node is no longer a member, and can never be one again under its number.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "node {node} was permanently removed from the cluster, as its peers report ({}), and cannot \
     start again: to reuse this machine, create a new node in another directory and with new keys, \
     using `chancery node invite` and `chancery join`",
    numbers(.by)
)]
pub struct Removed {
    /// This node.
    pub node: chancery_credential::NodeNumber,
    /// The peers that reported this node's removal.
    pub by: Vec<chancery_credential::NodeNumber>,
}

fn numbers(by: &[chancery_credential::NodeNumber]) -> String {
    let numbers: Vec<_> = by.iter().map(ToString::to_string).collect();
    numbers.join(", ")
}

/// The cluster could not be created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// This node cannot create the cluster: it is not node 1, its cluster ID or peer key does not
    /// match the command, or Raft failed to initialize.
    #[error("this node cannot create a cluster: {0}")]
    NotHere(String),
    /// The bootstrap command failed.
    #[error(transparent)]
    Propose(#[from] crate::outcome::ProposeError),
}

impl From<crate::state_machine::LoadError> for StartError {
    fn from(unfit: crate::state_machine::LoadError) -> Self {
        Self::State(unfit.into())
    }
}
