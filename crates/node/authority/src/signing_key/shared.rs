//! The cluster's shared ES256 signing keys (decision 0038).
//!
//! ```text
//! registered ─► standby: published, held by voters ─► released: all nodes sign ─► retired
//! ```
//!
//! The state records who could have held each key. The timing of registrations and releases is up
//! to the nodes, except that a standby is released immediately if no other ES256 key can sign.

use std::sync::Arc;

use chancery_credential::{NodeNumber, Revision, SigningKeyNumber};

use crate::command::event::Answer;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::node::NodeRecord;
use crate::signing_key::{SigningKeyRecord, SigningKeyStatus};
use crate::state::State;
use crate::state::row::Row;
use crate::transition::Transition;

/// A placeholder node number that no real node has. The record of a shared key uses it, because
/// that key belongs to no node.
pub const NO_NODE: NodeNumber = NodeNumber(0);
/// Maximum number of standbys that are neither retired nor revoked: the next signing key, and its
/// successor.
pub const MAX_STANDBYS: usize = 2;
/// Maximum number of unexpired shared keys. A cluster gets near this limit only through repeated
/// revocations, or restarts of all nodes.
pub(crate) const MAX_SHARED_KEYS: usize = 64;

/// The part of a signing key's record that only a shared key has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedKey {
    /// The log time of its registration, in milliseconds.
    pub registered_ms: u64,
    /// When the key was handed out to all minting nodes for signing. `None` while the key is a
    /// standby.
    pub released: Option<KeyRelease>,
    /// Every node that was allowed to hold the key as a standby, in ascending order.
    pub standby_holders: Vec<NodeNumber>,
}

/// When a shared key was released to all minting nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyRelease {
    /// The revision of the release.
    pub at: Revision,
    /// The log time of the release, in milliseconds.
    pub log_time_ms: u64,
}

impl SigningKeyRecord {
    /// When this shared key was handed out to all minting nodes for signing. `None` for a standby,
    /// or if the key is not shared.
    #[must_use]
    pub fn release(&self) -> Option<KeyRelease> {
        self.shared.as_ref()?.released
    }

    /// Whether this is a shared key that was never released, and so has signed nothing.
    #[must_use]
    pub fn is_standby(&self) -> bool {
        self.shared.is_some() && self.release().is_none()
    }

    /// Whether `node` could have obtained this shared key, so that quarantining the node must
    /// revoke it. False if the key is not shared.
    pub(crate) fn was_available_to(&self, node: &NodeRecord) -> bool {
        let Some(shared) = &self.shared else {
            return false;
        };
        // A node signs its request for a shared key with one of its own signing keys. So it cannot
        // make that request while it is quarantined, or if it has never had a signing key.
        let could_ask = !node.quarantined && node.newest_signing_key.is_some();
        let was_member = |release: KeyRelease| node.removed_at.is_none_or(|at| release.at <= at);
        shared.standby_holders.contains(&node.number)
            || could_ask && shared.released.is_some_and(was_member)
    }
}

impl State {
    /// The active shared keys, oldest first.
    pub fn shared_keys(&self) -> impl Iterator<Item = &Arc<SigningKeyRecord>> {
        (self.signing_keys_of(NO_NODE)).filter(|key| key.status == SigningKeyStatus::Open)
    }

    /// Whether each node still signs ES256 tokens with its own keys instead of a shared key. This
    /// is false once a shared key has been handed out for signing, or if no node has an active
    /// ES256 key of its own.
    #[must_use]
    pub fn has_per_node_es256(&self) -> bool {
        let signs_es256 = |key: &Arc<SigningKeyRecord>| {
            key.shared.is_none() && key.keys.p256.is_some() && key.status == SigningKeyStatus::Open
        };
        self.signing_keys().all(|key| key.release().is_none())
            && self.signing_keys().any(signs_es256)
    }

    /// The nodes that register and hold standby keys: the voters that mint, or, if there are none,
    /// the core nodes that mint.
    #[must_use]
    pub fn standby_holders(&self) -> Vec<NodeNumber> {
        let minting = || self.nodes().filter(|node| node.mints());
        let voters = Vec::from_iter(minting().filter(|node| node.votes).map(|node| node.number));
        if !voters.is_empty() {
            return voters;
        }
        let core = self.core_nodes();
        (minting().map(|node| node.number))
            .filter(|number| core.contains(number))
            .collect()
    }

