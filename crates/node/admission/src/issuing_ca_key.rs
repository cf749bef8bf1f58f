//! The key of a node's issuing CA, which certifies agents. The node generates it at its first
//! start, and stores it in the same way as its server key: in a plain file, with a passphrase, or
//! in the same token.

use std::{fmt, io::Write as _, path::Path};

use chancery_credential::PeerPublicKey;
use chancery_files::durable;
use chancery_keystore::{CertificateKey, KeyStorage, StoredKey};

use super::{
    error::AdmissionError,
    installed::exists,
    node_keys::{SERVER_KEY_FILE, signer},
    root::random_serial,
};

/// The name of the issuing CA's key file in a node's directory.
pub const ISSUING_CA_KEY_FILE: &str = "issuing-ca.key";

/// The key of a node's issuing CA.
pub struct IssuingCaKey {
    key: StoredKey,
    public: PeerPublicKey,
}

impl IssuingCaKey {
    /// Reads the key from a node's directory, or makes one there.
    ///
    /// # Errors
    /// The key is malformed, other users can read it, or the directory cannot be written to.
    pub fn load_or_create(directory: &Path) -> Result<Self, AdmissionError> {
        let path = directory.join(ISSUING_CA_KEY_FILE);
        if !exists(&path)? {
            return Self::renew(directory);
        }
        let key = StoredKey::open(&path)?;
        let public = signer(&key)?.public().clone();
        Ok(Self { key, public })
    }

    /// Generates a new key that replaces the existing one.
    ///
    /// # Errors
    /// The directory cannot be written to.
    pub fn renew(directory: &Path) -> Result<Self, AdmissionError> {
        let server = directory.join(SERVER_KEY_FILE);
        let key_storage = if exists(&server)? {
            KeyStorage::of(&server)?
        } else {
            KeyStorage::Plain
        };
        // Use a new name, because a hardware token still holds the previous key.
        let (serial, _) = random_serial()?;
        let [first, second, third, ..] = serial;
        let name = format!("ca-{}", hex::encode([first, second, third]));
        let made = key_storage.role(&name).generate()?;
        let path = directory.join(ISSUING_CA_KEY_FILE);
        let next = directory.join(format!("{ISSUING_CA_KEY_FILE}.new"));
        durable::replace(&path, &next, durable::PRIVATE, |file| {
            file.write_all(made.file.as_bytes())
        })
        .map_err(|error| AdmissionError::write(&path, &error))?;
        Self::load_or_create(directory)
    }

    /// The public key.
    #[must_use]
    pub const fn public(&self) -> &PeerPublicKey {
        &self.public
    }

    /// Returns the CA's key as a signer of certificates and revocation lists.
    ///
    /// # Errors
    /// [`AdmissionError::Crypto`]; it cannot happen after [`Self::load_or_create`].
    pub fn for_certificates(&self) -> Result<CertificateKey, AdmissionError> {
        Ok(self.key.for_certificates()?)
    }
}

impl fmt::Debug for IssuingCaKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("IssuingCaKey").field(&self.public).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreachable_key_is_neither_replaced_nor_taken_for_a_plain_one() {
        for name in [ISSUING_CA_KEY_FILE, SERVER_KEY_FILE] {
            let directory = tempfile::tempdir().unwrap();
            std::os::unix::fs::symlink("unmounted/key", directory.path().join(name)).unwrap();
            assert!(
                IssuingCaKey::load_or_create(directory.path()).is_err(),
                "{name}"
            );
        }
    }
}
