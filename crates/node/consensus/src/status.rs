//! The status of the log and of the nodes, for operators.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use chancery_authority::{CLUSTER_VERSION, entries_between};
use chancery_credential::{NodeNumber, Revision};
use openraft::{Instant as _, async_runtime::watch::WatchReceiver as _};

use crate::{
    peer_record::PeerRecord,
    published::Published,
    raft::{Metrics, Raft},
    read_lease::ReadLeases,
    skew::OwnClock,
    transfers::{SnapshotProgress, Transfers},
};

/// A member of the cluster, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's node number.
    pub number: NodeNumber,
    /// The member's name, addresses and peer key.
    pub record: PeerRecord,
    /// Whether it votes, and counts for a quorum. A learner does neither.
    pub voter: bool,
    /// Whether it holds a read lease and answers the leader; known on the leader only.
    pub serving: Option<bool>,
    /// How many entries of the leader's log it does not hold yet; known on the
    /// leader only.
    pub lag: Option<u64>,
    /// How long ago the leader last heard from it; known on the leader only.
    pub heard: Option<Duration>,
    /// The newest cluster version that its build knows; known on the leader only, while
    /// the node answers.
    pub knows_version: Option<u32>,
    /// How far its wall clock is ahead of the median of the voters', milliseconds; known on the leader
    /// only.
    pub clock_ahead_ms: Option<i64>,
    /// The progress of the snapshot that this node is sending to the member, if any.
    pub sending: Option<SnapshotProgress>,
}

/// The status of this node and its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// This node.
    pub node: NodeNumber,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeNumber>,
    /// The current term.
    pub term: u64,
    /// The last entry in this node's log.
    pub last_log: Revision,
    /// The last entry that this node knows to be committed.
    pub committed: Revision,
    /// The last entry whose effects can be read here.
    pub applied: Revision,
    /// The revision of the newest snapshot on this node's disk; 0 if there is none.
    pub snapshot: Revision,
    /// The last revision that was purged from this node's log.
    pub purged: Revision,
    /// Voters and learners by number, changes not yet committed included.
    pub members: Vec<Member>,
    /// How many of the serving voters can fail without an outage; known on the leader only.
    pub tolerated_failures: Option<u32>,
    /// Whether two sets of voters decide together, while one replaces the other.
    pub joint: bool,
    /// How long ago a quorum last confirmed this leader; known on the leader only.
    pub quorum_confirmed: Option<Duration>,
    /// Why this node's last read lease failed; `None` after one that succeeded.
    pub unproved: Option<String>,
    /// For how long this node has been on another history than the leader, and so has not served.
    pub diverged_for: Option<Duration>,
    /// The number of entries that this node knows of and has not applied yet.
    pub behind: u64,
    /// The progress of the snapshot that this node is receiving, if any.
    pub receiving: Option<SnapshotProgress>,
}

/// What a status is read from.
pub(crate) struct Sources<'a> {
    pub(crate) raft: &'a Raft,
    pub(crate) published: &'a Published,
    pub(crate) read_leases: &'a ReadLeases,
    pub(crate) transfers: &'a Transfers,
}

/// Copies Raft's metrics: a borrow that is kept would block Raft.
pub(crate) fn metrics_of(raft: &Raft) -> Metrics {
    raft.metrics().borrow_watched().clone()
}

pub(crate) fn leader_of(raft: &Raft) -> Option<NodeNumber> {
    raft.metrics()
        .borrow_watched()
        .current_leader
        .map(NodeNumber)
}

pub(crate) fn voters_of(raft: &Raft) -> impl Iterator<Item = NodeNumber> {
    // Every command asks twice, and openraft's `voter_ids` builds a tree each time.
    let membership = raft.metrics().borrow_watched().membership_config.clone();
    let configs = membership.get_joint_config().iter();
    let mut voters: Vec<u64> = configs.flatten().copied().collect();
    voters.sort_unstable();
    voters.dedup();
    voters.into_iter().map(NodeNumber)
}

