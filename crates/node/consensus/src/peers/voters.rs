//! The connections between the voters: keeps them open, and tests them in both directions.
//!
//! They are kept open because an election, and the new leader's first entries, must complete within
//! a few hundred milliseconds. Opening a connection to a distant peer would add two round trips.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use chancery_credential::NodeNumber;
use chancery_wire::peer as pb;
use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use tokio::time::timeout;

use super::{
    book::PeerBook,
    dialer::{Dialer, Lane, PeerClient},
};
use crate::{
    leadership::is_quorum,
    raft::Raft,
    status::{metrics_of, voters_of},
};

/// How often this node calls every other voter, to keep the connections open and to reconnect to
/// voters that have restarted.
const EVERY: Duration = Duration::from_secs(10);
const CALL_LIMIT: Duration = Duration::from_secs(5);
/// The timeout for the two-way connection test, in which this node calls a voter and the voter
/// calls back. It assumes that the voters needed for a majority are at most a few hundred
/// milliseconds apart.
const CALL_BACK_LIMIT: Duration = Duration::from_millis(1_500);
/// How long a voter may take to probe the other voters.
const PROBE_LIMIT: Duration = Duration::from_secs(2);

/// The connections of this node to the other voters, while it has a vote.
#[derive(Clone)]
pub(crate) struct VoterConnections {
    pub(crate) own: NodeNumber,
    pub(crate) raft: Raft,
    pub(crate) book: Arc<PeerBook>,
    pub(crate) dialer: Arc<Dialer>,
}

impl VoterConnections {
    /// Periodically calls the other voters to keep the connections open. Never returns.
    pub(crate) async fn run(self) {
        loop {
            let voters: Vec<_> = voters_of(&self.raft).collect();
            if voters.contains(&self.own) {
                let others = voters.into_iter().filter(|voter| *voter != self.own);
                let lanes = [Lane::Control, Lane::Entries];
                join_all(others.flat_map(|voter| lanes.map(|lane| self.call(voter, lane)))).await;
            }
            tokio::time::sleep(EVERY).await;
        }
    }

    /// Calls `peer` over `lane`, and returns whether it answered.
    pub(crate) async fn call(&self, peer: NodeNumber, lane: Lane) -> bool {
        let Some(mut client) = self.client(peer, lane) else {
            return false;
        };
        let calling = client.introduce(pb::IntroduceRequest { from: self.own.0 });
        matches!(timeout(CALL_LIMIT, calling).await, Ok(Ok(_)))
    }

    /// Whether this node and a majority of the voters can call each other. A leader needs both
    /// directions: it sends them entries, and they ask it for read leases.
    pub(crate) async fn reaches_majority(&self) -> bool {
        let membership = metrics_of(&self.raft).membership_config;
        let others = voters_of(&self.raft).filter(|voter| *voter != self.own);
        let mut probes: FuturesUnordered<_> = others.map(|it| self.is_called_back(it)).collect();
        let mut connected = BTreeSet::from([self.own.0]);
        while !is_quorum(membership.get_joint_config(), &connected) {
            let Some(voter) = probes.next().await else {
                return false;
            };
            connected.extend(voter.map(|voter| voter.0));
        }
        true
    }

    /// Returns `voter` if it answers and can call this node back.
    async fn is_called_back(&self, voter: NodeNumber) -> Option<NodeNumber> {
        let mut client = self.client(voter, Lane::Control)?;
        let calling = client.call_back(pb::CallBackRequest { from: self.own.0 });
        matches!(timeout(CALL_BACK_LIMIT, calling).await, Ok(Ok(_))).then_some(voter)
    }

    /// How many of `members` this node is connected with, in both directions.
    pub(crate) async fn count_reached(&self, members: &[u64]) -> u32 {
        let membership = metrics_of(&self.raft).membership_config;
        let wanted = membership
            .nodes()
            .filter(|(node, _)| members.contains(node));
        let probes = wanted.map(|(node, _)| NodeNumber(*node));
        let probes = Vec::from_iter(probes).into_iter().map(|node| async move {
            node == self.own || self.is_called_back(node).await.is_some()
        });
        join_all(probes).await.into_iter().map(u32::from).sum()
    }

    /// Asks `voter` whether it [reaches a majority](Self::reaches_majority), and how many of
    /// `members` it [reaches](Self::count_reached). A voter that does not answer reaches nobody.
    pub(crate) async fn probe(
        &self,
        voter: NodeNumber,
        members: &[u64],
    ) -> pb::ProbeVotersResponse {
        let Some(mut client) = self.client(voter, Lane::Control) else {
            return pb::ProbeVotersResponse::default();
        };
        let asking = client.probe_voters(pb::ProbeVotersRequest {
            from: self.own.0,
            members: members.to_vec(),
        });
        match timeout(PROBE_LIMIT, asking).await {
            Ok(Ok(response)) => response.into_inner(),
            _ => pb::ProbeVotersResponse::default(),
        }
    }

    fn client(&self, peer: NodeNumber, lane: Lane) -> Option<PeerClient> {
        let record = self.book.record_of(peer)?;
        self.dialer.client(peer, &record, lane).ok()
    }
}
