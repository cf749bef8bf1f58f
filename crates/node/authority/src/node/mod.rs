//! Nodes of the cluster. As in [`agent`](crate::agent), each function destructures all fields.

pub(crate) mod core_nodes;
pub(crate) mod issuance_log_head;
pub(crate) mod transitions;

use std::ops::{Deref, DerefMut};

use chancery_credential::{NodeNumber, PeerPublicKey, Revision, SigningKeyNumber};

use crate::command::details::Details;
use crate::pool::Pooled;
use crate::state::encoding::Canonical;

/// What a node is admitted with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSpec {
    /// The node's name, unique among permanent nodes that are not removed.
    pub name: String,
    /// `host:port` where clients reach it. At most 256 bytes.
    pub api_address: String,
    /// `host:port` where its peers reach it. At most 256 bytes.
    pub peer_address: String,
    /// The key with which the node authenticates to its peers. No other node or principal has it.
    pub peer_key: PeerPublicKey,
    /// A check-only node: it checks tokens and never mints, so it registers no signing key.
    pub check_only: bool,
}

/// A node that was admitted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRecord {
    /// The sequential id. Below the next number to assign.
    pub number: NodeNumber,
    /// The node's name, addresses and peer key. The key changes when the node is readmitted.
    pub spec: NodeSpec,
    /// Whether the node is quarantined: its signing keys are revoked, and it cannot register new
    /// ones.
    pub quarantined: bool,
    /// Whether the node is being removed: it has no active signing key, and cannot register one.
    pub retiring: bool,
    /// Whether an admin wants it to vote. The leader makes voters of such nodes, and of no others.
    /// Of the check-only nodes, only node 1 can vote.
    pub votes: bool,
    /// The revision at which an admin last asked that the node lead. Only the leader of that time
    /// acts on it. Never after the applied revision.
    pub lead_asked_at: Option<Revision>,
    /// The highest-numbered signing key that the node registered, even if it has expired.
    pub newest_signing_key: Option<SigningKeyNumber>,
    /// The revision that added the node. Never after the applied revision.
    pub admitted_at: Revision,
    /// The revision at which it was removed from the cluster permanently; such a node is retiring
    /// or quarantined too. Its name is free for another node; its number and its key are not.
    pub removed_at: Option<Revision>,
    /// Set for a pool replica, which never votes, is never a core node and has no issuing CA.
    pub pool: Option<Pooled>,
}

impl Deref for NodeRecord {
    type Target = NodeSpec;

    fn deref(&self) -> &NodeSpec {
        &self.spec
    }
}

impl DerefMut for NodeRecord {
    fn deref_mut(&mut self) -> &mut NodeSpec {
        &mut self.spec
    }
}

impl NodeSpec {
    pub(crate) fn describe(&self, details: &mut Details) {
        let Self {
            name: _,
            api_address,
            peer_address,
            peer_key,
            check_only,
        } = self;
        details.field("api", api_address);
        details.field("peer", peer_address);
        details.field("key", peer_key.thumbprint());
        details.flag("check-only", *check_only);
    }
}

impl NodeRecord {
    /// A node that was just admitted.
    #[must_use]
    pub const fn new(number: NodeNumber, spec: NodeSpec, admitted_at: Revision) -> Self {
        Self {
            number,
            spec,
            quarantined: false,
            retiring: false,
            votes: false,
            lead_asked_at: None,
            newest_signing_key: None,
            admitted_at,
            removed_at: None,
            pool: None,
        }
    }

    /// Whether it is a full member: neither revoked, nor being removed, nor removed.
    #[must_use]
    pub const fn stands(&self) -> bool {
        !self.quarantined && !self.retiring && self.removed_at.is_none()
    }

    /// Whether it is a replica of a pool, as opposed to a permanent node.
    #[must_use]
    pub const fn is_pooled(&self) -> bool {
        self.pool.is_some()
    }

    /// Whether it is a full member that may register signing keys.
    #[must_use]
    pub const fn mints(&self) -> bool {
        self.stands() && !self.spec.check_only
    }

    /// Writes the record's canonical bytes, for the digest of the state.
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            number,
            spec:
                NodeSpec {
                    name,
                    api_address,
                    peer_address,
                    peer_key,
                    check_only,
                },
            quarantined,
            retiring,
            votes,
            lead_asked_at,
            newest_signing_key,
            admitted_at,
            removed_at,
            pool,
        } = self;
        out.u64(number.0);
        out.text(name);
        out.text(api_address);
        out.text(peer_address);
        out.length(peer_key.spki().len());
        out.fixed(peer_key.spki());
        out.flag(*check_only);
        out.flag(*quarantined);
        out.flag(*retiring);
        out.flag(*votes);
        out.flag(lead_asked_at.is_some());
        out.u64(lead_asked_at.map_or(0, |at| at.0));
        out.flag(newest_signing_key.is_some());
        out.u32(newest_signing_key.map_or(0, |number| number.0));
        out.u64(admitted_at.0);
        out.flag(removed_at.is_some());
        out.u64(removed_at.map_or(0, |at| at.0));
        // Omitted when absent, so that stored rows keep their digest.
        if let Some(Pooled { name, secret }) = pool {
            out.text(name.as_str());
            out.keys(&[*secret]);
        }
    }
}