    /// The active shared keys that `node` may hold now, oldest first.
    #[must_use]
    pub fn shared_keys_for(&self, node: NodeNumber) -> Vec<Arc<SigningKeyRecord>> {
        if !self.node(node).is_some_and(|node| node.mints()) {
            return Vec::new();
        }
        let holds_standbys = self.standby_holders().contains(&node);
        (self.shared_keys())
            .filter(|key| holds_standbys || !key.is_standby())
            .cloned()
            .collect()
    }

    /// Whether `actor` may retire `key`. The actor must manage the shared keys, and the key must be
    /// a shared key, or a persistent key that a shared key has replaced.
    #[must_use]
    pub fn may_retire_es256_key(&self, actor: &Actor, key: &SigningKeyRecord) -> bool {
        let is_replaced = key.is_persistent() && !self.has_per_node_es256();
        (key.shared.is_some() || is_replaced) && self.manages_shared_keys(actor)
    }

    /// Whether `actor` may register a standby key, and make it the key that all nodes sign with.
    #[must_use]
    pub fn manages_shared_keys(&self, actor: &Actor) -> bool {
        matches!(actor, Actor::Node(node) if self.standby_holders().contains(node))
    }
}

impl Transition<'_> {
    /// Checks that the sender may register another standby key, and returns its [`SharedKey`].
    pub(super) fn new_standby(&self) -> Result<SharedKey, Rejection> {
        self.check_manages_shared_keys()?;
        let standbys = self.state.shared_keys().filter(|key| key.is_standby());
        if standbys.count() >= MAX_STANDBYS {
            return Err(refused("the cluster already has two standby keys"));
        }
        if self.state.signing_keys_of(NO_NODE).count() >= MAX_SHARED_KEYS {
            return Err(refused("too many shared keys have not expired yet"));
        }
        Ok(SharedKey {
            registered_ms: self.now.log_ms,
            released: None,
            standby_holders: self.state.standby_holders(),
        })
    }

    /// Releases a standby key to all minting nodes. No effect if it is already released.
    pub(crate) fn release_signing_key(
        &mut self,
        number: SigningKeyNumber,
    ) -> Result<Answer, Rejection> {
        self.check_manages_shared_keys()?;
        let key = self.state.shared_keys().find(|key| key.number == number);
        let key = key.cloned().ok_or_else(|| {
            refused(format_args!(
                "signing key {number} is not an active shared key"
            ))
        })?;
        if key.is_standby() {
            self.mark_released(&key);
        }
        Ok(Answer::Nothing)
    }

    /// Releases the oldest standby key if no other ES256 key can sign. It can sign at once, because
    /// standby keys are published in the JWKS in advance.
    pub(crate) fn release_standby_if_needed(&mut self) {
        let none_signs = self.state.shared_keys().all(|key| key.is_standby());
        let oldest = self.state.shared_keys().next().cloned();
        if let Some(oldest) = oldest
            && none_signs
            && !self.state.has_per_node_es256()
        {
            self.mark_released(&oldest);
        }
    }

    /// Records, in each standby key, the nodes that may currently hold it. Call this after any
    /// node's role changes, so that quarantining a node later revokes every key that it could have
    /// held.
    pub(crate) fn record_standby_holders(&mut self) {
        let standbys = self.state.shared_keys().filter(|key| key.is_standby());
        for key in Vec::from_iter(standbys.cloned()) {
            let holders = self.state.standby_holders();
            self.change_shared_key(&key, |shared| {
                shared.standby_holders.extend(holders);
                shared.standby_holders.sort_unstable();
                shared.standby_holders.dedup();
            });
        }
    }

    fn mark_released(&mut self, key: &SigningKeyRecord) {
        let release = KeyRelease {
            at: self.revision,
            log_time_ms: self.now.log_ms,
        };
        self.change_shared_key(key, |shared| shared.released = Some(release));
    }

    fn change_shared_key(&mut self, key: &SigningKeyRecord, change: impl FnOnce(&mut SharedKey)) {
        let mut changed = key.clone();
        if let Some(shared) = &mut changed.shared {
            change(shared);
        }
        if changed != *key {
            self.put(Row::SigningKey(Arc::new(changed)));
        }
    }

    fn check_manages_shared_keys(&self) -> Result<(), Rejection> {
        match self.state.manages_shared_keys(self.actor) {
            true => Ok(()),
            false => Err(refused("only voters that mint manage them")),
        }
    }
}

fn refused(why: impl std::fmt::Display) -> Rejection {
    Rejection::new(Reason::SharedKeyRefused, why)
}
