//! Gets read indices, and confirms with a quorum that this node was still the leader when each
//! index was taken (Raft §6.4).
//!
//! ```text
//!  request ──► vote, read index, membership ──► each voter accepts an empty append of that vote
//!  (earlier requests share the round)           a quorum did, and the membership is the same
//! ```
//!
//! Heartbeats are empty appends too, so a non-urgent request waits for the next heartbeats instead
//! of sending its own appends.
//!
//! A voter accepts the append only if it has not voted for a later leader. If a quorum accepts it,
//! no later leader existed when the read index was taken. The index therefore covers every entry
//! that was committed by then.
//!
//! docs/decisions/0025 explains why openraft's own confirmation of read indices is not used.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use chancery_credential::NodeNumber;
use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use openraft::{
    LinearizerOption,
    async_runtime::watch::WatchReceiver as _,
    network::{RPCOption, RaftNetworkV2 as _},
    raft::{AppendEntriesRequest, AppendError},
};
use tokio::{
    sync::{Mutex, mpsc},
    time::Sleep,
};

use crate::{
    peer_record::PeerRecord,
    raft::{LogId, Raft, StoredMembership, Vote},
    replication::network::{Network, Networks},
};

/// How long one round waits for a quorum.
const ROUND_LIMIT: Duration = Duration::from_secs(1);
/// The shortest time between the starts of two rounds: requests that come meanwhile share the
/// next round.
const GAP: Duration = Duration::from_millis(5);
/// The most probes of one voter that are in progress at once.
const MAX_PROBES: usize = 8;
/// How long a voter that could not be reached gets no probes.
const UNREACHABLE_PAUSE: Duration = Duration::from_millis(50);

/// Why there is no read index now.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum NotLeading {
    #[error("this node is not the leader")]
    NotLeader,
    #[error("{0}")]
    Raft(String),
    #[error("no quorum confirmed in time that this node is the leader")]
    NoQuorum,
    #[error("the membership changed during the request")]
    Members,
    #[error(transparent)]
    Stalled(#[from] Stalled),
}

/// The leader has failed to apply its log entries for several seconds. It refuses commands and read
/// leases, because it could not apply a suspension or revocation.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error(
    "the leader has been unable to apply its Raft log entries for several seconds, so another node \
     must take over"
)]
pub(crate) struct Stalled;

type Round = Shared<BoxFuture<'static, Result<LogId, NotLeading>>>;

/// Confirms that this node leads, in rounds that may overlap.
pub(crate) struct Leadership {
    electorate: Electorate,
    /// The number of read index requests so far. It numbers each request.
    requests: AtomicU64,
    last: Mutex<Last>,
    is_stalled: AtomicBool,
}

/// The round that began last.
#[derive(Default)]
struct Last {
    /// The request count when the round began. The round answers all of those requests.
    serves: u64,
    round: Option<Round>,
    /// The timer that must elapse before the next round begins.
    gap: Option<Pin<Box<Sleep>>>,
}

impl Leadership {
    pub(crate) fn new(own: NodeNumber, raft: Raft, networks: Networks) -> Self {
        Self {
            electorate: Electorate {
                own,
                raft,
                networks,
                probes: Arc::default(),
            },
            requests: AtomicU64::new(0),
            last: Mutex::default(),
            is_stalled: AtomicBool::new(false),
        }
    }

    /// `Some` while this leader fails to apply its log entries, and therefore refuses commands.
    pub(crate) fn stalled(&self) -> Option<Stalled> {
        self.is_stalled.load(Ordering::Acquire).then_some(Stalled)
    }

    /// Sets whether this leader is stalled: it has log entries that it fails to apply.
    pub(crate) fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.store(is_stalled, Ordering::Release);
    }

    /// A log id at or after every entry that was committed before this call.
    ///
    /// # Errors
    /// [`NotLeading`], after `limit` at most.
    pub(crate) async fn read_index(&self, limit: Duration) -> Result<LogId, NotLeading> {
        if let Some(stalled) = self.stalled() {
            return Err(stalled.into());
        }
        let request = self.requests.fetch_add(1, Ordering::SeqCst) + 1;
        let served = async { self.round_for(request).await.await };
        let served = tokio::time::timeout(limit, served).await;
        served.unwrap_or(Err(NotLeading::NoQuorum))
    }

    /// Like [`read_index`](Self::read_index), for a non-urgent request. It waits up to
    /// `heartbeat_wait` for the regular heartbeats to confirm the leadership, which costs no extra
    /// messages.
    ///
    /// # Errors
    /// [`NotLeading`], after `heartbeat_wait` and `limit` at most.
    pub(crate) async fn read_index_by_heartbeat(
        &self,
        heartbeat_wait: Duration,
        limit: Duration,
    ) -> Result<LogId, NotLeading> {
        if let Some(stalled) = self.stalled() {
            return Err(stalled.into());
        }
        let confirmed = self.electorate.clone().confirm(Evidence::Heartbeats);
        match tokio::time::timeout(heartbeat_wait, confirmed).await {
            Ok(Ok(read_index)) => Ok(read_index),
            _ => self.read_index(limit).await,
        }
    }

    /// Returns a leadership confirmation round that began after request number `request`, starting
    /// one if necessary.
    async fn round_for(&self, request: u64) -> Round {
        let mut last = self.last.lock().await;
        if let Some(round) = last.round.as_ref().filter(|_| last.serves >= request) {
            return round.clone();
        }
        if let Some(gap) = &mut last.gap {
            gap.await;
        }
        last.gap = Some(Box::pin(tokio::time::sleep(GAP)));
        last.serves = self.requests.load(Ordering::SeqCst);
        let electorate = self.electorate.clone();
        let round = async move {
            let confirmed =
                tokio::time::timeout(ROUND_LIMIT, electorate.confirm(Evidence::Probes)).await;
            confirmed.unwrap_or(Err(NotLeading::NoQuorum))
        };
        let round = round.boxed().shared();
        last.round = Some(round.clone());
        round
    }
}

