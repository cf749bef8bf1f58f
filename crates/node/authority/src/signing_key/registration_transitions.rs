//! Registering a signing key, which is the only way for one to become valid.

use std::sync::Arc;

use chancery_credential::{ClusterId, PublicSigningKeys, SigningKeyNumber};
use chancery_revocation::Change;

use crate::bounds::{MAX_NODE_SIGNING_KEYS, PERSISTENT_KEY_LIFETIME_MS};
use crate::command::OpenSigningKey;
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::node::NodeRecord;
use crate::signing_key::shared::NO_NODE;
use crate::signing_key::{SigningKeyRecord, SigningKeyStatus};
use crate::state::row::Row;
use crate::transition::Transition;

/// Builds the message that authorizes the registration of a signing key. The node's peer key and
/// each new key must sign it.
///
/// The cluster ID in the message prevents replay in a restored cluster. The number of the node's
/// previous signing key prevents replay in the same cluster.
///
/// Fields are big-endian, and fixed-width or length-prefixed. The optional P-256 key and the kind
/// of key come last.
#[must_use]
pub fn open_signing_key_message(cluster_id: ClusterId, request: &OpenSigningKey) -> Vec<u8> {
    let mut message = b"chancery open-issuer v1\0".to_vec();
    for word in [
        cluster_id.generation,
        cluster_id.random,
        request.node.0,
        request.epoch.0,
        request.process,
        request.keys.len() as u64,
    ] {
        message.extend_from_slice(&word.to_be_bytes());
    }
    message.push(u8::from(request.previous.is_some()));
    let previous = request.previous.map_or(0, |number| number.0);
    message.extend_from_slice(&previous.to_be_bytes());
    for key in &request.keys {
        message.extend_from_slice(key.as_bytes());
    }
    if let Some(proved) = &request.p256 {
        message.extend_from_slice(proved.key.as_bytes());
    }
    if request.persistent {
        message.extend_from_slice(b"lasting");
    }
    if request.shared {
        message.extend_from_slice(b"shared");
    }
    message
}

