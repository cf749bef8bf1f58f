//! How a new key is stored, and what its key file then contains.

use std::{path::Path, sync::Arc};

use chancery_files::{PrivateKey, is_encrypted, read_secret};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use zeroize::Zeroizing;

use crate::{
    error::KeyError,
    passphrase::Passphrase,
    stored::{StoredKey, unlock},
    token::TokenKey,
    uri::TokenUri,
};

/// How a key is kept.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum KeyStorage {
    /// In a file that only its owner can read.
    #[default]
    Plain,
    /// In a file, encrypted with this passphrase.
    Encrypted(Passphrase),
    /// The key is generated in, or imported into, the PKCS #11 token at this URI.
    Token(TokenUri),
    /// In a PKCS #11 token, where another tool has already put it.
    ExistingInToken(TokenUri),
}

/// A key, and the text of the file from which it is opened again. The text is a secret.
#[derive(Debug)]
pub struct KeyWithFile {
    /// The key.
    pub key: StoredKey,
    /// The contents for the key file: PEM, possibly encrypted, or a PKCS #11 URI.
    pub file: Zeroizing<String>,
}

impl KeyStorage {
    /// How the key in `path` is stored, so that a related key can be stored in the same way.
    ///
    /// # Errors
    /// The file cannot be read, or its passphrase is wrong.
    pub fn of(path: &Path) -> Result<Self, KeyError> {
        let text = read_secret(path)?;
        Ok(if TokenUri::is_meant(&text) {
            Self::Token(text.parse()?)
        } else if is_encrypted(&text) {
            Self::Encrypted(unlock(&text, path)?.1)
        } else {
            Self::Plain
        })
    }

    /// The storage for the key with this role. In a PKCS #11 token its label is `OBJECT-ROLE`,
    /// where `OBJECT` is the URI's `object=` or `chancery`.
    #[must_use]
    pub fn role(&self, role: &str) -> Self {
        match self {
            Self::Token(uri) => Self::Token(uri.role(role)),
            Self::ExistingInToken(uri) => Self::ExistingInToken(uri.role(role)),
            other => other.clone(),
        }
    }

    /// Generates a P-256 key in this storage. For `ExistingInToken`, opens the existing key
    /// instead.
    ///
    /// # Errors
    /// The token cannot make the key, or lacks the existing one.
    pub fn generate(&self) -> Result<KeyWithFile, KeyError> {
        match self {
            Self::Token(uri) => return Ok(in_token(TokenKey::generate(uri)?)),
            Self::ExistingInToken(uri) => return Ok(in_token(TokenKey::open(uri)?)),
            Self::Plain | Self::Encrypted(_) => {}
        }
        let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map(Zeroizing::new);
        let pair = pair.map_err(|error| KeyError::Crypto(error.to_string()))?;
        let pem = Zeroizing::new(pair.serialize_pem());
        let key = PrivateKey::from_pem(&pem);
        self.keep(key.map_err(|error| KeyError::Crypto(error.to_string()))?)
    }

    /// Encodes an existing key for this storage, or imports it into the PKCS #11 token. The caller
    /// writes the returned file.
    ///
    /// # Errors
    /// As [`Self::generate`]; some tokens take no keys from outside.
    pub fn keep(&self, key: PrivateKey) -> Result<KeyWithFile, KeyError> {
        let file = match self {
            Self::Token(uri) => return Ok(in_token(TokenKey::import(uri, key.pkcs8_der())?)),
            Self::ExistingInToken(uri) => {
                return Ok(in_token(TokenKey::open_copy(uri, key.pkcs8_der())?));
            }
            Self::Plain => key.to_pem(),
            Self::Encrypted(passphrase) => {
                let encrypted = key.encrypt(passphrase.as_str());
                Zeroizing::new(encrypted.map_err(|error| KeyError::Crypto(error.to_string()))?)
            }
        };
        Ok(KeyWithFile {
            key: StoredKey::Readable(key),
            file,
        })
    }
}

fn in_token(key: TokenKey) -> KeyWithFile {
    KeyWithFile {
        file: Zeroizing::new(format!("{}\n", key.uri())),
        key: StoredKey::InToken(Arc::new(key)),
    }
}
