//! Private keys in the formats that other tools write.

use std::fmt;

use pkcs8::{
    AlgorithmIdentifierRef, EncryptedPrivateKeyInfoRef, ObjectIdentifier, PrivateKeyInfoRef,
    SecretDocument,
    der::{Decode, asn1::AnyRef, asn1::OctetStringRef},
};
use rustls_pki_types::{PrivateKeyDer, pem::PemObject};
use sec1::{EcParameters, EcPrivateKey};
use thiserror::Error;
use zeroize::Zeroizing;

use crate::text::pem_lines;

/// The `rsaEncryption` OID (RFC 8017 A.1).
const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
/// The `id-ecPublicKey` OID (RFC 5480 §2.1.1).
const EC: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
/// The private key length and OID of P-256, P-384 and P-521 (RFC 5480 §2.1.1.1).
const CURVES: [(usize, ObjectIdentifier); 3] = [
    (32, ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7")),
    (48, ObjectIdentifier::new_unwrap("1.3.132.0.34")),
    (66, ObjectIdentifier::new_unwrap("1.3.132.0.35")),
];

/// Why a text holds no usable private key. The message never repeats any of the text.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum InvalidKey {
    /// The key is encrypted with a passphrase.
    #[error(
        "the key is encrypted: write an unencrypted copy that only you can read, with `umask 077; \
         openssl pkey -in KEY -out PLAIN`, and use that copy"
    )]
    Encrypted,
    /// The passphrase is wrong.
    #[error("the passphrase is wrong, or the file is damaged")]
    Passphrase,
    /// The key is encrypted in a way that this build does not read.
    #[error(
        "the key is encrypted in a legacy format: convert it with `umask 077; openssl pkcs8 -topk8 \
         -in KEY -out NEW`, and use the new file"
    )]
    OldEncryption,
    /// The key is in the format of OpenSSH.
    #[error(
        "the file contains an SSH key, not a TLS key: generate a TLS key with `chancery agent key \
         DIR`"
    )]
    OpenSsh,
    /// The text holds no private key. The string says what was found instead.
    #[error(
        "the file contains no private key ({0}): a PEM private key begins with `-----BEGIN PRIVATE \
         KEY-----`, or with `EC` or `RSA` before `PRIVATE`"
    )]
    Missing(String),
    /// The key is truncated or altered.
    #[error("the key is damaged: copy the file again")]
    Damaged,
    /// The key is on a curve that TLS does not support.
    #[error("the key uses an elliptic curve that TLS does not use: generate a P-256 key")]
    Curve,
}

const ENCRYPTED: &str = "ENCRYPTED PRIVATE KEY";

/// Whether a text holds a private key that has a passphrase.
#[must_use]
pub fn is_encrypted(text: &str) -> bool {
    let legacy = |line: &str| line.starts_with("Proc-Type:") && line.contains("ENCRYPTED");
    let lines = pem_lines(text);
    (lines.lines()).any(|line| line.contains(ENCRYPTED) || legacy(line))
}

/// A private key of any algorithm, as PKCS#8 (RFC 5958). It is wiped when dropped.
pub struct PrivateKey(SecretDocument);

impl PrivateKey {
    /// Reads the first private key in a PEM text: PKCS#8, SEC 1 (RFC 5915) with or without
    /// its parameters in front, or PKCS#1 (RFC 8017). Certificates in the text are ignored.
    ///
    /// # Errors
    /// The error names what was found instead, and how to make a usable key.
    pub fn from_pem(text: &str) -> Result<Self, InvalidKey> {
        let lines = pem_lines(text);
        let labels: Vec<&str> = lines
            .lines()
            .filter_map(|line| line.strip_prefix("-----BEGIN ")?.strip_suffix("-----"))
            .collect();
        if is_encrypted(&lines) {
            return Err(InvalidKey::Encrypted);
        }
        if labels.contains(&"OPENSSH PRIVATE KEY") {
            return Err(InvalidKey::OpenSsh);
        }
        if !labels.iter().any(|label| label.ends_with("PRIVATE KEY")) {
            return Err(InvalidKey::Missing(match labels.first() {
                Some(label) => format!("the file's first PEM block is a {label}"),
                None => "the file is not in PEM format".to_owned(),
            }));
        }
        let found = PrivateKeyDer::from_pem_slice(lines.as_bytes());
        let found = Zeroizing::new(found.map_err(|_| InvalidKey::Damaged)?);
        match &*found {
            PrivateKeyDer::Pkcs8(key) => {
                let key = PrivateKeyInfoRef::try_from(key.secret_pkcs8_der());
                Self::encode(&key.map_err(|_| InvalidKey::Damaged)?)
            }
            PrivateKeyDer::Pkcs1(key) => Self::wrap(RSA, AnyRef::NULL, key.secret_pkcs1_der()),
            PrivateKeyDer::Sec1(key) => Self::from_sec1(key.secret_sec1_der()),
            _ => Err(InvalidKey::Damaged),
        }
    }

