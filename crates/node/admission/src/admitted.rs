//! The join bundle that the operator returns to a node: the node's identity, the peers
//! whose keys it pins, and its server certificate. It holds no secret.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use chancery_authority::NodeSpec;
use chancery_credential::{
    ClusterId, NodeNumber, PeerPublicKey, PrincipalName, Revision, TrustDomain,
};
use chancery_files::managed;
use rustls::{
    RootCertStore,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
};

use super::{
    bootstrap::Bootstrap,
    document::{self, Document},
    error::AdmissionError,
    join_bundle_file::JoinBundleFile,
    node_keys::NodeKeys,
    public_key::public_key_from_pem,
    server_names::{SubjectName, host_of},
};

/// A node's join bundle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinBundle {
    /// The cluster ID.
    pub cluster_id: ClusterId,
    /// The trust domain of every agent's SPIFFE ID.
    pub trust_domain: TrustDomain,
    /// The node's number, which no other node ever gets.
    pub node: NodeNumber,
    /// The node's name.
    pub name: PrincipalName,
    /// The address for clients, `host:port`.
    pub api_address: String,
    /// The address for peers, `host:port`.
    pub peer_address: String,
    /// The public half of this node's peer key.
    pub peer_key: PeerPublicKey,
    /// The server certificate and its chain: PEM, leaf first, without the root.
    pub server_certificate_chain: String,
    /// The root certificate that clients trust, PEM.
    pub root_certificate: String,
    /// The cluster's other nodes at the time when the join bundle was made.
    pub peers: Vec<AdmittedPeer>,
    /// The revision at which `peers` was read. The node ignores memberships of earlier
    /// revisions.
    pub as_of: Revision,
    /// For the first node only: the settings and the operators with which it creates the
    /// cluster.
    pub bootstrap: Option<Bootstrap>,
    /// Whether the node was a member before, with other keys. If so, its data directory must still
    /// exist, or its Raft votes would be lost.
    pub readmitted: bool,
}

/// Another node, as it was registered when the join bundle was made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdmittedPeer {
    /// The node's number.
    pub number: NodeNumber,
    /// The node's name; empty when unknown.
    pub name: String,
    /// The address for peers, `host:port`.
    pub peer_address: String,
    /// The address for clients; empty when unknown.
    pub api_address: String,
    /// The other node's public peer key, which the joining node pins.
    pub public_key: PeerPublicKey,
}

impl JoinBundle {
    /// Reads a join bundle file.
    ///
    /// # Errors
    /// The file cannot be read, or is not a join bundle.
    pub fn read(path: &Path) -> Result<Self, AdmissionError> {
        Self::parse(&path.display().to_string(), &managed::read(path)?)
    }

    pub(super) fn parse(origin: &str, text: &str) -> Result<Self, AdmissionError> {
        let file: JoinBundleFile = document::parse(origin, text)?;
        Self::try_from(file)
            .map_err(|why| AdmissionError::malformed(origin, JoinBundleFile::NAME, why))
    }

    /// Writes a new join bundle file.
    ///
    /// # Errors
    /// [`AdmissionError::File`].
    pub fn write_new(&self, path: &Path) -> Result<(), AdmissionError> {
        Ok(managed::write_new_public(path, self.text()?.as_bytes())?)
    }

    pub(super) fn replace(&self, path: &Path) -> Result<(), AdmissionError> {
        Ok(managed::replace_public(path, self.text()?.as_bytes())?)
    }

    pub(super) fn text(&self) -> Result<String, AdmissionError> {
        document::write(&JoinBundleFile::from(self))
    }

    /// Checks that the join bundle is for the node with these keys, and that clients would trust
    /// its server certificate at its API address.
    ///
    /// # Errors
    /// [`AdmissionError::OtherKeys`] and [`AdmissionError::Untrusted`].
    pub fn check(&self, keys: &NodeKeys, now: SystemTime) -> Result<(), AdmissionError> {
        self.check_keys(keys)?;
        self.check_chain(now)
    }

    pub(super) fn check_keys(&self, keys: &NodeKeys) -> Result<(), AdmissionError> {
        if &self.peer_key != keys.peer_public() {
            return Err(AdmissionError::OtherKeys("peer"));
        }
        if &self.server_key()? != keys.server_public() {
            return Err(AdmissionError::OtherKeys("server"));
        }
        Ok(())
    }

    /// The public key in the server certificate.
    ///
    /// # Errors
    /// [`AdmissionError::Untrusted`] when the certificate is malformed or its key is not P-256.
    pub fn server_key(&self) -> Result<PeerPublicKey, AdmissionError> {
        public_key_from_pem(&self.server_certificate_chain).map_err(AdmissionError::Untrusted)
    }