/// How many entries the leader has that `number` does not hold yet.
pub(crate) fn lag_of(metrics: &Metrics, number: NodeNumber) -> Option<u64> {
    let matched = metrics.replication.as_ref()?.get(&number.0)?;
    let matched = matched.map_or(0, |id| id.index);
    Some(entries_between(
        matched,
        metrics.last_log_index.unwrap_or(0),
    ))
}

/// How long ago the leader last heard from `number`.
pub(crate) fn last_heard_from(metrics: &Metrics, number: NodeNumber) -> Option<Duration> {
    let heard = metrics.heartbeat.as_ref()?.get(&number.0)?;
    heard.map(|at| at.elapsed())
}

fn knows_version(from: &Sources<'_>, number: NodeNumber) -> Option<u32> {
    let read_leases = from.read_leases;
    match (
        leader_of(from.raft) == Some(read_leases.own),
        number == read_leases.own,
    ) {
        (_, true) => Some(CLUSTER_VERSION),
        (true, false) => read_leases.version_of(number),
        (false, false) => None,
    }
}

fn clock_ahead_ms(from: &Sources<'_>, number: NodeNumber) -> Option<i64> {
    let read_leases = from.read_leases;
    if leader_of(from.raft) != Some(read_leases.own) {
        return None;
    }
    let own = OwnClock {
        node: read_leases.own,
        wall_ms: read_leases.clocks.wall_ms(),
        boot: read_leases.clocks.boot(),
    };
    read_leases.skew.ahead_ms(number, own, voters_of(from.raft))
}

pub(crate) fn status(node: NodeNumber, from: &Sources<'_>) -> Status {
    let metrics = metrics_of(from.raft);
    let membership = &metrics.membership_config;
    let voters: Vec<u64> = membership.voter_ids().collect();
    let serving = from.read_leases.serving(&metrics);
    let margin = |voters: &BTreeSet<u64>| {
        let serving = serving.as_ref()?.intersection(voters).count();
        u32::try_from(serving.saturating_sub(voters.len() / 2 + 1)).ok()
    };
    let tolerated_failures = membership
        .get_joint_config()
        .iter()
        .filter_map(margin)
        .min();
    let members = membership
        .nodes()
        .map(|(number, record)| Member {
            number: NodeNumber(*number),
            record: record.clone(),
            voter: voters.contains(number),
            serving: serving.as_ref().map(|serving| serving.contains(number)),
            lag: lag_of(&metrics, NodeNumber(*number)),
            heard: last_heard_from(&metrics, NodeNumber(*number)),
            knows_version: knows_version(from, NodeNumber(*number)),
            clock_ahead_ms: clock_ahead_ms(from, NodeNumber(*number)),
            sending: from.transfers.sending(NodeNumber(*number)),
        })
        .collect();
    let index = |id: Option<crate::raft::LogId>| Revision(id.map_or(0, |id| id.index));
    let applied = from.published.revision();
    let known = (from.read_leases.greatest_read_index.load(Ordering::Relaxed))
        .max(index(metrics.local_committed).0);
    Status {
        node,
        leader: metrics.current_leader.map(NodeNumber),
        term: metrics.current_term,
        last_log: Revision(metrics.last_log_index.unwrap_or(0)),
        committed: index(metrics.local_committed),
        applied,
        snapshot: index(metrics.snapshot),
        purged: index(metrics.purged),
        members,
        tolerated_failures,
        joint: membership.get_joint_config().len() > 1,
        quorum_confirmed: metrics.last_quorum_acked.map(|at| at.elapsed()),
        unproved: from.read_leases.last_failure.lock().clone(),
        diverged_for: from.read_leases.diverged_for(),
        behind: entries_between(applied.0, known),
        receiving: from.transfers.receiving(),
    }
}
