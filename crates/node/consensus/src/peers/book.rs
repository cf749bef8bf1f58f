//! The keys that are accepted as peers' keys right now, and the node number that each of them
//! proves.

use std::{
    collections::BTreeSet,
    fmt,
    sync::{Arc, OnceLock},
};

use chancery_authority::MAX_NODES;
use chancery_credential::{NodeNumber, Revision};
use openraft::{alias::WatchReceiverOf, async_runtime::watch::WatchReceiver};
use parking_lot::RwLock;

use crate::{
    peer_record::PeerRecord,
    published::Published,
    raft::{LogId, Metrics, StoredMembership, Types},
};

/// The peers that a node's join bundle names.
#[derive(Debug, Clone, Default)]
pub struct InitialPeers {
    /// Number and record of each peer that the operator named.
    pub peers: Vec<(NodeNumber, PeerRecord)>,
    /// The revision at which the join bundle was created. If this node starts with an older
    /// membership, which may lack the current leader, it also accepts the bundle's peers.
    pub as_of: Revision,
}

/// A peer that this node knows from its join bundle or from another peer, not from its own log.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ReportedPeer {
    number: NodeNumber,
    record: PeerRecord,
    /// Whether it is a voter. A join bundle does not say, so all of its peers count as voters.
    votes: bool,
    /// The peer that reported it; `None` for the join bundle.
    by: Option<NodeNumber>,
}

/// The most peers that one member can report: a cluster has no more nodes.
const MAX_REPORTED_BY_ONE: usize = MAX_NODES;
/// The combined limit on peers reported by nodes that are not in this node's own membership.
const MAX_REPORTED_BY_NON_MEMBERS: usize = 4 * MAX_NODES;

/// The pinned keys: those of the effective membership, even if it is uncommitted, and those of
/// peers that the join bundle or other peers have reported. Reported peers are accepted until this
/// node has obtained a read lease: from then on its own log says who is a member.
///
/// Each handshake and each request is checked against it, so that a node that leaves the membership
/// is also rejected on connections that are already open.
pub(crate) struct PeerBook {
    reported: RwLock<Vec<ReportedPeer>>,
    /// The membership that the state machine had applied when this process started.
    at_start: Arc<StoredMembership>,
    metrics: OnceLock<WatchReceiverOf<Types, Metrics>>,
    /// The state, which lists the nodes that were removed.
    published: OnceLock<Arc<Published>>,
}

impl fmt::Debug for PeerBook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PeerBook({} reported)", self.reported.read().len())
    }
}

impl PeerBook {
    pub(crate) fn new(admission: InitialPeers, at_start: StoredMembership) -> Self {
        let is_older = |changed: LogId| changed.index < admission.as_of.0;
        let admitted = if at_start.log_id().is_none_or(is_older) {
            admission.peers
        } else {
            Vec::new()
        };
        let reported = admitted.into_iter().map(|(number, record)| ReportedPeer {
            number,
            record,
            votes: true,
            by: None,
        });
        Self {
            reported: RwLock::new(reported.collect()),
            at_start: Arc::new(at_start),
            metrics: OnceLock::new(),
            published: OnceLock::new(),
        }
    }

    /// Sets the state from which removed nodes are known.
    pub(crate) fn remember(&self, published: Arc<Published>) {
        // A second call would pass the same state.
        let _ = self.published.set(published);
    }

    /// Whether the key `spki` belongs to a node that was permanently removed. Such a key is never
    /// accepted, whatever was reported to this node.
    pub(crate) fn was_removed(&self, spki: &[u8]) -> bool {
        self.published.get().is_some_and(|published| {
            let state = published.state.read();
            (state.nodes()).any(|node| node.removed_at.is_some() && node.peer_key.spki() == spki)
        })
    }

    /// Whether the applied state lists the node as a pool replica.
    pub(crate) fn is_pooled(&self, number: NodeNumber) -> bool {
        (self.published.get()).is_some_and(|it| it.state.read().is_pooled(number))
    }