impl Transition<'_> {
    /// Registers a signing key and retires the node's other active keys, except those that the same
    /// process registered in earlier epochs. In a planned rotation, the process keeps signing with
    /// its previous key while verifiers learn the new one. A restarted process has a new process
    /// number, so the keys of the earlier process are retired.
    ///
    /// Persistent keys stay active whichever process registered them. A node has at most two: the
    /// one that signs, and the next, which verifiers learn in the meantime.
    ///
    /// A shared key belongs to no node, and registering one retires no other key.
    ///
    /// The process number is not secret. An attacker with that number and a stolen peer key can
    /// register a key, which looks like a rotation. The attacker's key is retired when the real
    /// process registers its own key for that epoch.
    pub(crate) fn open_signing_key(
        &mut self,
        request: &OpenSigningKey,
    ) -> Result<Answer, Rejection> {
        let node = self.known_node(request.node)?;
        check_may_open(&node)?;
        self.check_follows(&node, request)?;
        let keys = self.verify_key_signatures(&node, request)?;
        let shared = request.shared.then(|| self.new_standby()).transpose()?;
        if !request.shared
            && self.state.signing_keys_of(node.number).count() >= MAX_NODE_SIGNING_KEYS
        {
            return Err(Rejection::new(Reason::SigningKeysFull, node.number));
        }
        let number = self.next_signing_key()?;
        let owner = if request.shared { NO_NODE } else { node.number };
        let replaced = if request.shared {
            Vec::new()
        } else if request.persistent {
            let open = self.state.persistent_keys_of(node.number);
            open.rev().skip(1).cloned().collect()
        } else {
            self.replaced_by(request)
        };
        for signing_key in replaced {
            self.retire(&signing_key);
        }
        self.put(Row::SigningKey(Arc::new(SigningKeyRecord {
            number,
            node: owner,
            epoch: request.epoch,
            process: request.process,
            keys,
            opened_at: self.revision,
            expiry_ms: self
                .state
                .settings()
                .map_or(0, |settings| settings.signing_key_expiry_ms()),
            status: SigningKeyStatus::Open,
            lasts_until_ms: (request.persistent && !request.shared)
                .then(|| self.now.log_ms.saturating_add(PERSISTENT_KEY_LIFETIME_MS)),
            shared,
        })));
        if !request.shared {
            self.put(Row::Node(Arc::new(NodeRecord {
                newest_signing_key: Some(number),
                ..NodeRecord::clone(&node)
            })));
        }
        self.change_meta(|meta| meta.next_signing_key = number.0.saturating_add(1));
        self.emit(Event::View(Change::SigningKeyOpened {
            number,
            node: owner,
            epoch: request.epoch,
            opened_at: self.revision,
            keys: Box::new(keys),
        }));
        self.emit(Event::NodeChanged(node.number));
        self.release_standby_if_needed();
        Ok(Answer::SigningKey(number))
    }

    /// The signing keys that the requested key replaces.
    fn replaced_by(&self, request: &OpenSigningKey) -> Vec<Arc<SigningKeyRecord>> {
        (self.state.signing_keys_of(request.node))
            .filter(|signing_key| !signing_key.is_persistent())
            .filter(|signing_key| {
                signing_key.process != request.process || signing_key.epoch == request.epoch
            })
            .cloned()
            .collect()
    }

    /// Checks that the request is for the newest epoch, and that it names the node's newest signing
    /// key: a late request of a previous process does not.
    fn check_follows(&self, node: &NodeRecord, request: &OpenSigningKey) -> Result<(), Rejection> {
        let newest = self.state.epoch().map(|epoch| epoch.number);
        if newest != Some(request.epoch) {
            return Err(Rejection::new(Reason::EpochNotNewest, request.epoch));
        }
        if request.previous != node.newest_signing_key {
            return Err(match node.newest_signing_key {
                Some(number) => Rejection::new(Reason::PreviousNotNewest, number),
                None => Rejection::new(Reason::PreviousNotNewest, "none"),
            });
        }
        Ok(())
    }

    /// The new keys, after checking that none is already registered, and that each of them and the
    /// node's peer key signed the request.
    fn verify_key_signatures(
        &self,
        node: &NodeRecord,
        request: &OpenSigningKey,
    ) -> Result<PublicSigningKeys, Rejection> {
        let ([key], [proof]) = (&*request.keys, &*request.key_signatures) else {
            let count = request.keys.len().max(request.key_signatures.len());
            return Err(Rejection::new(Reason::PublicKeyCount, count));
        };
        let p256 = request.p256.as_ref();
        if (request.persistent || request.shared) && p256.is_none() {
            let about = "a persistent signing key without an ES256 key";
            return Err(Rejection::new(Reason::PublicKeyCount, about));
        }
        let keys = PublicSigningKeys {
            ed25519: *key,
            p256: p256.map(|proved| proved.key),
        };
        for key in keys.iter() {
            let id = key.key_id();
            if self
                .state
                .signing_keys()
                .any(|signing_key| signing_key.keys.contains(&id))
            {
                return Err(Rejection::new(Reason::SigningKeyInUse, id));
            }
        }
        let cluster_id = self.state.cluster_id().unwrap_or_default();
        let message = open_signing_key_message(cluster_id, request);
        if !node.peer_key.verify(&message, &request.peer_signature) {
            return Err(Rejection::new(Reason::PeerProofWrong, node.number));
        }
        if !key.verify(&message, proof) {
            return Err(Rejection::new(Reason::KeyProofWrong, key.key_id()));
        }
        if let Some(proved) = p256
            && !proved.key.verify(&message, &proved.signature)
        {
            return Err(Rejection::new(Reason::KeyProofWrong, proved.key.key_id()));
        }
        Ok(keys)
    }

    fn next_signing_key(&self) -> Result<SigningKeyNumber, Rejection> {
        match self.state.tables.meta.map(|meta| meta.next_signing_key) {
            Some(next) if next < u32::MAX => Ok(SigningKeyNumber(next)),
            _ => Err(Rejection::new(Reason::NumbersExhausted, "issuer")),
        }
    }
}

fn check_may_open(node: &NodeRecord) -> Result<(), Rejection> {
    // `authorize` has rejected the commands of a quarantined node before.
    let reason = if node.retiring {
        Reason::NodeRetiring
    } else if node.check_only {
        Reason::NodeCheckOnly
    } else {
        return Ok(());
    };
    Err(Rejection::new(reason, node.number))
}
