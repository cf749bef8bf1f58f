//! A private key, opened from its key file.

use std::{path::Path, sync::Arc};

use chancery_files::{InvalidKey, PrivateKey, is_encrypted, read_secret};
use rcgen::{KeyPair, PublicKeyData, SignatureAlgorithm};
use rustls::{
    SignatureAlgorithm as TlsAlgorithm, SignatureScheme,
    crypto::aws_lc_rs::sign::any_supported_type,
    pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer, SubjectPublicKeyInfoDer},
    sign::{Signer, SigningKey},
};
use tokio::runtime::{Handle, RuntimeFlavor};
use zeroize::Zeroizing;

use crate::{
    error::KeyError,
    passphrase::{self, Passphrase, Source},
    token::TokenKey,
    uri::TokenUri,
};

/// A private key opened from a key file. It is either in memory or in a PKCS #11 token.
#[derive(Debug)]
pub enum StoredKey {
    /// The file has the key, which is in memory now.
    Readable(PrivateKey),
    /// The file names a key in a token.
    InToken(Arc<TokenKey>),
}

impl StoredKey {
    /// Reads a key file. A passphrase or a PIN comes from the file that `CHANCERY_PASSPHRASE_FILE`
    /// or the URI names, from the service manager, or from the terminal.
    ///
    /// # Errors
    /// The file cannot be read or others can read it, the passphrase is wrong, or the token does not
    /// have the key.
    pub fn open(path: &Path) -> Result<Self, KeyError> {
        Self::read(&read_secret(path)?, path)
    }

    fn read(text: &str, path: &Path) -> Result<Self, KeyError> {
        let invalid = |why| KeyError::Invalid {
            path: path.display().to_string(),
            why,
        };
        if TokenUri::is_meant(text) {
            let key = TokenKey::open(&text.parse()?)?;
            return Ok(Self::InToken(Arc::new(key)));
        }
        if is_encrypted(text) {
            return Ok(Self::Readable(unlock(text, path)?.0));
        }
        let key = PrivateKey::from_pem(text).map_err(invalid)?;
        Ok(Self::Readable(key))
    }

    /// Returns this key as a signer of certificates and revocation lists.
    ///
    /// # Errors
    /// [`KeyError::Crypto`] for a key of an unusual kind.
    pub fn for_certificates(&self) -> Result<CertificateKey, KeyError> {
        Ok(match self {
            Self::Readable(key) => {
                let key = KeyPair::try_from(key.pkcs8_der());
                let key = key.map_err(|error| KeyError::Crypto(error.to_string()))?;
                CertificateKey::Readable(Zeroizing::new(key))
            }
            Self::InToken(key) => CertificateKey::InToken(key.clone()),
        })
    }

    /// Whether both are the same key, wherever each is stored.
    ///
    /// # Errors
    /// As [`Self::for_certificates`].
    pub fn is_same_as(&self, other: &Self) -> Result<bool, KeyError> {
        Ok(self.for_certificates()?.der_bytes() == other.for_certificates()?.der_bytes())
    }

    /// The key for TLS handshakes.
    ///
    /// # Errors
    /// [`KeyError::Crypto`] for a key that TLS does not use.
    pub fn for_tls(&self) -> Result<Arc<dyn SigningKey>, KeyError> {
        match self {
            Self::Readable(key) => {
                let key = PrivatePkcs8KeyDer::from(key.pkcs8_der().to_vec());
                let key = Zeroizing::new(PrivateKeyDer::Pkcs8(key));
                any_supported_type(&key).map_err(|error| KeyError::Crypto(error.to_string()))
            }
            Self::InToken(key) => Ok(Arc::new(TlsKey(key.clone()))),
        }
    }
}

/// Decrypts a key, and returns its passphrase, too.
pub(crate) fn unlock(text: &str, path: &Path) -> Result<(PrivateKey, Passphrase), KeyError> {
    let what = format!("`{}`", path.display());
    let mut again = false;
    loop {
        let (passphrase, source) = passphrase::ask(&what, again)?;
        match PrivateKey::decrypt(text, passphrase.as_str()) {
            Ok(key) => return Ok((key, passphrase)),
            Err(InvalidKey::Passphrase) if source == Source::Remembered => again = true,
            Err(why) => {
                let path = path.display().to_string();
                return Err(KeyError::Invalid { path, why });
            }
        }
    }
}

/// A key that signs certificates.
pub enum CertificateKey {
    /// A certificate-signing key that is held in memory.
    Readable(Zeroizing<KeyPair>),
    /// A certificate-signing key that stays in a PKCS #11 token.
    InToken(Arc<TokenKey>),
}

impl PublicKeyData for CertificateKey {
    fn der_bytes(&self) -> &[u8] {
        match self {
            Self::Readable(key) => key.der_bytes(),
            Self::InToken(key) => key.der_bytes(),
        }
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        match self {
            Self::Readable(key) => PublicKeyData::algorithm(&**key),
            Self::InToken(key) => key.algorithm(),
        }
    }
}

impl rcgen::SigningKey for CertificateKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        match self {
            Self::Readable(key) => rcgen::SigningKey::sign(&**key, message),
            Self::InToken(key) => key.sign(message).map_err(|_| rcgen::Error::RemoteKeyError),
        }
    }
}

/// Runs blocking work, such as a PKCS #11 call, on this thread. A multi-thread Tokio runtime moves
/// other tasks off the thread first; a current-thread runtime stalls until the work is done.
fn blocking<T>(work: impl FnOnce() -> T) -> T {
    let runtime = Handle::try_current().map(|handle| handle.runtime_flavor());
    match runtime {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// A key in a token, for TLS.
#[derive(Debug)]
struct TlsKey(Arc<TokenKey>);

impl SigningKey for TlsKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let fits = offered.contains(&SignatureScheme::ECDSA_NISTP256_SHA256);
        fits.then(|| Box::new(Self(self.0.clone())) as Box<dyn Signer>)
    }

    fn algorithm(&self) -> TlsAlgorithm {
        TlsAlgorithm::ECDSA
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.0.spki().into())
    }
}

impl Signer for TlsKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rustls::Error> {
        let signed = blocking(|| self.0.sign(message));
        signed.map_err(|error| rustls::Error::General(error.to_string()))
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP256_SHA256
    }
}