    /// Reads a private key that has a passphrase: PKCS#8 with PBES2 (RFC 8018 §6.2), as `openssl
    /// genpkey -aes256` and [`Self::encrypt`] write it.
    ///
    /// # Errors
    /// [`InvalidKey::Passphrase`], or the error says how to encrypt the key again.
    pub fn decrypt(text: &str, passphrase: &str) -> Result<Self, InvalidKey> {
        let blocks = pem::parse_many(pem_lines(text).as_bytes());
        let blocks = blocks.map_err(|_| InvalidKey::Damaged)?;
        let Some(block) = blocks.iter().find(|block| block.tag() == ENCRYPTED) else {
            return Err(InvalidKey::OldEncryption);
        };
        let key = EncryptedPrivateKeyInfoRef::from_der(block.contents());
        let key = key.map_err(|_| InvalidKey::OldEncryption)?;
        let opened = key.decrypt(passphrase);
        let opened = opened.map_err(|_| InvalidKey::Passphrase)?;
        let key = PrivateKeyInfoRef::from_der(opened.as_bytes());
        Self::encode(&key.map_err(|_| InvalidKey::Passphrase)?)
    }

    /// The key in PEM (RFC 7468 §10), which is a secret.
    #[must_use]
    pub fn to_pem(&self) -> Zeroizing<String> {
        let block = pem::Pem::new("PRIVATE KEY", self.pkcs8_der());
        let text = Zeroizing::new(pem::encode(&block));
        drop(Zeroizing::new(block.into_contents()));
        text
    }

    /// The key in PEM, encrypted with a passphrase (scrypt and AES-256).
    ///
    /// # Errors
    /// This machine has no random numbers.
    pub fn encrypt(&self, passphrase: &str) -> Result<String, InvalidKey> {
        let key = PrivateKeyInfoRef::from_der(self.pkcs8_der());
        let key = key.map_err(|_| InvalidKey::Damaged)?;
        let encrypted = key.encrypt(passphrase);
        let encrypted = encrypted.map_err(|_| InvalidKey::Damaged)?;
        Ok(pem::encode(&pem::Pem::new(ENCRYPTED, encrypted.as_bytes())))
    }

    fn from_sec1(sec1: &[u8]) -> Result<Self, InvalidKey> {
        let key = EcPrivateKey::from_der(sec1).map_err(|_| InvalidKey::Damaged)?;
        let by_length = CURVES
            .iter()
            .find(|(length, _)| *length == key.private_key.len());
        let curve = match key.parameters {
            Some(EcParameters::NamedCurve(curve)) => curve,
            None => by_length.ok_or(InvalidKey::Curve)?.1,
        };
        if !CURVES.iter().any(|(_, known)| *known == curve) {
            return Err(InvalidKey::Curve);
        }
        Self::wrap(EC, AnyRef::from(&curve), sec1)
    }

    fn wrap(
        algorithm: ObjectIdentifier,
        parameters: AnyRef<'_>,
        key: &[u8],
    ) -> Result<Self, InvalidKey> {
        let algorithm = AlgorithmIdentifierRef {
            oid: algorithm,
            parameters: Some(parameters),
        };
        let key = OctetStringRef::new(key).map_err(|_| InvalidKey::Damaged)?;
        Self::encode(&PrivateKeyInfoRef::new(algorithm, key))
    }

    fn encode(key: &PrivateKeyInfoRef<'_>) -> Result<Self, InvalidKey> {
        let document = SecretDocument::encode_msg(key);
        document.map(Self).map_err(|_| InvalidKey::Damaged)
    }

    /// The key as PKCS#8 in DER, which is a secret.
    #[must_use]
    pub fn pkcs8_der(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PrivateKey").finish_non_exhaustive()
    }
}
