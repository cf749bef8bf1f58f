//! Storing the public keys of registered principals.

use std::sync::Arc;

use chancery_credential::KeyThumbprint;

use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::public_key::{MAX_PUBLIC_KEY, PublicKeyRecord};
use crate::state::row::{Row, RowKey};
use crate::transition::Transition;

impl Transition<'_> {
    /// Stores the public key for a registered thumbprint. Idempotent.
    pub(crate) fn keep_public_key(&mut self, spki: &[u8]) -> Result<Answer, Rejection> {
        let key = KeyThumbprint::of_spki(spki);
        if spki.len() > MAX_PUBLIC_KEY || !self.state.may_keep_public_key(&key) {
            return Err(Rejection::new(Reason::KeyNotRegistered, key));
        }
        if self.state.public_key(&key).is_none() {
            self.put(Row::PublicKey(Arc::new(PublicKeyRecord {
                key,
                spki: spki.into(),
            })));
        }
        Ok(Answer::Nothing)
    }

    /// Drops the stored public keys that are no longer registered.
    pub(crate) fn drop_public_keys(&mut self) {
        let changed = self.events.iter().filter_map(|event| match event {
            Event::KeyChanged(key) => Some(*key),
            _ => None,
        });
        let is_left = |key: &KeyThumbprint| {
            self.state.public_key(key).is_some() && !self.state.may_keep_public_key(key)
        };
        let left: Vec<KeyThumbprint> = changed.filter(is_left).collect();
        for key in left {
            self.erase(RowKey::PublicKey(key));
        }
    }
}
