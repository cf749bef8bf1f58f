//! The other members, and which of them have been failing.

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
/// A failure that takes longer than this is too expensive to risk with each request.
const SLOW_FAILURE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Failure {
    /// The peer is asked only when the others are not enough.
    Quick,
    /// The peer is not asked until it answers a probe.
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

    /// This node, and the other members that are not revoked.
    pub(super) fn members(&self) -> Vec<Member> {
        let own = self.consensus.node();
        let mut members = self.consensus.status().members;
        self.consensus.read_state(|state| {
            let is_revoked = |number| state.nodes().any(|it| it.number == number && it.barred);
            members.retain(|it| it.number == own || !is_revoked(it.number));
        });
        let members = members.into_iter().map(|member| Member {
            number: member.number,
            name: member.record.name.to_string(),
            is_voter: member.voter,
        });
        members.collect()
    }

    /// Sends a message, unless the peer has been timing out.
    pub(super) async fn ask<M: PeerMessage>(
        &self,
        peer: NodeNumber,
        message: M,
        timeout: Duration,
    ) -> Option<M::Response> {
        if self.failing.lock().get(&peer) == Some(&Failure::Slow) {
            return None;
        }
        self.send(peer, message, timeout).await
    }

    async fn send<M: PeerMessage>(
        &self,
        peer: NodeNumber,
        message: M,
        timeout: Duration,
    ) -> Option<M::Response> {
        let started = Instant::now();
        let response = self.consensus.send(peer, message, timeout).await;
        match &response {
            Ok(_) => self.failing.lock().remove(&peer),
            Err(error) => {
                debug!(%peer, %error, "a peer did not store or search calls");
                let is_slow = started.elapsed() > SLOW_FAILURE;
                let failure = if is_slow {
                    Failure::Slow
                } else {
                    Failure::Quick
                };
                self.failing.lock().insert(peer, failure)
            }
        };
        response.ok()
    }

    /// Finds out which of the failing peers are back.
    pub(super) async fn probe(&self) {
        let mut failing: Vec<_> = self.failing.lock().keys().copied().collect();
        if failing.is_empty() {
            return;
        }
        let members = self.members();
        let is_member = |peer: &NodeNumber| members.iter().any(|it| it.number == *peer);
        self.failing.lock().retain(|peer, _| is_member(peer));
        failing.retain(is_member);
        let probe = |peer| self.send(peer, StoreCallsRequest::default(), STORE_TIMEOUT);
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
        voters.retain(|voter| *voter != own);
        {
            // Each node prefers the voters that follow it, which spreads the copies evenly.
            let failing = self.failing.lock();
            voters.sort_by_key(|voter| (failing.get(voter).copied(), *voter < own, *voter));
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

    /// Copies `batch` to `wanted` of the candidates. Each that fails is replaced by the next.
    async fn copy(
        &self,
        batch: &Bytes,
        candidates: &mut std::vec::IntoIter<NodeNumber>,
        wanted: usize,
    ) -> usize {
        let store = |peer: NodeNumber| {
            let batch = batch.clone();
            self.ask(peer, StoreCallsRequest { from: 0, batch }, STORE_TIMEOUT)
        };
        let mut storing = FuturesUnordered::new();
        for peer in candidates.take(wanted) {
            storing.push(store(peer));
        }
        let mut copies = 0;
        while let Some(response) = storing.next().await {
            if response.is_some() {
                copies += 1;
            } else if let Some(peer) = candidates.next() {
                storing.push(store(peer));
            }
        }
        copies
    }
}
