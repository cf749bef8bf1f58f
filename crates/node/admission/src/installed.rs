//! The directory of a node that has joined, and how a join bundle is installed in it.
//!
//! ```text
//! peer.key, server.key   the private keys, made here, 0600
//! request.json           the request for the operator
//! admission.json         the admission; written last, so that its presence means that all is there
//! server.pem             the admission's server certificate, for TLS
//! data/                  the replicated log and state, made once, by joining
//! ```

use std::{
    io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use chancery_consensus::DirectoryIdentity;
use chancery_credential::{ClusterId, PeerSigningKey, Revision};
use chancery_files::IdentityFiles;
use chancery_files::managed::replace_public;

use super::{
    admitted::JoinBundle,
    error::AdmissionError,
    node_keys::{NodeKeys, SERVER_KEY_FILE},
};

/// The name of the join bundle file in a node's directory.
pub const JOIN_BUNDLE_FILE: &str = "admission.json";
/// The name of the server certificate's file in a node's directory.
pub const SERVER_CERTIFICATE_FILE: &str = "server.pem";
/// The name of the directory with the replicated log and state.
const DATA_DIRECTORY: &str = "data";

/// Always 1: a node that lost its disk comes back under a new number, so a number is never used
/// for a second data directory.
const INCARNATION: u64 = 1;

/// The directory with the replicated log and state, in a node's directory.
#[must_use]
pub fn data_directory(directory: &Path) -> PathBuf {
    directory.join(DATA_DIRECTORY)
}

/// The result of installing a join bundle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Installation {
    /// The node is new, with an empty data directory.
    Joined,
    /// The node had joined before, and has a new certificate now.
    Renewed,
}

impl JoinBundle {
    /// Installs the join bundle in the directory of the node with these keys. The first join bundle
    /// creates the data directory; nothing else ever does. A later join bundle of the same node
    /// replaces the previous one.
    ///
    /// An interrupted installation can be repeated.
    ///
    /// # Errors
    /// The join bundle is for other keys, the directory belongs to another node, or this node's
    /// data is missing.
    pub fn install(
        &self,
        directory: &Path,
        keys: &NodeKeys,
        now: SystemTime,
    ) -> Result<Installation, AdmissionError> {
        self.check(keys, now)?;
        let previous = match Self::load(directory) {
            Ok(previous) => Some(previous),
            Err(_) if !exists(&directory.join(JOIN_BUNDLE_FILE))? => None,
            Err(error) => return Err(error),
        };
        let installed = match &previous {
            Some(previous) if previous.is_same_node(self) => Installation::Renewed,
            Some(previous) => return Err(previous.already_joined()),
            None => Installation::Joined,
        };
        self.claim_data(directory, installed)?;
        let certificate = directory.join(SERVER_CERTIFICATE_FILE);
        replace_public(&certificate, self.server_certificate_chain.as_bytes())?;
        self.replace(&directory.join(JOIN_BUNDLE_FILE))?;
        Ok(installed)
    }

    /// Reads the join bundle that was installed in a node's directory.
    ///
    /// # Errors
    /// The node has not joined, or the file is malformed.
    pub fn load(directory: &Path) -> Result<Self, AdmissionError> {
        Self::read(&directory.join(JOIN_BUNDLE_FILE))
    }

