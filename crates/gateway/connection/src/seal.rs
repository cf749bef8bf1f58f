//! Seals a connection's secret to the gateways' public key, with HPKE (RFC 9180) in base mode. The
//! trust domain and the whole connection are associated data, so a secret cannot be moved to other
//! hosts or to another cluster.

use std::{fmt, str::FromStr};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use chancery_client::v1;
use prost::Message;
use rustls::crypto::{
    aws_lc_rs::hpke::DH_KEM_X25519_HKDF_SHA256_CHACHA20_POLY1305 as SUITE,
    hpke::{EncapsulatedSecret, Hpke, HpkePrivateKey, HpkePublicKey},
};
use sha2::{Digest, Sha256};
use thiserror::Error;
use zeroize::Zeroizing;

/// The longest secret.
pub const MAX_SECRET_BYTES: usize = 12 * 1024;

const INFO: &[u8] = b"chancery connection secret v1";
const KEY_BYTES: usize = 32;
const PUBLIC_PREFIX: &str = "chancery-sealing-key-1-";
const PRIVATE_PREFIX: &str = "CHANCERY-SECRET-SEALING-KEY-1-";

/// Why a key cannot be read, or a secret cannot be sealed or opened.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum SealError {
    /// The text is not a public key.
    #[error(
        "this is not a complete public sealing key: copy the line that begins with \
         `{PUBLIC_PREFIX}` from the output of `chancery gateway init` or `chancery gateway keys`"
    )]
    PublicKey,
    /// The text is not a private key.
    #[error("this is not a private sealing key, or it is damaged")]
    PrivateKey,
    /// The secret is empty or too long.
    #[error("a secret must have 1 to {MAX_SECRET_BYTES} bytes")]
    Length,
    /// The ciphertext does not belong to this key, connection and trust domain.
    #[error("the secret was sealed for another key, connection or trust domain, or was altered")]
    Mismatch,
    /// The cryptography library failed.
    #[error("the cryptography library failed: {0}")]
    Library(String),
}

/// The key to which operators seal secrets. Its text form has a checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicSealingKey([u8; KEY_BYTES]);

impl PublicSealingKey {
    /// The id by which a sealed secret names the key.
    #[must_use]
    pub fn id(&self) -> String {
        hex::encode(Sha256::digest(self.0).get(..8).unwrap_or_default())
    }

    /// Seals `secret` for exactly this connection and trust domain.
    ///
    /// # Errors
    /// [`SealError::Length`] or [`SealError::Library`].
    pub fn seal(
        &self,
        trust_domain: &str,
        spec: &v1::ConnectionSpec,
        secret: &[u8],
    ) -> Result<v1::SealedSecret, SealError> {
        if !(1..=MAX_SECRET_BYTES).contains(&secret.len()) {
            return Err(SealError::Length);
        }
        let (data, key) = (associated_data(trust_domain, spec), self.0.to_vec());
        let sealed = SUITE.seal(INFO, &data, secret, &HpkePublicKey(key));
        let (encapsulated, ciphertext) = sealed.map_err(library)?;
        Ok(v1::SealedSecret {
            key_id: self.id(),
            ciphertext: [encapsulated.0, ciphertext].concat(),
        })
    }
}

impl fmt::Display for PublicSealingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PUBLIC_PREFIX}{}-{}", self.id(), hex::encode(self.0))
    }
}

impl FromStr for PublicSealingKey {
    type Err = SealError;

    fn from_str(text: &str) -> Result<Self, SealError> {
        let parse = || {
            let (id, digits) = text.trim().strip_prefix(PUBLIC_PREFIX)?.split_once('-')?;
            let key = Self(hex::decode(digits).ok()?.try_into().ok()?);
            (key.id() == id).then_some(key)
        };
        parse().ok_or(SealError::PublicKey)
    }
}

/// A private key that decrypts sealed secrets. Only gateways have it.
pub struct SealingKey {
    private: HpkePrivateKey,
    public: PublicSealingKey,
}

impl SealingKey {
    /// Generates a key.
    ///
    /// # Errors
    /// [`SealError::Library`].
    pub fn generate() -> Result<Self, SealError> {
        let (public, private) = SUITE.generate_key_pair().map_err(library)?;
        let public = public.0.try_into().map_err(|_| SealError::PublicKey)?;
        Ok(Self {
            private,
            public: PublicSealingKey(public),
        })
    }