    /// Makes the peer book follow Raft's live membership instead of the one loaded at startup.
    pub(crate) fn follow(&self, metrics: WatchReceiverOf<Types, Metrics>) {
        // A second call would pass the same receiver.
        let _ = self.metrics.set(metrics);
    }

    /// The node number of the peer with public key `spki`; `None` if the key is not accepted.
    pub(crate) fn number_of(&self, spki: &[u8]) -> Option<NodeNumber> {
        if spki.is_empty() {
            return None;
        }
        let membership = self.membership();
        let member = membership
            .nodes()
            .find(|(_, record)| record.peer_public_key == spki)
            .map(|(number, _)| NodeNumber(*number));
        member.or_else(|| {
            let reported = self.reported.read();
            let peer = reported
                .iter()
                .find(|peer| peer.record.peer_public_key == spki)?;
            // When the membership assigns the number to another key, only that key proves it.
            let known = membership.get_node(&peer.number.0);
            (known.is_none() && !self.was_removed(spki)).then_some(peer.number)
        })
    }

    /// The address of a peer and the key that it must prove.
    pub(crate) fn record_of(&self, number: NodeNumber) -> Option<PeerRecord> {
        let member = self.membership().get_node(&number.0).cloned();
        member.or_else(|| {
            let reported = self.reported.read();
            // The latest report of the peer.
            let peer = reported.iter().rev().find(|peer| peer.number == number)?;
            Some(peer.record.clone())
        })
    }

    /// Whether `number` can be the leader: only a voter is ever elected. If a learner was promoted
    /// while this node was down, another peer has to report it as a voter first.
    pub(crate) fn may_lead(&self, number: NodeNumber) -> bool {
        self.membership().voter_ids().any(|voter| voter == number.0)
            || (self.reported.read().iter()).any(|peer| peer.number == number && peer.votes)
    }

    /// All accepted peers, and this node itself.
    pub(crate) fn all(&self) -> Vec<(NodeNumber, PeerRecord)> {
        let membership = self.membership();
        let members = membership
            .nodes()
            .map(|(number, record)| (NodeNumber(*number), record.clone()));
        let reported = self.reported.read();
        // Each peer once, however many peers report it.
        let mut seen = BTreeSet::new();
        let others = reported
            .iter()
            .filter(|peer| membership.get_node(&peer.number.0).is_none())
            .filter(|peer| seen.insert((peer.number, &peer.record.peer_public_key)))
            .map(|peer| (peer.number, peer.record.clone()));
        members.chain(others).collect()
    }

    /// Records the membership that the peer `by` reports, in place of its previous report. A false
    /// report gives that peer no new power: it could have sent log entries with the same content.
    /// The reports of all peers count together, and each peer has a quota of its own, so that a
    /// lying peer does not displace the reports of others.
    ///
    /// Returns whether the report was new.
    pub(crate) fn introduce(&self, by: NodeNumber, membership: &StoredMembership) -> bool {
        let own = self.membership();
        let news = unknown_to(&own, by, membership);
        let mut reported = self.reported.write();
        let before = reported.iter().filter(|peer| peer.by == Some(by));
        if before.eq(&news) {
            return false;
        }
        reported.retain(|peer| peer.by != Some(by));
        let by_member =
            |peer: &ReportedPeer| peer.by.is_none_or(|by| own.get_node(&by.0).is_some());
        let by_others = reported.iter().filter(|peer| !by_member(peer)).count();
        let quota = if own.get_node(&by.0).is_some() {
            MAX_REPORTED_BY_ONE
        } else {
            MAX_REPORTED_BY_NON_MEMBERS.saturating_sub(by_others)
        };
        reported.extend(news.into_iter().take(quota));
        true
    }

    /// Drops all reported peers. Called once this node has obtained a read lease, and so has caught
    /// up with the leader.
    pub(crate) fn forget_reported(&self) {
        if !self.reported.read().is_empty() {
            self.reported.write().clear();
        }
    }