/// The appends by which a quorum confirms that this node leads.
#[derive(Clone, Copy)]
enum Evidence {
    /// Empty appends that are sent immediately for this round.
    Probes,
    /// The next regular heartbeats.
    Heartbeats,
}

/// Asks the voters to confirm that this node still leads.
#[derive(Clone)]
struct Electorate {
    own: NodeNumber,
    raft: Raft,
    networks: Networks,
    /// The probes of each voter.
    probes: Arc<parking_lot::Mutex<BTreeMap<u64, Probes>>>,
}

#[derive(Default)]
struct Probes {
    in_progress: usize,
    /// Idle network clients, each with the stream that its last probe left open.
    networks: Vec<Network>,
    /// Set while probing is paused because the voter was recently unreachable.
    is_paused: bool,
}

/// Drops the probe state of nodes that are no longer voters, unless a probe is in flight: the node
/// may be promoted again before that probe ends, and the in-flight count must stay correct.
fn forget_previous(probes: &mut BTreeMap<u64, Probes>, votes: impl Fn(u64) -> bool) {
    probes.retain(|voter, probes| probes.in_progress > 0 || votes(*voter));
}

impl Electorate {
    /// Runs one round.
    async fn confirm(self, evidence: Evidence) -> Result<LogId, NotLeading> {
        // Read before the index is taken: voters that confirm this vote later confirm that it was
        // valid at that time. Whether this node kept it is checked at the end.
        let before = self.leader_state()?;
        // openraft checks its lease here. That costs no messages, and saves a round that would
        // fail anyway.
        let read_index = self.raft_read_index(None).await?;
        match evidence {
            Evidence::Probes => self.probe_voters(before.vote, &before.membership).await?,
            Evidence::Heartbeats => self.hear_voters(before.vote, &before.membership).await,
        }
        let after = self.leader_state()?;
        if after.vote != before.vote {
            return Err(NotLeading::NotLeader);
        }
        // After two changes of the membership, a quorum of the first one need not overlap with
        // one of the last.
        if after.membership.log_id() != before.membership.log_id() {
            return Err(NotLeading::Members);
        }
        Ok(read_index)
    }

    /// openraft's read index.
    async fn raft_read_index(
        &self,
        max_quorum_ack_age: Option<Duration>,
    ) -> Result<LogId, NotLeading> {
        let option = LinearizerOption::new(max_quorum_ack_age, true).with_wait_timeout(ROUND_LIMIT);
        let linearizer = self.raft.get_read_linearizer(option).await;
        let linearizer = linearizer.map_err(|error| NotLeading::Raft(error.to_string()))?;
        Ok(*linearizer.read_log_id().log_id())
    }

