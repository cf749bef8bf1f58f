//! Adding, promoting, demoting, revoking, readmitting and removing nodes.

use std::sync::Arc;

use chancery_credential::{KeyThumbprint, NodeNumber, PeerPublicKey};

use crate::bounds::MAX_NODES;
use crate::command::Promotion;
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::node::{NodeRecord, NodeSpec};
use crate::state::row::{Row, RowKey};
use crate::transition::Transition;

impl Transition<'_> {
    pub(crate) fn admit_node(&mut self, spec: &NodeSpec) -> Result<Answer, Rejection> {
        self.check_node(spec)?;
        let named = |node: &Arc<NodeRecord>| node.name == spec.name && node.removed_at.is_none();
        if self.state.permanent_nodes().any(named) {
            return Err(Rejection::new(Reason::NodeExists, &spec.name));
        }
        let count = self.state.permanent_nodes().count();
        let replaced = self.removed_first();
        if count >= MAX_NODES && replaced.is_none() {
            return Err(Rejection::new(Reason::NodesFull, count));
        }
        let number = self.put_node(spec, |_| {})?;
        if let Some(previous) = replaced.filter(|_| count >= MAX_NODES) {
            self.erase(RowKey::Node(previous.number));
            self.erase(RowKey::IssuingCa(previous.number));
            self.keys_changed(&[previous.peer_key.thumbprint()]);
            self.emit(Event::NodeChanged(previous.number));
        }
        Ok(Answer::Node(number))
    }

    /// The earliest removed node that has no unexpired signing key. Its record is evicted when the
    /// table is full. Its number is not reused, and the cluster no longer recognizes its key.
    fn removed_first(&self) -> Option<Arc<NodeRecord>> {
        let removed = self.state.permanent_nodes().filter(|node| {
            node.removed_at.is_some() && self.state.signing_keys_of(node.number).next().is_none()
        });
        removed.min_by_key(|node| node.removed_at).cloned()
    }

    /// Records the Raft role that an admin requests for a node, if the node may have it. The
    /// membership itself is not part of the state.
    pub(crate) fn promote_node(
        &mut self,
        number: NodeNumber,
        promotion: Promotion,
    ) -> Result<Answer, Rejection> {
        let node = self.current_node(number)?;
        check_permanent(&node)?;
        if promotion != Promotion::Learner {
            if !node.stands() {
                return Err(Rejection::new(Reason::NodeLeaving, number));
            }
            if node.check_only {
                return Err(Rejection::new(Reason::CheckOnlyVoter, number));
            }
        }
        let lead_asked_at = (promotion == Promotion::Leader).then_some(self.revision);
        self.change_node(&node, |node| {
            node.votes = promotion != Promotion::Learner;
            node.lead_asked_at = lead_asked_at;
        });
        Ok(Answer::Nothing)
    }

    /// Completes a node's removal. The proposer must ensure that the node has left the Raft
    /// membership, and can no longer accept revoked tokens.
    pub(crate) fn remove_node(
        &mut self,
        number: NodeNumber,
        key: &KeyThumbprint,
    ) -> Result<Answer, Rejection> {
        let node = self.known_node(number)?;
        if node.peer_key.thumbprint() != *key {
            return Err(Rejection::new(Reason::NodeReadmitted, number));
        }
        if node.stands() {
            return Err(Rejection::new(Reason::NodeNotLeaving, number));
        }
        if node.removed_at.is_none() {
            let removed_at = Some(self.revision);
            self.change_node(&node, |node| node.removed_at = removed_at);
            if node.is_pooled() && !node.quarantined {
                self.detach_changes_from(number);
            }
            self.forget_if_departed(number);
        }
        Ok(Answer::Nothing)
    }

    pub(crate) fn put_node(
        &mut self,
        spec: &NodeSpec,
        adjust: impl FnOnce(&mut NodeRecord),
    ) -> Result<NodeNumber, Rejection> {
        let next = self.state.tables.meta.map(|meta| meta.next_node);
        let number = match next {
            Some(next) if next < u64::MAX => NodeNumber(next),
            _ => return Err(Rejection::new(Reason::NumbersExhausted, "node")),
        };
        self.change_meta(|meta| meta.next_node = number.0.saturating_add(1));
        let mut node = NodeRecord::new(number, spec.clone(), self.revision);
        adjust(&mut node);
        self.put(Row::Node(Arc::new(node)));
        self.keys_changed(&[spec.peer_key.thumbprint()]);
        self.record_standby_holders();
        self.emit(Event::NodeChanged(number));
        Ok(number)
    }

    /// Quarantines a node, and revokes its own signing keys and the shared keys that it could have
    /// held.
    pub(crate) fn revoke_node(&mut self, number: NodeNumber) -> Result<Answer, Rejection> {
        if self.state.ends_dependants() && self.state.is_forgotten(number) {
            return Ok(self.quarantine_forgotten(number));
        }
        let node = self.known_node(number)?;
        let answer = self.revoke_where(|signing_key| {
            signing_key.node == number || signing_key.was_available_to(&node)
        });
        self.change_node(&node, |node| node.quarantined = true);
        self.drop_bundles_of(number);
        if let Some(pooled) = &node.pool {
            self.expose_secret(pooled);
        }
        Ok(answer)
    }

    pub(crate) fn retire_node(&mut self, number: NodeNumber) -> Result<Answer, Rejection> {
        let node = self.current_node(number)?;
        // Only an admin may remove a permanent node. If the sender is a node, it may remove only a
        // pool replica.
        if matches!(self.actor, Actor::Node(_)) && !node.is_pooled() {
            return Err(Rejection::new(Reason::RoleMissing, self.actor));
        }
        Ok(self.begin_removal(&node))
    }

    /// Marks a node as retiring, and retires its active signing keys.
    pub(crate) fn begin_removal(&mut self, node: &NodeRecord) -> Answer {
        let open: Vec<_> = (self.state.signing_keys_of(node.number))
            .filter(|signing_key| signing_key.status == crate::signing_key::SigningKeyStatus::Open)
            .cloned()
            .collect();
        for signing_key in &open {
            self.retire(signing_key);
        }
        // A readmitted node must be promoted again before it votes.
        self.change_node(node, |node| {
            node.retiring = true;
            node.votes = false;
        });
        Answer::SigningKeys(open.iter().map(|signing_key| signing_key.number).collect())
    }

    /// Readmits a node with a new peer key. Any in-flight request to register a signing key that
    /// was signed with the stolen peer key is then rejected.
    pub(crate) fn readmit_node(
        &mut self,
        number: NodeNumber,
        peer_key: &PeerPublicKey,
    ) -> Result<Answer, Rejection> {
        let node = self.current_node(number)?;
        check_permanent(&node)?;
        if node.stands() {
            return Err(Rejection::new(Reason::NodeStands, number));
        }
        if *peer_key == node.peer_key {
            return Err(Rejection::new(Reason::PeerKeyUnchanged, number));
        }
        self.check_holder(&peer_key.thumbprint(), None)?;
        self.change_node(&node, |node| {
            node.quarantined = false;
            node.retiring = false;
            node.peer_key = peer_key.clone();
        });
        self.keys_changed(&[node.peer_key.thumbprint(), peer_key.thumbprint()]);
        self.void_issuing_ca(number);
        Ok(Answer::Nothing)
    }

    /// The record of a node that is not removed.
    fn current_node(&self, number: NodeNumber) -> Result<Arc<NodeRecord>, Rejection> {
        let node = self.known_node(number)?;
        if node.removed_at.is_some() {
            return Err(Rejection::new(Reason::NodeRemoved, number));
        }
        Ok(node)
    }

    pub(crate) fn change_node(&mut self, node: &NodeRecord, change: impl FnOnce(&mut NodeRecord)) {
        let mut next = node.clone();
        change(&mut next);
        let number = next.number;
        self.put(Row::Node(Arc::new(next)));
        self.record_standby_holders();
        self.emit(Event::NodeChanged(number));
    }
}

/// Rejects a pool replica, for a role that only permanent nodes can have.
pub(crate) fn check_permanent(node: &NodeRecord) -> Result<(), Rejection> {
    match node.is_pooled() {
        true => Err(Rejection::new(Reason::PoolReplica, node.number)),
        false => Ok(()),
    }
}
