//! A replica pool's secret file: all that a machine needs to run a replica.

use std::{fmt, path::Path, time::SystemTime};

use chancery_credential::{PeerPublicKey, PrincipalName};
use chancery_files::managed::{create_private_directory, replace_public, write_new_private};
use chancery_keystore::KeyStorage;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::{
    AdmissionError, JoinBundle, NodeCertificate, NodeKeys, Root, SubjectName,
    document::{self, Document},
    installed::{JOIN_BUNDLE_FILE, SERVER_CERTIFICATE_FILE},
    node_keys::{PEER_KEY_FILE, SERVER_KEY_FILE},
    root::crypto,
};

/// The contents of a pool's secret file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PoolSecretFile {
    /// The pool's name.
    pub pool: String,
    /// Where a new replica finds the cluster.
    pub endpoints: Vec<String>,
    /// The root certificates with which a new replica verifies `endpoints`, in PEM, newest first.
    pub root_certificate: String,
    /// The pool's private key, in PEM. A replica uses it to authenticate its join request, and as
    /// its TLS server key.
    private_key: String,
}

impl Document for PoolSecretFile {
    const KIND: &'static str = "chancery pool secret";
    const NAME: &'static str = "pool secret";
    const VERSION: u64 = 1;
}

impl PoolSecretFile {
    /// Creates a secret with a new key.
    ///
    /// # Errors
    /// [`AdmissionError::Key`].
    pub fn generate(
        pool: &PrincipalName,
        endpoints: Vec<String>,
        root: &Root,
    ) -> Result<Self, AdmissionError> {
        Ok(Self {
            pool: pool.to_string(),
            endpoints,
            root_certificate: root.trusted_pem(),
            private_key: KeyStorage::Plain.generate()?.file.to_string(),
        })
    }

    /// Reads a secret file.
    ///
    /// # Errors
    /// The file is missing or malformed, or other users can read it.
    pub fn read(path: &Path) -> Result<Self, AdmissionError> {
        Self::parse(
            &path.display().to_string(),
            &chancery_files::read_secret(path)?,
        )
    }

    /// Parses the text of a secret file. `origin` names the file in error messages.
    ///
    /// # Errors
    /// The text is malformed.
    pub fn parse(origin: &str, text: &str) -> Result<Self, AdmissionError> {
        let secret: Self = document::parse(origin, text)?;
        let malformed =
            |_| AdmissionError::malformed(origin, Self::NAME, "its private key is damaged");
        secret.public_key().map_err(malformed)?;
        Ok(secret)
    }

    /// The text of the file.
    ///
    /// # Errors
    /// The secret cannot be serialized.
    pub fn text(&self) -> Result<Zeroizing<String>, AdmissionError> {
        document::write(self).map(Zeroizing::new)
    }

    /// The private key, in PEM.
    #[must_use]
    pub fn private_key(&self) -> &str {
        &self.private_key
    }

    /// The public half of the key.
    ///
    /// # Errors
    /// The key is not a P-256 key.
    pub fn public_key(&self) -> Result<PeerPublicKey, AdmissionError> {
        let key = rcgen::KeyPair::from_pem(&self.private_key).map_err(crypto)?;
        PeerPublicKey::from_spki(&rcgen::PublicKeyData::subject_public_key_info(&key))
            .map_err(crypto)
    }

    /// Signs the server certificate that the pool's replicas share. It gets the same issuer and
    /// cross-certificates as `member_chain`, the certificate chain of an existing node.
    ///
    /// # Errors
    /// As [`Root::sign_like`].
    pub fn certify(
        &self,
        root: &Root,
        member_chain: &str,
        names: &[SubjectName],
        now: SystemTime,
    ) -> Result<String, AdmissionError> {
        let certificate = NodeCertificate {
            chain: member_chain,
            name: &self.pool.parse().map_err(crypto)?,
            api_address: &nominal_address(names)?,
        };
        Ok(root
            .for_bundle(certificate, &self.public_key()?, names, now)?
            .0)
    }

    /// Creates a replica's keys in `directory`: a new peer key, and a copy of the pool's key as its
    /// server key.
    ///
    /// # Errors
    /// [`AdmissionError::File`].
    pub fn create_keys(&self, directory: &Path) -> Result<NodeKeys, AdmissionError> {
        create_private_directory(directory)?;
        write_new_private(
            &directory.join(PEER_KEY_FILE),
            KeyStorage::Plain.generate()?.file.as_bytes(),
        )?;
        write_new_private(
            &directory.join(SERVER_KEY_FILE),
            self.private_key.as_bytes(),
        )?;
        NodeKeys::load(directory)
    }
}

impl Drop for PoolSecretFile {
    fn drop(&mut self) {
        zeroize::Zeroize::zeroize(&mut self.private_key);
    }
}

impl fmt::Debug for PoolSecretFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PoolSecretFile")
            .field("pool", &self.pool)
            .finish_non_exhaustive()
    }
}

/// Returns a stand-in `host:port` address for a pool, because signing or verifying a server
/// certificate requires a node's address. A pool has no such address: clients reach its replicas
/// through a load balancer. The host is the first of `names`.
///
/// # Errors
/// `names` is empty.
pub fn nominal_address(names: &[SubjectName]) -> Result<String, AdmissionError> {
    let name = names
        .first()
        .ok_or_else(|| AdmissionError::Name(String::new()))?;
    Ok(format!("{name}:443"))
}

impl JoinBundle {
    /// Installs the pool's current server certificate. Its root is not checked: the chain comes from
    /// the replicated state, and may be from a root that this replica does not know yet.
    ///
    /// # Errors
    /// The certificate is for another key, or a file cannot be written.
    pub fn adopt_pool_certificate(directory: &Path, chain: &str) -> Result<(), AdmissionError> {
        let adopted = Self {
            server_certificate_chain: chain.to_owned(),
            ..Self::load(directory)?
        };
        adopted.check_keys(&NodeKeys::load(directory)?)?;
        replace_public(&directory.join(SERVER_CERTIFICATE_FILE), chain.as_bytes())?;
        adopted.replace(&directory.join(JOIN_BUNDLE_FILE))
    }
}
