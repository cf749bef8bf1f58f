//! Checks that every serving node gets the shared signing key, and that quarantining a node revokes
//! every shared key that it has held.

use std::{collections::BTreeMap, sync::Arc};

use chancery_authority::{SigningKeyStatus, State};
use chancery_credential::SigningKeyNumber;
use chancery_server_minting::signing_keys::PersistentSigningKey;

use crate::service::Service;

/// The longest that a node may serve without the shared key, in microseconds. It allows for the 30
/// seconds that voters wait for unreachable nodes before they replace a lost key.
const LIMIT_US: u64 = 50_000_000;

/// Records which nodes have held which shared keys. Maps `(node, key)` to the node's revision when
/// it was last seen holding that key.
#[derive(Default)]
pub struct HeldKeys(BTreeMap<(u64, SigningKeyNumber), u64>);

impl HeldKeys {
    /// Checks that no quarantined node in `state` has held a key that is still accepted.
    pub fn check(&self, state: &State) -> Result<(), String> {
        for node in state.nodes().filter(|node| node.quarantined) {
            let is_exposed = |number: SigningKeyNumber| {
                let seen_at = self.0.get(&(node.number.0, number));
                seen_at.is_some_and(|revision| *revision <= state.revision().0)
            };
            let mut accepted = (state.signing_keys())
                .filter(|key| !matches!(key.status, SigningKeyStatus::Revoked(_)));
            if let Some(key) = accepted.find(|key| is_exposed(key.number)) {
                let (node, key) = (node.number, key.number);
                return Err(format!(
                    "quarantined node {node} has held key {key}, which is not revoked"
                ));
            }
        }
        Ok(())
    }
}

impl Service {
    /// The shared key with which this node can sign now.
    pub fn shared_key(&self) -> Option<Arc<PersistentSigningKey>> {
        (self.signer.shared()).filter(|key| key.is_open_in(self.consensus.view()))
    }

    /// Records which shared keys this node holds. Reports a violation if the node has served for
    /// too long without a shared key that it can sign with.
    pub fn observe_shared_keys(&mut self) {
        let view = self.consensus.view();
        let serves = view.begin().finish(&*self.clock).is_ok() && self.signer.active().is_some();
        let lacks_key = serves && self.shared_key().is_none();
        let mut oracle = self.oracle.lock();
        for key in self.keyring.all() {
            (oracle.held_keys.0).insert((self.node, key.number), view.revision().0);
        }
        let now_us = oracle.true_us;
        self.lacks_key_since_us = lacks_key.then(|| self.lacks_key_since_us.unwrap_or(now_us));
        let waited_us = now_us - self.lacks_key_since_us.unwrap_or(now_us);
        if waited_us > LIMIT_US {
            let node = self.node;
            oracle.violated(format!(
                "node {node} has served without a shared key for {waited_us} us"
            ));
        }
    }
}