    /// Checks that clients that trust the root would trust the certificate at `now`.
    pub(super) fn check_chain(&self, now: SystemTime) -> Result<(), AdmissionError> {
        let chain = &self.server_certificate_chain;
        let host = host_of(&self.api_address)?;
        verify_chain(chain, &self.root_certificate, &host, now)
    }

    /// Checks that the root signed the certificate, whether or not it has expired since.
    pub(super) fn check_signature(&self) -> Result<(), AdmissionError> {
        let untrusted = |why: &dyn ToString| AdmissionError::Untrusted(why.to_string());
        let chain = certificates(&self.server_certificate_chain)?;
        let leaf = chain
            .first()
            .ok_or_else(|| untrusted(&"the certificate chain is empty"))?;
        let (_, parsed) =
            x509_parser::parse_x509_certificate(leaf).map_err(|error| untrusted(&error))?;
        let valid_from = parsed.validity().not_before.timestamp();
        let valid_from = u64::try_from(valid_from).map_err(|error| untrusted(&error))?;
        self.check_chain(UNIX_EPOCH + Duration::from_secs(valid_from))
    }

    /// Whether both certificate chains are the same, apart from the formatting of their PEM.
    pub(super) fn has_same_chain(&self, other: &Self) -> bool {
        let chain = |join_bundle: &Self| certificates(&join_bundle.server_certificate_chain).ok();
        chain(self).is_some_and(|own| Some(own) == chain(other))
    }

    /// Whether both server certificates have the same serial number or the same validity. Two
    /// certificates that were signed separately have neither in common.
    pub(super) fn resembles_certificate_of(&self, other: &Self) -> bool {
        let serial_and_dates = |join_bundle: &Self| {
            let chain = certificates(&join_bundle.server_certificate_chain).ok()?;
            let (_, leaf) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
            let validity = leaf.validity();
            let dates = (
                validity.not_before.timestamp(),
                validity.not_after.timestamp(),
            );
            Some((leaf.raw_serial().to_vec(), dates))
        };
        let (Some(one), Some(two)) = (serial_and_dates(self), serial_and_dates(other)) else {
            return false;
        };
        one.0 == two.0 || one.1 == two.1
    }

    /// The data with which the node creates the cluster, when this is the first node's join bundle.
    ///
    /// # Errors
    /// [`AdmissionError::Settings`].
    pub fn bootstrap(&self) -> Result<Option<chancery_authority::Bootstrap>, AdmissionError> {
        let Some(bootstrap) = &self.bootstrap else {
            return Ok(None);
        };
        Ok(Some(chancery_authority::Bootstrap {
            cluster_id: self.cluster_id,
            settings: bootstrap.settings()?,
            node: self.node_spec(),
            operators: bootstrap.operators(),
            version: Some(chancery_authority::CLUSTER_VERSION),
        }))
    }

    /// This node as the registry stores it.
    #[must_use]
    pub fn node_spec(&self) -> NodeSpec {
        NodeSpec {
            name: self.name.to_string(),
            api_address: self.api_address.clone(),
            peer_address: self.peer_address.clone(),
            peer_key: self.peer_key.clone(),
            check_only: false,
        }
    }

    /// Whether `later` is a join bundle of the same node of the same cluster ID with the same key,
    /// so that it can replace this one.
    #[must_use]
    pub fn is_same_node(&self, later: &Self) -> bool {
        (self.cluster_id, self.node) == (later.cluster_id, later.node)
            && self.peer_key == later.peer_key
    }
}

/// Checks that clients that trust the roots in `trusted` would accept `chain` for `host` at `now`.
pub(super) fn verify_chain(
    chain: &str,
    trusted: &str,
    host: &SubjectName,
    now: SystemTime,
) -> Result<(), AdmissionError> {
    let untrusted = |why: String| AdmissionError::Untrusted(why);
    let mut roots = RootCertStore::empty();
    for root in certificates(trusted)? {
        roots
            .add(root)
            .map_err(|error| untrusted(error.to_string()))?;
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
        .build()
        .map_err(|error| untrusted(error.to_string()))?;
    let chain = certificates(chain)?;
    let (leaf, intermediates) = chain
        .split_first()
        .ok_or_else(|| untrusted("the certificate chain is empty".to_owned()))?;
    let host =
        ServerName::try_from(host.to_string()).map_err(|error| untrusted(error.to_string()))?;
    let now = now
        .duration_since(UNIX_EPOCH)
        .map_err(|error| untrusted(error.to_string()))?;
    verifier
        .verify_server_cert(
            leaf,
            intermediates,
            &host,
            &[],
            UnixTime::since_unix_epoch(now),
        )
        .map_err(|error| untrusted(error.to_string()))?;
    Ok(())
}

fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, AdmissionError> {
    chancery_files::certificates(pem).map_err(|error| AdmissionError::Untrusted(error.to_string()))
}