    /// Rewrites the join bundle for disaster recovery, with a new cluster ID and no peers. The node
    /// keeps its keys, addresses and certificate.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn adopt_cluster_id(
        self,
        directory: &Path,
        cluster_id: ClusterId,
    ) -> Result<Self, AdmissionError> {
        let alone = Self {
            cluster_id,
            peers: Vec::new(),
            as_of: Revision(0),
            bootstrap: None,
            readmitted: false,
            ..self
        };
        alone.replace(&directory.join(JOIN_BUNDLE_FILE))?;
        Ok(alone)
    }

    /// The identity that the node's data directory has to have.
    #[must_use]
    pub const fn identity(&self) -> DirectoryIdentity {
        DirectoryIdentity {
            cluster_id: self.cluster_id,
            node: self.node,
            incarnation: INCARNATION,
        }
    }

    /// Checks that the data directory is this node's, and creates it when the node
    /// is new. The missing directory of a node that has joined is not created again:
    /// the votes that the node gave were lost with it.
    fn claim_data(&self, directory: &Path, installed: Installation) -> Result<(), AdmissionError> {
        let data = directory.join(DATA_DIRECTORY);
        match (DirectoryIdentity::of_directory(&data)?, installed) {
            (Some(found), _) if found == self.identity() => Ok(()),
            (Some(found), _) => Err(AdmissionError::AlreadyJoined {
                node: found.node.0,
                cluster_id: found.cluster_id.to_string(),
            }),
            (None, Installation::Joined) if self.readmitted => Err(self.missing_data(&data)),
            (None, Installation::Joined) => Ok(self.identity().create_directory(&data)?),
            (None, Installation::Renewed) => Err(self.missing_data(&data)),
        }
    }

    /// Checks that the data of a node that has joined is there, and is this node's.
    fn check_data(&self, data: &Path) -> Result<(), AdmissionError> {
        let name = |identity: DirectoryIdentity| {
            format!("{} of cluster {}", identity.node.0, identity.cluster_id)
        };
        match DirectoryIdentity::of_directory(data)? {
            Some(found) if found == self.identity() => Ok(()),
            Some(found) => Err(AdmissionError::OtherData {
                path: data.display().to_string(),
                found: name(found),
                expected: name(self.identity()),
            }),
            None => Err(self.missing_data(data)),
        }
    }

    /// Detects a corrupted copy of the join bundle's certificate in the file that TLS reads, which
    /// otherwise only clients would notice. A different certificate that the operator installed is
    /// accepted.
    fn check_certificate_file(&self, directory: &Path) -> Result<(), AdmissionError> {
        let path = directory.join(SERVER_CERTIFICATE_FILE);
        let text = chancery_files::read(&path, chancery_files::MAX_KEY_FILE)?;
        let served = Self {
            server_certificate_chain: text,
            ..self.clone()
        };
        let is_damaged = served.resembles_certificate_of(self) && !served.has_same_chain(self);
        if !is_damaged || served.check_signature().is_ok() {
            return Ok(());
        }
        Err(AdmissionError::CertificateChanged {
            certificate: path.display().to_string(),
            directory: directory.display().to_string(),
            join_bundle: directory.join(JOIN_BUNDLE_FILE).display().to_string(),
        })
    }

    fn missing_data(&self, data: &Path) -> AdmissionError {
        AdmissionError::DataGone {
            path: data.display().to_string(),
            node: self.node.0,
        }
    }

    fn already_joined(&self) -> AdmissionError {
        AdmissionError::AlreadyJoined {
            node: self.node.0,
            cluster_id: self.cluster_id.to_string(),
        }
    }
}

/// Whether a file exists. A link whose target is missing does, because its volume may come back.
pub(super) fn exists(path: &Path) -> Result<bool, AdmissionError> {
    match path.symlink_metadata() {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(AdmissionError::File(chancery_files::FileError::Read {
            path: path.to_owned(),
            source: error,
        })),
    }
}

/// The keys and the join bundle of a node that has joined, read when it starts.
#[derive(Debug)]
pub struct InstalledNode {
    directory: PathBuf,
    keys: NodeKeys,
    join_bundle: JoinBundle,
}

impl InstalledNode {
    /// Reads keys and join bundle from a node's directory, and checks that the keys, the join
    /// bundle and the data belong together.
    ///
    /// The dates of the server certificate are not checked: a node whose certificate
    /// has expired still votes.
    ///
    /// # Errors
    /// [`AdmissionError::NotJoined`], [`AdmissionError::DataGone`],
    /// [`AdmissionError::OtherData`], or a file is missing or malformed.
    pub fn load(directory: &Path) -> Result<Self, AdmissionError> {
        if !exists(&directory.join(JOIN_BUNDLE_FILE))? {
            return Err(AdmissionError::NotJoined(directory.display().to_string()));
        }
        let keys = NodeKeys::load(directory)?;
        let join_bundle = JoinBundle::load(directory)?;
        join_bundle.check_keys(&keys)?;
        join_bundle.check_data(&directory.join(DATA_DIRECTORY))?;
        join_bundle.check_certificate_file(directory)?;
        Ok(Self {
            directory: directory.to_owned(),
            keys,
            join_bundle,
        })
    }

    /// The installed join bundle.
    #[must_use]
    pub const fn join_bundle(&self) -> &JoinBundle {
        &self.join_bundle
    }

    /// The node's private peer key and server key.
    #[must_use]
    pub const fn keys(&self) -> &NodeKeys {
        &self.keys
    }

    /// The directory with the replicated log and state.
    #[must_use]
    pub fn data_directory(&self) -> PathBuf {
        self.directory.join(DATA_DIRECTORY)
    }

    /// The files of the server certificate and its key.
    #[must_use]
    pub fn server_identity_files(&self) -> IdentityFiles {
        IdentityFiles {
            certificate: self.directory.join(SERVER_CERTIFICATE_FILE),
            key: self.directory.join(SERVER_KEY_FILE),
        }
    }

    /// A second copy of the peer key, for a component that signs with it while the node runs.
    ///
    /// # Errors
    /// [`AdmissionError::Crypto`]; it cannot happen after [`Self::load`].
    pub fn peer_signing_key(&self) -> Result<PeerSigningKey, AdmissionError> {
        self.keys.peer_signer()
    }
}
