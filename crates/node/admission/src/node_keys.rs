//! The two private keys of a node, which are made on the node and never leave it.
//!
//! The peer key identifies the node: other nodes pin it. The server key belongs to the
//! server certificate, which the operator's root signs. Both are P-256. Each has a 0600
//! file in the node's directory, with the key or the name of the token that keeps it.

use std::{fmt, path::Path, sync::Arc};

use chancery_credential::{KeyError, PeerPublicKey, PeerSigningKey};
use chancery_files::{managed::create_private_directory, managed::write_new_private};
use chancery_keystore::{KeyStorage, StoredKey};
use rustls::sign::SigningKey;

use super::error::AdmissionError;

/// The file of the key that authenticates the node to its peers.
pub const PEER_KEY_FILE: &str = "peer.key";
/// The file of the key that authenticates the node to clients.
pub const SERVER_KEY_FILE: &str = "server.key";

/// A node's keys, read into memory.
pub struct NodeKeys {
    peer: Key,
    server: Key,
}

impl NodeKeys {
    /// Makes both keys in a directory, which is created when it is missing.
    ///
    /// # Errors
    /// [`AdmissionError::File`] when the directory has a key already.
    pub fn generate_in(directory: &Path) -> Result<Self, AdmissionError> {
        Self::generate_with_storage(directory, &KeyStorage::Plain)
    }

    /// Generates both keys, stored as `key_storage` specifies. In a hardware token their names end
    /// with `-peer` and `-server`.
    ///
    /// # Errors
    /// As [`Self::generate_in`], and [`AdmissionError::Key`].
    pub fn generate_with_storage(
        directory: &Path,
        key_storage: &KeyStorage,
    ) -> Result<Self, AdmissionError> {
        create_private_directory(directory)?;
        let peer = key_storage.role("peer").generate()?;
        let server = key_storage.role("server").generate()?;
        write_new_private(&directory.join(PEER_KEY_FILE), peer.file.as_bytes())?;
        write_new_private(&directory.join(SERVER_KEY_FILE), server.file.as_bytes())?;
        Ok(Self {
            peer: Key::new(peer.key)?,
            server: Key::new(server.key)?,
        })
    }

    /// Reads both keys.
    ///
    /// # Errors
    /// A key is missing or malformed, or other users can read it.
    pub fn load(directory: &Path) -> Result<Self, AdmissionError> {
        Ok(Self {
            peer: Key::load(&directory.join(PEER_KEY_FILE))?,
            server: Key::load(&directory.join(SERVER_KEY_FILE))?,
        })
    }

    /// The key with which this node signs its messages to its peers and to the cluster.
    #[must_use]
    pub fn peer(&self) -> &PeerSigningKey {
        &self.peer.signing
    }

    /// The peer key for TLS on the peer listener.
    ///
    /// # Errors
    /// [`AdmissionError::Crypto`]; it cannot happen after [`Self::load`].
    pub fn peer_for_tls(&self) -> Result<Arc<dyn SigningKey>, AdmissionError> {
        Ok(self.peer.stored.for_tls()?)
    }

    /// A second signer with the peer key, for a component that signs while the node runs.
    ///
    /// # Errors
    /// As [`Self::peer_for_tls`].
    pub fn peer_signer(&self) -> Result<PeerSigningKey, AdmissionError> {
        signer(&self.peer.stored)
    }

    /// The public half of the peer key, which peers pin.
    #[must_use]
    pub fn peer_public(&self) -> &PeerPublicKey {
        self.peer.signing.public()
    }

    /// The public half of the server key, which the server certificate contains.
    #[must_use]
    pub fn server_public(&self) -> &PeerPublicKey {
        self.server.signing.public()
    }

    pub(super) fn server(&self) -> &PeerSigningKey {
        &self.server.signing
    }
}

impl fmt::Debug for NodeKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeKeys")
            .field("peer", &self.peer_public().thumbprint())
            .field("server", &self.server_public().thumbprint())
            .finish()
    }
}

struct Key {
    stored: StoredKey,
    signing: PeerSigningKey,
}

impl Key {
    fn new(stored: StoredKey) -> Result<Self, AdmissionError> {
        let signing = signer(&stored)?;
        Ok(Self { stored, signing })
    }

    fn load(path: &Path) -> Result<Self, AdmissionError> {
        Self::new(StoredKey::open(path)?).map_err(|error| match error {
            AdmissionError::Crypto(why) => {
                AdmissionError::malformed(&path.display().to_string(), "P-256 private key", why)
            }
            error => error,
        })
    }
}

/// Creates a signer for a key that is in memory or in a hardware token.
pub(super) fn signer(key: &StoredKey) -> Result<PeerSigningKey, AdmissionError> {
    let crypto = |error: KeyError| AdmissionError::Crypto(error.to_string());
    match key {
        StoredKey::Readable(key) => PeerSigningKey::from_pkcs8_der(key.pkcs8_der()).map_err(crypto),
        StoredKey::InToken(key) => {
            let public = PeerPublicKey::from_spki(key.spki()).map_err(crypto)?;
            let key = key.clone();
            let sign = move |message: &[u8]| {
                let signed = key.sign(message);
                signed
                    .inspect_err(|error| tracing::error!(%error, "signing with a node key failed"))
                    .ok()
            };
            Ok(PeerSigningKey::elsewhere(public, Box::new(sign)))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::PermissionsExt};

    use super::*;

    #[test]
    fn node_keys_round_trip_through_two_private_files() {
        let directory = tempfile::tempdir().unwrap();
        let node = directory.path().join("node");
        let made = NodeKeys::generate_in(&node).unwrap();
        let read = NodeKeys::load(&node).unwrap();
        assert_eq!(made.peer_public().spki(), read.peer_public().spki());
        assert_eq!(made.server_public().spki(), read.server_public().spki());
        assert_ne!(made.peer_public().spki(), made.server_public().spki());

        let mut files: Vec<_> = fs::read_dir(&node)
            .unwrap()
            .map(|entry| entry.unwrap().file_name())
            .collect();
        files.sort();
        assert_eq!(files, [PEER_KEY_FILE, SERVER_KEY_FILE]);
        for file in files {
            let mode = fs::metadata(node.join(file)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
        }
    }

    #[test]
    fn existing_node_keys_are_not_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let first = NodeKeys::generate_in(directory.path()).unwrap();
        let again = NodeKeys::generate_in(directory.path());
        assert!(
            matches!(
                again,
                Err(AdmissionError::File(
                    chancery_files::FileError::Exists { .. }
                ))
            ),
            "{again:?}"
        );
        let kept = NodeKeys::load(directory.path()).unwrap();
        assert_eq!(first.peer_public().spki(), kept.peer_public().spki());
    }

    #[test]
    fn debug_output_omits_the_private_keys() {
        let directory = tempfile::tempdir().unwrap();
        let keys = NodeKeys::generate_in(directory.path()).unwrap();
        let printed = format!("{keys:?}");
        assert!(
            !printed.contains("pkcs8") && printed.len() < 300,
            "{printed}"
        );
    }
}