    /// The effective membership. Raft reports none until its core has started; until then it is the
    /// one at start.
    fn membership(&self) -> Arc<StoredMembership> {
        let effective = self
            .metrics
            .get()
            .map(|metrics| metrics.borrow_watched().membership_config.clone())
            .filter(|membership| membership.log_id().is_some());
        effective.unwrap_or_else(|| self.at_start.clone())
    }
}

/// The nodes of `membership`, which `by` reported, that this node's `own` membership lacks or lists
/// differently.
fn unknown_to(
    own: &StoredMembership,
    by: NodeNumber,
    membership: &StoredMembership,
) -> Vec<ReportedPeer> {
    let is_voter = |of: &StoredMembership, number: u64| of.voter_ids().any(|it| it == number);
    let news = membership.nodes().filter_map(|(number, record)| {
        let votes = is_voter(membership, *number);
        let promoted = votes && !is_voter(own, *number);
        let known = own.get_node(number) == Some(record) && !promoted;
        (!known).then(|| ReportedPeer {
            number: NodeNumber(*number),
            record: record.clone(),
            votes,
            by: Some(by),
        })
    });
    news.take(MAX_REPORTED_BY_ONE).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use openraft::Membership;

    use super::*;
    use crate::raft::{CommittedLeaderId, LogId};

    const ONE: NodeNumber = NodeNumber(1);
    const TWO: NodeNumber = NodeNumber(2);

    fn record(number: u64) -> PeerRecord {
        PeerRecord {
            name: format!("n{number}"),
            peer_address: format!("n{number}:1"),
            api_address: format!("n{number}:2"),
            peer_public_key: vec![u8::try_from(number).unwrap(); 4],
        }
    }

    /// The membership of `members` that was appended at `index`.
    fn membership(index: u64, members: &[u64]) -> StoredMembership {
        let voters: BTreeSet<u64> = members.iter().copied().collect();
        let nodes: BTreeMap<u64, PeerRecord> = members
            .iter()
            .map(|number| (*number, record(*number)))
            .collect();
        let log_id = LogId::new(
            CommittedLeaderId {
                term: 1,
                node_id: 1,
            },
            index,
        );
        StoredMembership::new(Some(log_id), Membership::new(vec![voters], nodes).unwrap())
    }

    fn admission(as_of: u64, peers: &[u64]) -> InitialPeers {
        InitialPeers {
            peers: peers
                .iter()
                .map(|number| (NodeNumber(*number), record(*number)))
                .collect(),
            as_of: Revision(as_of),
        }
    }

    /// The nodes of 1 to 5 whose keys are accepted.
    fn known(book: &PeerBook) -> Vec<u64> {
        (1..=5)
            .filter(|number| {
                book.number_of(&record(*number).peer_public_key) == Some(NodeNumber(*number))
            })
            .collect()
    }

    #[test]
    fn a_joining_node_accepts_the_current_leader_while_replaying_old_memberships() {
        let admission = admission(20, &[1, 2, 3]);
        let new = PeerBook::new(admission.clone(), StoredMembership::default());
        assert_eq!(known(&new), [1, 2, 3]);
        let replaying = PeerBook::new(admission.clone(), membership(5, &[1]));
        assert_eq!(known(&replaying), [1, 2, 3], "2 may lead by now");
        assert!(replaying.record_of(NodeNumber(3)).is_some());
        let joined = PeerBook::new(admission, membership(21, &[1, 2, 4]));
        assert_eq!(known(&joined), [1, 2, 4], "3 has left since");
    }

    #[test]
    fn a_new_join_bundle_reconnects_a_node_that_knows_no_current_member() {
        let far_behind = membership(7, &[1, 2]);
        let left_alone = PeerBook::new(admission(3, &[1]), far_behind.clone());
        assert_eq!(known(&left_alone), [1, 2]);
        let readmitted = PeerBook::new(admission(90, &[4, 5]), far_behind);
        assert_eq!(known(&readmitted), [1, 2, 4, 5]);
    }

    #[test]
    fn members_added_during_downtime_are_learned_from_a_peer() {
        let book = PeerBook::new(InitialPeers::default(), membership(7, &[1, 2]));
        assert!(!book.introduce(ONE, &membership(6, &[1, 2])), "no news");
        assert!(book.introduce(ONE, &membership(30, &[1, 2, 4])));
        assert_eq!(known(&book), [1, 2, 4]);
        assert!(!book.introduce(ONE, &membership(30, &[1, 2, 4])), "no news");
        assert_eq!(book.all().len(), 3);
        book.forget_reported();
        assert_eq!(known(&book), [1, 2], "its own log says who is a member now");
    }

    #[test]
    fn false_membership_reports_do_not_displace_honest_ones() {
        let book = PeerBook::new(InitialPeers::default(), membership(7, &[1, 2]));
        let mut lie = record(4);
        lie.peer_public_key = record(5).peer_public_key;
        let voters = BTreeSet::from([1, 4]);
        let nodes = BTreeMap::from([(1, record(1)), (4, lie)]);
        let lying = Membership::new(vec![voters], nodes).unwrap();
        let at = *membership(u64::MAX - 1, &[1]).log_id();
        assert!(book.introduce(ONE, &StoredMembership::new(at, lying)));
        // Invented nodes are accepted, too, but no more than the quota.
        let mut nodes: BTreeMap<u64, PeerRecord> = BTreeMap::new();
        for number in 100..3_000_u64 {
            let mut made_up = record(1);
            made_up.peer_public_key = number.to_be_bytes().to_vec();
            nodes.insert(number, made_up);
        }
        let made_up = Membership::new(vec![BTreeSet::from([100])], nodes).unwrap();
        let made_up = StoredMembership::new(at, made_up);
        assert!(book.introduce(ONE, &made_up));
        assert!(
            book.introduce(NodeNumber(100), &made_up),
            "in another's name"
        );
        assert!(book.all().len() <= 2 + MAX_NODES);
        assert!(book.introduce(TWO, &membership(30, &[1, 2, 4])));
        assert_eq!(
            book.number_of(&record(4).peer_public_key),
            Some(NodeNumber(4))
        );
        assert_eq!(book.record_of(NodeNumber(4)), Some(record(4)));
    }

    #[test]
    fn a_node_that_is_known_as_a_learner_cannot_lead() {
        let nodes: BTreeMap<u64, PeerRecord> = (1..=3).map(|n| (n, record(n))).collect();
        let with_voters = |voters: &[u64]| {
            let voters: BTreeSet<u64> = voters.iter().copied().collect();
            let members = Membership::new(vec![voters], nodes.clone()).unwrap();
            StoredMembership::new(*membership(7, &[1]).log_id(), members)
        };
        let book = PeerBook::new(InitialPeers::default(), with_voters(&[1]));
        assert!(book.may_lead(NodeNumber(1)));
        assert!(!book.may_lead(NodeNumber(2)), "a learner");
        assert!(!book.may_lead(NodeNumber(4)), "nobody");
        assert!(
            book.introduce(ONE, &with_voters(&[1, 2])),
            "promoted meanwhile"
        );
        assert!(book.may_lead(NodeNumber(2)));
        assert!(!book.may_lead(NodeNumber(3)));
        let joining = PeerBook::new(admission(3, &[1, 2]), StoredMembership::default());
        assert!(joining.may_lead(NodeNumber(2)), "the file names who may");
    }

    #[test]
    fn only_the_key_in_the_membership_authenticates_a_members_number() {
        let mut stale = admission(90, &[2]);
        if let Some((_, named)) = stale.peers.first_mut() {
            named.peer_public_key = record(5).peer_public_key;
        }
        let book = PeerBook::new(stale, membership(7, &[1, 2]));
        assert_eq!(book.number_of(&record(5).peer_public_key), None);
        assert_eq!(known(&book), [1, 2]);
    }
}
