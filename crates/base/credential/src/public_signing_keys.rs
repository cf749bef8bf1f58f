//! The public keys under one signing key number.

use crate::p256_key::P256PublicKey;
use crate::public_key::{Ed25519PublicKey, KeyId};
use crate::token_key::TokenKey;

/// The public keys under one signing key number, one for each algorithm.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct PublicSigningKeys {
    /// The key for EdDSA, which is always present.
    pub ed25519: Ed25519PublicKey,
    /// The key for ES256. Some stored signing keys have none.
    pub p256: Option<P256PublicKey>,
}

impl PublicSigningKeys {
    /// The keys, the one for EdDSA first.
    pub fn iter(&self) -> impl Iterator<Item = TokenKey> + use<> {
        let first = TokenKey::Ed25519(self.ed25519);
        std::iter::once(first).chain(self.p256.map(TokenKey::P256))
    }

    /// The key with this id.
    #[must_use]
    pub fn find(&self, id: &KeyId) -> Option<TokenKey> {
        self.iter().find(|key| key.key_id() == *id)
    }

    /// Whether one of the keys has this id.
    #[must_use]
    pub fn contains(&self, id: &KeyId) -> bool {
        self.ed25519.key_id() == *id || self.p256.is_some_and(|key| key.key_id() == *id)
    }
}

impl From<Ed25519PublicKey> for PublicSigningKeys {
    fn from(ed25519: Ed25519PublicKey) -> Self {
        Self {
            ed25519,
            p256: None,
        }
    }
}
