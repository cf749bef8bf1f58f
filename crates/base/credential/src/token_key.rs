//! The public key that a token is verified with.

use crate::algorithm::Algorithm;
use crate::p256_key::P256PublicKey;
use crate::public_key::{Ed25519PublicKey, KeyId};

/// A public key that verifies tokens. Its kind decides the algorithm, never the token's header (RFC
/// 8725 §3.1).
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum TokenKey {
    /// For [`Algorithm::EdDsa`].
    Ed25519(Ed25519PublicKey),
    /// For [`Algorithm::Es256`].
    P256(P256PublicKey),
}

impl TokenKey {
    /// The RFC 7638 thumbprint.
    #[must_use]
    pub fn key_id(&self) -> KeyId {
        match self {
            Self::Ed25519(key) => key.key_id(),
            Self::P256(key) => key.key_id(),
        }
    }

    /// The algorithm of its signatures.
    #[must_use]
    pub const fn algorithm(&self) -> Algorithm {
        match self {
            Self::Ed25519(_) => Algorithm::EdDsa,
            Self::P256(_) => Algorithm::Es256,
        }
    }

    pub(crate) fn verify_bytes(&self, bytes: &[u8], signature: &[u8; 64]) -> bool {
        match self {
            Self::Ed25519(key) => key.verify_bytes(bytes, signature),
            Self::P256(key) => key.verify_bytes(bytes, signature),
        }
    }
}

impl From<&Ed25519PublicKey> for TokenKey {
    fn from(key: &Ed25519PublicKey) -> Self {
        Self::Ed25519(*key)
    }
}

impl From<&P256PublicKey> for TokenKey {
    fn from(key: &P256PublicKey) -> Self {
        Self::P256(*key)
    }
}
