//! The errors of keys, node requests and join bundles. Each message says what to do, and on which
//! machine.

use std::{io, path::Path};

use chancery_consensus::StartError;
use chancery_files::FileError;
use chancery_keystore::KeyError;
use thiserror::Error;

/// Why a key, a request or a join bundle was not made, read or accepted.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum AdmissionError {
    /// A file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The file cannot be parsed as the expected key, certificate, request or join bundle.
    #[error(
        "`{path}` is not a usable {expected} ({why}): create the file again, or get a new copy"
    )]
    Malformed {
        /// The file.
        path: String,
        /// The expected kind of file.
        expected: &'static str,
        /// What is wrong with the file.
        why: String,
    },
    /// The file has another version of the format.
    #[error(
        "`{path}` is a {expected} of version {found}, and this chancery reads version {known}: use \
         the same release of chancery on the node and on the operator's machine"
    )]
    Version {
        /// The file.
        path: String,
        /// The expected kind of file.
        expected: &'static str,
        /// The version of the file.
        found: u64,
        /// The version that this build reads.
        known: u64,
    },
    /// A signature of the request does not match its content.
    #[error(
        "the node request was altered after it was created (the signature of its {0} key does not \
         match): create and send the request again on the node, and compare the thumbprints that \
         both sides print"
    )]
    BadProof(&'static str),
    /// The join bundle belongs to another node.
    #[error(
        "the join bundle is for another node (its {0} key is not this node's): use the join bundle \
         that was created from the request file in this directory"
    )]
    OtherKeys(&'static str),
    /// The directory already belongs to a node.
    #[error(
        "the node in this directory has joined already, as node {node} of cluster {cluster_id}: start \
         it with `chancery serve`. A node joins only once; a node that lost its disk must join \
         under a new number, from an empty directory"
    )]
    AlreadyJoined {
        /// The number of that node.
        node: u64,
        /// The ID of that node's cluster.
        cluster_id: String,
    },
    /// No join bundle is installed.
    #[error(
        "no node has joined from `{0}` yet: get a join token or a join bundle from the operator, \
         and run `chancery join`"
    )]
    NotJoined(String),
    /// The node has joined, and its data is missing.
    #[error(
        "node {node} has joined, but `{path}` does not hold its data: mount the disk that has the \
         data. If that disk is lost, so are the node's Raft votes, and node {node} can never start \
         again: create a new node in a new directory and under a new name with `chancery node \
         request`, ask the operator to add it with `chancery node add`, and install the join \
         bundle with `chancery join`"
    )]
    DataGone {
        /// The expected path of the data.
        path: String,
        /// The node's number.
        node: u64,
    },
    /// The data directory belongs to another node than the join bundle, or to another cluster ID.
    #[error(
        "`{path}` holds the data of node {found}, but the join bundle in the same directory is for \
         node {expected}. If one of them was copied from elsewhere, restore the data or the join \
         bundle that belongs here. If `chancery recover` was interrupted, run it again"
    )]
    OtherData {
        /// The data directory.
        path: String,
        /// The node and the cluster ID of the data.
        found: String,
        /// The node and the cluster ID of the join bundle.
        expected: String,
    },
    /// Clients would not trust the server certificate.
    #[error(
        "clients would not trust the server certificate in the join bundle ({0}): check this \
         machine's clock, then ask the operator for a new join bundle"
    )]
    Untrusted(String),
    /// The server certificate file is a corrupted copy of the certificate in the join bundle.
    #[error(
        "`{certificate}` was damaged or edited, and clients would reject it: restore it from the \
         join bundle with `chancery join --dir {directory} {join_bundle}`"
    )]
    CertificateChanged {
        /// The file of the certificate.
        certificate: String,
        /// The node's directory.
        directory: String,
        /// The join bundle that has the right certificate.
        join_bundle: String,
    },
    /// The name is not allowed in a certificate.
    #[error(
        "`{0}` is not a valid name for a certificate: use a DNS name or an IP address, without a \
         port"
    )]
    Name(String),
    /// The names requested for a server certificate omit the host of the node's API address.
    #[error(
        "the certificate's names do not include `{0}`, the host of the node's API address, so \
         clients would not trust the node at that address: add `--san {0}`"
    )]
    AddressNotNamed(String),
    /// The address is not `host:port`.
    #[error("`{0}` is not an address: use the form `host:port`")]
    Address(String),
    /// The settings violate an inequality that safety depends on.
    #[error("the cluster settings are not valid: {0}")]
    Settings(String),
    /// A passphrase or a hardware token is missing or wrong.
    #[error(transparent)]
    Key(KeyError),
    /// A key or certificate could not be made.
    #[error("a key or certificate could not be generated on this machine: {0}")]
    Crypto(String),
    /// The join bundle or certificate to be renewed was signed by a different root CA.
    #[error(
        "the root CA in --ca did not sign the node's certificate: if this directory was copied before \
         `chancery root replace`, copy it again, together with the profile's `root.pem`; otherwise \
         use the root CA directory of the node's cluster"
    )]
    OtherRoot,
    /// A certificate from the previous root CA is due for renewal, but that root's private key is
    /// gone.
    #[error(
        "the node's certificate is from the previous root CA, whose key is gone: give all clients \
         the new `root.pem`, and then run `chancery root switch`"
    )]
    NotSwitched,
    /// The root CA cannot be replaced again until its predecessor is retired.
    #[error(
        "the root CA in `{0}` recently replaced another root, which is not retired yet: give all \
         clients the new root certificate, and then run `chancery root switch` and `chancery root \
         retire`"
    )]
    NotRetired(String),
    /// The data directory could not be created, or its identity could not be read.
    #[error("the data directory of this node could not be prepared: {0}")]
    Storage(#[from] StartError),
}

impl From<KeyError> for AdmissionError {
    fn from(error: KeyError) -> Self {
        match error {
            KeyError::File(error) => error.into(),
            KeyError::Invalid { path, why } => Self::malformed(&path, "private key", why),
            KeyError::Crypto(why) => Self::Crypto(why),
            error => Self::Key(error),
        }
    }
}

impl AdmissionError {
    pub(crate) fn write(path: &Path, error: &io::Error) -> Self {
        FileError::of_write(path, error).into()
    }

    pub(crate) fn malformed(path: &str, expected: &'static str, why: impl ToString) -> Self {
        Self::Malformed {
            path: path.to_owned(),
            expected,
            why: why.to_string(),
        }
    }
}