    /// Reads what [`to_secret_text`](Self::to_secret_text) wrote.
    ///
    /// # Errors
    /// [`SealError::PrivateKey`].
    pub fn from_secret_text(text: &str) -> Result<Self, SealError> {
        let parse = || {
            let encoded = text.trim().strip_prefix(PRIVATE_PREFIX)?;
            let bytes = Zeroizing::new(URL_SAFE_NO_PAD.decode(encoded).ok()?);
            let (private, public) = bytes.split_at_checked(KEY_BYTES)?;
            let key = Self {
                private: private.to_vec().into(),
                public: PublicSealingKey(public.try_into().ok()?),
            };
            // Check that the private and public keys match, by sealing and decrypting a message.
            let spec = v1::ConnectionSpec::default();
            let sealed = key.public.seal("", &spec, b"check").ok()?;
            key.open("", &spec, &sealed).is_ok().then_some(key)
        };
        parse().ok_or(SealError::PrivateKey)
    }

    /// The key as one line of text. Store it only in a file that its owner alone can read.
    #[must_use]
    pub fn to_secret_text(&self) -> Zeroizing<String> {
        let bytes = Zeroizing::new([self.private.secret_bytes(), &self.public.0].concat());
        let encoded = Zeroizing::new(URL_SAFE_NO_PAD.encode(&*bytes));
        Zeroizing::new([PRIVATE_PREFIX, &encoded, "\n"].concat())
    }

    /// The matching public key.
    #[must_use]
    pub const fn public(&self) -> &PublicSealingKey {
        &self.public
    }

    /// Decrypts a secret that was sealed for this connection and trust domain.
    ///
    /// # Errors
    /// [`SealError::Mismatch`].
    pub fn open(
        &self,
        trust_domain: &str,
        spec: &v1::ConnectionSpec,
        sealed: &v1::SealedSecret,
    ) -> Result<Zeroizing<Vec<u8>>, SealError> {
        let parts = sealed.ciphertext.split_at_checked(KEY_BYTES);
        let (encapsulated, ciphertext) = parts.ok_or(SealError::Mismatch)?;
        let encapsulated = EncapsulatedSecret(encapsulated.to_vec());
        let data = associated_data(trust_domain, spec);
        let opened = SUITE.open(&encapsulated, INFO, &data, ciphertext, &self.private);
        opened.map(Zeroizing::new).map_err(|_| SealError::Mismatch)
    }
}

impl fmt::Debug for SealingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SealingKey({})", self.public.id())
    }
}

/// The trust domain, a zero byte, and the connection in protobuf with its fields in order. A gateway
/// drops fields that it does not know, so it cannot open the secret of a connection that uses them.
fn associated_data(trust_domain: &str, spec: &v1::ConnectionSpec) -> Vec<u8> {
    [trust_domain.as_bytes(), &[0], &spec.encode_to_vec()].concat()
}

fn library(error: rustls::Error) -> SealError {
    SealError::Library(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(host: &str) -> v1::ConnectionSpec {
        v1::ConnectionSpec {
            name: "api".to_owned(),
            upstreams: vec![v1::Upstream {
                host: host.to_owned(),
                port: 443,
                credential: Some(v1::upstream::Credential::BasicUser(String::new())),
            }],
            ..v1::ConnectionSpec::default()
        }
    }

    #[test]
    fn a_secret_opens_only_for_its_key_connection_and_trust_domain() {
        let key = SealingKey::generate().unwrap();
        let key = SealingKey::from_secret_text(&key.to_secret_text()).unwrap();
        let public: PublicSealingKey = key.public().to_string().parse().unwrap();
        let sealed = public.seal("a.org", &spec("a"), b"secret").unwrap();
        assert_eq!(*key.open("a.org", &spec("a"), &sealed).unwrap(), b"secret");
        let other = SealingKey::generate().unwrap();
        for (key, domain, host) in [
            (&key, "a.org", "b"),
            (&key, "b.org", "a"),
            (&other, "a.org", "a"),
        ] {
            let opened = key.open(domain, &spec(host), &sealed);
            assert_eq!(opened.err(), Some(SealError::Mismatch));
        }
    }

    /// Stored secrets depend on these bytes.
    #[test]
    fn the_associated_data_never_changes() {
        let data = hex::encode(associated_data("t", &spec("h")));
        assert_eq!(data, "74000a0361706912080a016810bb032200");
    }

    #[test]
    fn a_mistyped_key_is_refused() {
        let key = SealingKey::generate().unwrap();
        let mut text = key.public().to_string();
        let last = text.pop().unwrap();
        text.push(if last == '0' { '1' } else { '0' });
        assert_eq!(text.parse::<PublicSealingKey>(), Err(SealError::PublicKey));
        assert!(key.to_secret_text().parse::<PublicSealingKey>().is_err());
    }
}