    /// This node's vote and membership, read at the same moment, if it leads.
    fn leader_state(&self) -> Result<LeaderState, NotLeading> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let vote = metrics.vote;
        if !vote.committed || vote.leader_id.node_id != self.own.0 {
            return Err(NotLeading::NotLeader);
        }
        let membership = metrics.membership_config.clone();
        Ok(LeaderState { vote, membership })
    }

    /// Waits until a quorum of each configuration has accepted an append that is sent from now on.
    async fn hear_voters(&self, vote: Vote, membership: &StoredMembership) {
        let configurations = membership.membership().get_joint_config();
        let acceptances = &self.networks.acceptances;
        let (own, now) = (self.own.0, acceptances.now());
        let is_quorum = |mut accepted_by: BTreeSet<u64>| {
            accepted_by.insert(own);
            is_quorum(configurations, &accepted_by)
        };
        acceptances.of(vote, now, is_quorum).await;
    }

    /// Sends every voter an empty append, until a quorum of each configuration has accepted it.
    async fn probe_voters(
        &self,
        vote: Vote,
        membership: &StoredMembership,
    ) -> Result<(), NotLeading> {
        forget_previous(&mut self.probes.lock(), |voter| {
            membership.voter_ids().any(|known| known == voter)
        });
        let configurations = membership.membership().get_joint_config();
        let (accepted, mut acceptances) = mpsc::unbounded_channel();
        for voter in membership.voter_ids().filter(|voter| *voter != self.own.0) {
            if let Some(record) = membership.membership().get_node(&voter) {
                self.probe(voter, record, vote, accepted.clone());
            }
        }
        // The channel closes when the last probe ends.
        drop(accepted);
        let mut accepted_by = BTreeSet::from([self.own.0]);
        while !is_quorum(configurations, &accepted_by) {
            let voter = acceptances.recv().await.ok_or(NotLeading::NoQuorum)?;
            accepted_by.insert(voter);
        }
        Ok(())
    }

    /// Sends an empty append to one voter and always waits for the answer, even if the quorum is
    /// complete before: resetting the stream would cost the connection more. Most rounds skip a
    /// voter that does not answer or cannot be reached.
    fn probe(
        &self,
        voter: u64,
        record: &PeerRecord,
        vote: Vote,
        accepted: mpsc::UnboundedSender<u64>,
    ) {
        let kept = {
            let mut probes = self.probes.lock();
            let probes = probes.entry(voter).or_default();
            if probes.is_paused || probes.in_progress >= MAX_PROBES {
                return;
            }
            probes.in_progress += 1;
            probes.networks.pop()
        };
        let mut network = kept.unwrap_or_else(|| self.networks.to_control(voter, record));
        let probes = self.probes.clone();
        tokio::spawn(async move {
            let asked = accepts_append(&mut network, vote);
            let answer = tokio::time::timeout(ROUND_LIMIT, asked).await;
            let is_unreachable = matches!(answer, Ok(None));
            if let Ok(Some(true)) = answer {
                // Sending fails if the round has already reached a quorum, which is fine.
                let _ = accepted.send(voter);
            }
            drop(accepted);
            let set_paused = |is_paused: bool| {
                let mut probes = probes.lock();
                if let Some(probes) = probes.get_mut(&voter) {
                    probes.is_paused = is_paused;
                }
            };
            if is_unreachable {
                set_paused(true);
                tokio::time::sleep(UNREACHABLE_PAUSE).await;
                set_paused(false);
            }
            if let Some(probes) = probes.lock().get_mut(&voter) {
                probes.in_progress -= 1;
                probes.networks.push(network);
            }
        });
    }
}

struct LeaderState {
    vote: Vote,
    membership: Arc<StoredMembership>,
}

/// Whether a voter accepts an empty append of that vote, and so has promised no later one; `None`
/// if it cannot be reached.
async fn accepts_append(network: &mut Network, vote: Vote) -> Option<bool> {
    let nothing = AppendEntriesRequest {
        vote,
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    };
    let answer = network.append_entries(nothing, RPCOption::new(ROUND_LIMIT));
    Some(matches!(
        answer.await.ok()?,
        Ok(_) | Err(AppendError::Conflict { .. })
    ))
}

/// Whether a majority of each configuration has accepted.
pub(crate) fn is_quorum(configurations: &[BTreeSet<u64>], accepted_by: &BTreeSet<u64>) -> bool {
    configurations.iter().all(|configuration| {
        let accepted = configuration.intersection(accepted_by).count();
        accepted * 2 > configuration.len()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_demoted_voters_probe_state_is_kept_while_probes_are_in_flight() {
        let in_progress = |count| Probes {
            in_progress: count,
            ..Probes::default()
        };
        let mut probes = BTreeMap::from([
            (2, in_progress(0)),
            (3, in_progress(0)),
            (4, in_progress(2)),
        ]);
        forget_previous(&mut probes, |voter| voter == 2);
        assert_eq!(probes.keys().collect::<Vec<_>>(), [&2, &4]);
        assert_eq!(
            probes[&4].in_progress, 2,
            "they still end, and are subtracted"
        );
    }

    #[test]
    fn a_quorum_is_a_majority_of_each_configuration() {
        let set = |numbers: &[u64]| numbers.iter().copied().collect::<BTreeSet<_>>();
        assert!(is_quorum(&[set(&[1])], &set(&[1])));
        assert!(!is_quorum(&[set(&[1, 2])], &set(&[1])));
        assert!(is_quorum(&[set(&[1, 2, 3])], &set(&[1, 3])));
        assert!(!is_quorum(&[set(&[1, 2, 3, 4])], &set(&[1, 3])));
        // A node that is no voter does not count, even this node.
        assert!(!is_quorum(&[set(&[2, 3])], &set(&[1, 2])));
        let joint = [set(&[1, 2, 3]), set(&[3, 4, 5])];
        assert!(!is_quorum(&joint, &set(&[1, 2, 3])));
        assert!(is_quorum(&joint, &set(&[1, 3, 4])));
    }
}
