//! The public keys of registered principals. A registration stores only a key's thumbprint, which
//! is enough for TLS because the handshake carries the public key. Verifying any other signature
//! needs the public key itself.

mod transitions;

use std::sync::Arc;

use chancery_credential::KeyThumbprint;

use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::key_holders::Holder;
use crate::state::validate::{Broken, ensure};

/// The largest public key, bytes of its SubjectPublicKeyInfo.
pub(crate) const MAX_PUBLIC_KEY: usize = 1024;

/// A stored public key. It is looked up by its own hash, so the sender cannot substitute another
/// key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKeyRecord {
    /// The primary key: the SHA-256 of `spki`. A principal or an instance has it.
    pub key: KeyThumbprint,
    /// SubjectPublicKeyInfo (RFC 5280 §4.1), DER.
    pub spki: Box<[u8]>,
}

impl PublicKeyRecord {
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self { key, spki } = self;
        out.fixed(key.as_bytes());
        out.bytes(spki);
    }

    pub(crate) fn validate(&self) -> Result<(), Broken> {
        let is_named = KeyThumbprint::of_spki(&self.spki) == self.key;
        ensure(
            is_named && self.spki.len() <= MAX_PUBLIC_KEY,
            format_args!("the stored public key {} is invalid", self.key),
        )
    }
}

impl State {
    /// The public half of a registered key, if it was given.
    #[must_use]
    pub fn public_key(&self, key: &KeyThumbprint) -> Option<&Arc<PublicKeyRecord>> {
        self.tables.public_keys.get(key)
    }

    /// Whether the key belongs to an agent, an instance or a service, whose public keys are kept.
    pub(crate) fn may_keep_public_key(&self, key: &KeyThumbprint) -> bool {
        matches!(
            self.holder(key),
            Some(Holder::Agent(_) | Holder::Instance(_) | Holder::Service(_))
        )
    }
}
