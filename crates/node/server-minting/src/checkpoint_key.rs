//! The Ed25519 key with which this node signs checkpoints of the issuance logs. It has its own
//! file, because only auditors rely on it: it does not authenticate the node to the cluster.

use std::{io, path::Path};

use chancery_credential::SigningKey;
use chancery_files::{FileError, managed::write_new_private, read_secret};
use chancery_transparency::{Checkpoint, Note, VerifierKey, sign};
use pem::Pem;
use thiserror::Error;
use zeroize::Zeroizing;

use crate::signing_keys::key_page;

/// The key's file name, in the node's directory.
const FILE: &str = "checkpoint.key";
const LABEL: &str = "PRIVATE KEY";
/// PKCS#8 for an Ed25519 key (RFC 8410 §7), up to the 32 bytes of the seed.
const PKCS8: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// Why the key cannot be loaded.
#[derive(Debug, Error)]
pub enum CheckpointKeyError {
    /// The file cannot be read or written.
    #[error(transparent)]
    File(#[from] FileError),
    /// The file at this path is not a valid Ed25519 checkpoint key.
    #[error(
        "`{0}` is not the Ed25519 checkpoint key that this node created: restore the file, or \
         remove it so that the node creates a new key, which auditors must then add to their \
         trusted keys"
    )]
    Invalid(String),
    /// The system gave no memory or no entropy.
    #[error("could not get {what} from the operating system: {source}")]
    System {
        /// The resource that was unavailable.
        what: &'static str,
        /// An I/O error.
        source: io::Error,
    },
}

/// The key that signs this node's checkpoints.
pub struct CheckpointKey(SigningKey);

impl CheckpointKey {
    /// Reads the key; makes it at the first start.
    ///
    /// # Errors
    /// The file cannot be written, or holds something else.
    pub fn load(directory: &Path) -> Result<Self, CheckpointKeyError> {
        let path = directory.join(FILE);
        // If the file exists but cannot be examined, the write fails: it never replaces a file.
        if !path.exists() {
            write_new_private(&path, new_key()?.as_bytes())?;
        }
        let text = read_secret(&path)?;
        let broken = || CheckpointKeyError::Invalid(path.display().to_string());
        let seed = seed_of(&text).ok_or_else(broken)?;
        let page = key_page().map_err(|source| CheckpointKeyError::System {
            what: "memory",
            source,
        })?;
        let copied = SigningKey::draw(Box::new(page), |to| {
            to.copy_from_slice(&*seed);
            Ok::<_, CheckpointKeyError>(())
        });
        copied.map(Self)
    }

    /// Signs a checkpoint. Returns the signed note and the public key; `None` if the log's name is
    /// not valid in a note.
    pub fn sign(&self, checkpoint: &Checkpoint) -> Option<(Note, VerifierKey)> {
        let public = VerifierKey::new(&checkpoint.origin, self.0.public())?;
        let note = sign(&checkpoint.to_string(), &checkpoint.origin, &self.0)?;
        Some((note, public))
    }
}

fn new_key() -> Result<Zeroizing<String>, CheckpointKeyError> {
    let mut der = Zeroizing::new([0; 48]);
    let (head, seed) = der.split_at_mut(PKCS8.len());
    head.copy_from_slice(&PKCS8);
    getrandom::fill(seed).map_err(|error| CheckpointKeyError::System {
        what: "entropy",
        source: io::Error::other(error),
    })?;
    Ok(Zeroizing::new(pem::encode(&Pem::new(LABEL, der.to_vec()))))
}

fn seed_of(text: &str) -> Option<Zeroizing<[u8; 32]>> {
    let der = Zeroizing::new(pem::parse(text).ok()?.into_contents());
    let seed = der.strip_prefix(&PKCS8)?;
    Some(Zeroizing::new(seed.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use chancery_transparency::TreeHead;

    use super::*;

    #[test]
    fn the_key_is_generated_once_and_an_invalid_file_is_rejected() {
        let home = tempfile::tempdir().unwrap();
        let load = || CheckpointKey::load(home.path());
        let checkpoint = Checkpoint {
            origin: "example.org/log".to_owned(),
            tree: TreeHead {
                size: 1,
                root: [1; 32],
            },
        };
        let (first, again) = (load().unwrap(), load().unwrap());
        let (note, _) = first.sign(&checkpoint).unwrap();
        let (_, public) = again.sign(&checkpoint).unwrap();
        assert_eq!(note.is_signed_by(&public), Some(true));

        let path = home.path().join(FILE);
        fs::write(&path, "something else").unwrap();
        let refused = load().map(drop).unwrap_err();
        assert!(
            matches!(refused, CheckpointKeyError::Invalid(_)),
            "{refused}"
        );
        assert!(refused.to_string().contains("checkpoint.key"), "{refused}");
    }
}
