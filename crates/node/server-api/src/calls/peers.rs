//! Replicates call batches to peers, searches their call logs, and tracks which peers are failing.

use std::{collections::BTreeMap, time::Duration};

use axum::body::Bytes;
use chancery_consensus::{Consensus, PeerMessage};
use chancery_credential::NodeNumber;
use chancery_wire::peer::StoreCallsRequest;
use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::debug;

/// How long a node has to store a batch.
pub(super) const STORE_TIMEOUT: Duration = Duration::from_secs(1);
/// A peer that takes longer than this to fail is skipped until it answers a probe.
const SLOW_FAILURE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Failure {
    /// The peer failed fast, or failed a search. It is the last choice for storing a batch.
    Quick,
    /// The peer was slow to fail at storing a batch. It is skipped until it answers a probe.
    Slow,
}

pub(super) struct Member {
    pub number: NodeNumber,
    pub name: String,
    pub is_voter: bool,
}

pub(super) struct Peers {
    consensus: Consensus,
    failing: Mutex<BTreeMap<NodeNumber, Failure>>,
}

impl Peers {
    pub(super) fn new(consensus: Consensus) -> Self {
        Self {
            consensus,
            failing: Mutex::default(),
        }
    }

    /// The members that store call logs: all except pool replicas.
    pub(super) fn members(&self) -> Vec<Member> {
        let mut members = self.all_members();
        (self.consensus).read_state(|state| members.retain(|it| !state.is_pooled(it.number)));
        members
    }

    /// This node, and the other members that are not revoked.
    pub(super) fn all_members(&self) -> Vec<Member> {
        let own = self.consensus.node();
        let mut members = self.consensus.status().members;
        self.consensus.read_state(|state| {
            let is_revoked = |number| state.node(number).is_some_and(|node| node.quarantined);
            members.retain(|member| member.number == own || !is_revoked(member.number));
            // A node that is being removed stores no more calls.
            for member in &mut members {
                member.voter &= !state
                    .node(member.number)
                    .is_some_and(|record| record.retiring);
            }
        });
        let members = members.into_iter().map(|member| Member {
            number: member.number,
            name: member.record.name.to_string(),
            is_voter: member.voter,
        });
        members.collect()
    }

    /// Whether this many copies that this node made are certain to be on a majority of the voters.
    pub(super) fn is_majority(&self, copies: u32) -> bool {
        let mut voters = self.members();
        voters.retain(|it| it.is_voter);
        let is_voter = voters.iter().any(|it| it.number == self.consensus.node());
        copies as usize > voters.len() / 2 + usize::from(!is_voter && !self.consensus.is_pooled())
    }

    fn is_slow(&self, peer: NodeNumber) -> bool {
        self.failing.lock().get(&peer) == Some(&Failure::Slow)
    }

    /// Searches or reads a peer's call log. `None` if that fails, or if the peer is skipped as slow.
    pub(super) async fn ask<M: PeerMessage>(
        &self,
        peer: NodeNumber,
        request: M,
        timeout: Duration,
    ) -> Option<M::Response> {
        if self.is_slow(peer) {
            return None;
        }
        match self.consensus.send(peer, request, timeout).await {
            Ok(found) => Some(found),
            Err(error) => {
                debug!(%peer, %error, "a peer did not search its call log");
                // The search may have been expensive. The next probe shows whether the peer hangs.
                self.failing.lock().entry(peer).or_insert(Failure::Quick);
                None
            }
        }
    }

    async fn store(&self, peer: NodeNumber, batch: Bytes) -> bool {
        let (request, started) = (StoreCallsRequest { from: 0, batch }, Instant::now());
        let Err(error) = self.consensus.send(peer, request, STORE_TIMEOUT).await else {
            self.failing.lock().remove(&peer);
            return true;
        };
        debug!(%peer, %error, "a peer did not store calls");
        let failure = match started.elapsed() > SLOW_FAILURE {
            true => Failure::Slow,
            false => Failure::Quick,
        };
        self.failing.lock().insert(peer, failure);
        false
    }

    /// Probes each failing peer with an empty batch, and clears the failure of those that respond.
    pub(super) async fn probe(&self) {
        let mut failing: Vec<_> = self.failing.lock().keys().copied().collect();
        if failing.is_empty() {
            return;
        }
        let members = self.members();
        let is_member = |peer: &NodeNumber| members.iter().any(|member| member.number == *peer);
        self.failing.lock().retain(|peer, _| is_member(peer));
        failing.retain(is_member);
        let probe = |peer| self.store(peer, Bytes::new());
        join_all(failing.into_iter().map(probe)).await;
    }

    /// Stores `batch` at this node with `store_here`, and at other voters until a majority of the
    /// voters has it or none is left. Returns the number of copies, and whether they are a majority.
    pub(super) async fn replicate(
        &self,
        batch: &Bytes,
        store_here: impl Future<Output = bool>,
    ) -> (u32, bool) {
        let own = self.consensus.node();
        let voters = self.members().into_iter().filter(|member| member.is_voter);
        let mut voters: Vec<_> = voters.map(|member| member.number).collect();
        let majority = voters.len() / 2 + 1;
        let is_voter = voters.contains(&own);
        order_for(own, &mut voters);
        voters.retain(|voter| *voter != own && !self.is_slow(*voter));
        {
            let failing = self.failing.lock();
            voters.sort_by_key(|voter| failing.get(voter).copied());
        }
        let mut candidates = voters.into_iter();
        let first = self.copy(batch, &mut candidates, majority - usize::from(is_voter));
        let (is_here, mut at_peers) = tokio::join!(store_here, first);
        if is_voter && !is_here {
            at_peers += self.copy(batch, &mut candidates, 1).await;
        }
        let at_voters = at_peers + usize::from(is_voter && is_here);
        (at_peers as u32 + u32::from(is_here), at_voters >= majority)
    }

    /// Copies `batch` to `wanted` candidates, replacing each that fails with the next. Returns the
    /// number of copies made.
    async fn copy(
        &self,
        batch: &Bytes,
        candidates: &mut std::vec::IntoIter<NodeNumber>,
        wanted: usize,
    ) -> usize {
        let store = |peer: NodeNumber| self.store(peer, batch.clone());
        let mut storing = FuturesUnordered::new();
        for peer in candidates.take(wanted) {
            storing.push(store(peer));
        }
        let mut copies = 0;
        while let Some(is_stored) = storing.next().await {
            if is_stored {
                copies += 1;
            } else if let Some(peer) = candidates.next() {
                storing.push(store(peer));
            }
        }
        copies
    }
}

/// Rotates the voters into the order in which node `own` prefers them, which spreads the copies
/// evenly: a voter starts at itself, and read replicas start at different voters.
fn order_for(own: NodeNumber, voters: &mut [NodeNumber]) {
    voters.sort_unstable();
    let of_replica = |_| own.0.checked_rem(voters.len() as u64).unwrap_or(0) as usize;
    let first = voters.binary_search(&own).unwrap_or_else(of_replica);
    voters.rotate_left(first);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_and_read_replicas_spread_their_copies_evenly() {
        let mut copies = BTreeMap::new();
        for own in 1..=9 {
            let mut voters = [1, 2, 3].map(NodeNumber);
            order_for(NodeNumber(own), &mut voters);
            for voter in &voters[..2] {
                *copies.entry(voter.0).or_insert(0) += 1;
            }
        }
        assert_eq!(Vec::from_iter(copies), [(1, 6), (2, 6), (3, 6)]);
        order_for(NodeNumber(1), &mut []);
    }
}
