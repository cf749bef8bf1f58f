//! The leader's membership tasks: it enrols new pool replicas, retires unresponsive ones, and
//! finishes every removal that has begun (decision 0091).
//!
//! The tasks are derived from the replicated state, so a new leader continues where the previous
//! one stopped. Only the timers that measure how long each node has been silent start again from
//! zero.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use chancery_authority::{Command, NodeRecord, State};
use chancery_consensus::{
    ChangeError, Consensus, Departure, Member, MembershipChange, Progress, Status,
};
use chancery_credential::NodeNumber;
use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use parking_lot::Mutex;
use tokio::{
    sync::Semaphore,
    time::{Instant, MissedTickBehavior, sleep},
};
use tracing::{debug, info};

const TICK: Duration = Duration::from_millis(100);
const HANDOVER_POLL: Duration = Duration::from_millis(250);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(10);

/// How many new replicas receive the log or a snapshot at a time, so that a burst of joins does not
/// overload the leader.
const CATCHING_UP_AT_ONCE: usize = 4;
/// These three limits decide when a new replica stops counting towards `CATCHING_UP_AT_ONCE`. It
/// stops once it lags by at most `CAUGHT_UP_LAG` entries, has been silent for `TURN_SILENCE`, or
/// has been catching up for `LONGEST_TURN`.
const CAUGHT_UP_LAG: u64 = 256;
const TURN_SILENCE: Duration = Duration::from_secs(3);
const LONGEST_TURN: Duration = Duration::from_secs(30);

/// The copying of a departing node's logs to the voters.
pub trait Handovers: Send + Sync {
    /// Returns true if the node's removal need not wait for its logs: either enough voters have
    /// copied them, or copying is impossible. Returns false while the removal must wait. Fails with
    /// the reason if too few voters can store a copy.
    fn may_leave<'a>(&'a self, record: &'a NodeRecord) -> BoxFuture<'a, Result<bool, String>>;

    /// Call this after a node has left the Raft membership. If the voters did not copy the node's
    /// logs, records that those logs are missing.
    fn note_departure<'a>(&'a self, record: &'a NodeRecord) -> BoxFuture<'a, ()>;
}

/// Why a removal cannot continue now.
#[derive(Debug, thiserror::Error)]
pub enum Blocked {
    /// Too few voters can copy the node's logs.
    #[error("{0}")]
    Handover(String),
    /// The membership cannot be changed.
    #[error(transparent)]
    Membership(#[from] ChangeError),
}

/// Takes the next step of a removal that has begun. After [`Progress::Done`] the node serves nothing,
/// and the caller must commit [`Command::RemoveNode`].
///
/// # Errors
/// [`Blocked`].
pub async fn advance(
    consensus: &Consensus,
    handovers: &dyn Handovers,
    record: &NodeRecord,
    how: Departure,
    waits_for_logs: bool,
) -> Result<Progress, Blocked> {
    if waits_for_logs
        && !handovers
            .may_leave(record)
            .await
            .map_err(Blocked::Handover)?
    {
        return Ok(Progress::Waits(HANDOVER_POLL));
    }
    let change = MembershipChange::Remove(record.number, how);
    let progress = consensus.change_membership(change, TIMEOUT).await?;
    if progress == Progress::Done {
        handovers.note_departure(record).await;
    }
    Ok(progress)
}

/// While this node leads, enrols pool replicas, retires silent ones and finishes removals. Never returns.
pub async fn run(consensus: Consensus, handovers: Arc<dyn Handovers>) {
    loop {
        sleep(TICK).await;
        if consensus.leads() {
            let term = Term {
                consensus: &consensus,
                handovers: &*handovers,
                silences: Mutex::default(),
                turns: Semaphore::new(CATCHING_UP_AT_ONCE),
            };
            term.lead().await;
        }
    }
}

/// What the leader does for one node.
#[derive(Clone, Copy, Debug)]
enum Task {
    Enrol,
    Retire(&'static str),
    Remove,
}

#[derive(Clone, Copy, Default)]
struct Silence {
    lasted: Duration,
    /// The most bytes that any attempt to send this member a snapshot has transferred. The member
    /// counts as responsive only when this maximum grows. A count above zero is not enough, because
    /// each attempt reads some of the snapshot before it connects, even if the member is down.
    snapshot_bytes: u64,
}

/// The state of the membership tasks during one Raft term in which this node leads.
struct Term<'a> {
    consensus: &'a Consensus,
    handovers: &'a dyn Handovers,
    /// How long the leader has not heard from each member. The time is counted in ticks of the
    /// leader's loop, so that neither an election nor a pause of this process makes a replica look
    /// dead.
    silences: Mutex<BTreeMap<NodeNumber, Silence>>,
    turns: Semaphore,
}

impl Term<'_> {
    /// Runs one task at a time for each node, until the term ends.
    async fn lead(&self) {
        let term = self.consensus.status().term;
        let (mut busy, mut tasks) = (BTreeSet::new(), FuturesUnordered::new());
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                Some(node) = tasks.next() => {
                    busy.remove(&node);
                    continue;
                }
                _ = ticks.tick() => {}
            }
            let status = self.consensus.status();
            if status.term != term || status.leader != Some(status.node) {
                return;
            }
            self.count_silence(&status);
            for (record, task) in self.consensus.read_state(|state| self.due(state, &status)) {
                if busy.insert(record.number) {
                    tasks.push(self.perform(record, task));
                }
            }
        }
    }

    fn count_silence(&self, status: &Status) {
        let mut silences = self.silences.lock();
        let silence = |member: &Member| {
            let Some(before) = silences.get(&member.number) else {
                return Silence::default();
            };
            let (sent, counted) = (
                member.sending.map_or(0, |it| it.bytes),
                before.lasted + TICK,
            );
            Silence {
                lasted: match sent > before.snapshot_bytes {
                    true => Duration::ZERO,
                    false => member.heard.map_or(counted, |ago| ago.min(counted)),
                },
                snapshot_bytes: sent.max(before.snapshot_bytes),
            }
        };
        *silences = status
            .members
            .iter()
            .map(|it| (it.number, silence(it)))
            .collect();
    }

    /// How long `node` has been silent. `None` if it is not a Raft member.
    fn silence(&self, node: NodeNumber) -> Option<Duration> {
        self.silences.lock().get(&node).map(|it| it.lasted)
    }

    /// Whether a pool replica is presumed dead. That is the case if it has been silent for too
    /// long, or if it is being removed and a newer node has taken its peer address. Always false
    /// for a permanent node.
    fn is_dead(&self, state: &State, record: &NodeRecord) -> bool {
        let Some(pooled) = &record.pool else {
            return false;
        };
        let limit = Duration::from_secs(state.remove_after_s(pooled).into());
        let replaces = |it: &Arc<NodeRecord>| {
            it.number > record.number && it.peer_address == record.peer_address
        };
        self.silence(record.number) >= Some(limit) || record.retiring && state.nodes().any(replaces)
    }

    fn due(&self, state: &State, status: &Status) -> Vec<(Arc<NodeRecord>, Task)> {
        let task_of = |record: &Arc<NodeRecord>| match record {
            _ if record.removed_at.is_some() || record.number == status.node => None,
            _ if record.retiring => Some(Task::Remove),
            _ if !record.is_pooled() => None,
            _ if record.quarantined => Some(Task::Retire("the replica was quarantined")),
            _ if self.silence(record.number).is_none() => Some(Task::Enrol),
            _ if self.is_dead(state, record) => Some(Task::Retire("the replica stayed silent")),
            _ => None,
        };
        (state.nodes())
            .filter_map(|it| Some((it.clone(), task_of(it)?)))
            .collect()
    }

    async fn perform(&self, record: Arc<NodeRecord>, task: Task) -> NodeNumber {
        let node = record.number;
        let performed = match task {
            Task::Enrol => self.enrol(node).await.map_err(|error| error.to_string()),
            Task::Retire(why) => {
                (self.consensus)
                    .propose_own(Command::RetireNode(node), why, TIMEOUT)
                    .await
            }
            Task::Remove => self.remove(&record).await,
        };
        if let Err(why) = performed {
            debug!(%node, ?task, why, "a step of a membership change failed, and will be retried");
            sleep(RETRY_PAUSE).await;
        }
        node
    }

    async fn enrol(&self, node: NodeNumber) -> Result<(), ChangeError> {
        let _turn = self.turns.acquire().await;
        (self.consensus)
            .change_membership(MembershipChange::Enrol(node), TIMEOUT)
            .await?;
        let ends = Instant::now() + LONGEST_TURN;
        loop {
            sleep(HANDOVER_POLL).await;
            let members = self.consensus.status().members;
            let is_behind = members
                .iter()
                .any(|it| it.number == node && it.lag > Some(CAUGHT_UP_LAG));
            if !is_behind || self.silence(node) > Some(TURN_SILENCE) || Instant::now() > ends {
                return Ok(());
            }
        }
    }

    /// Takes the next step of a node's removal, and commits the removal once all steps are done.
    /// This never uses `Departure::Lost`, even for an unresponsive permanent node, because only an
    /// admin may declare a node permanently down.
    async fn remove(&self, record: &NodeRecord) -> Result<(), String> {
        let (node, key) = (record.number, record.peer_key.thumbprint());
        let how = match record.quarantined {
            true => Departure::Compromised,
            false => Departure::Graceful,
        };
        let is_dead = self
            .consensus
            .read_state(|state| self.is_dead(state, record));
        let step = advance(
            self.consensus,
            self.handovers,
            record,
            how,
            !record.quarantined && !is_dead,
        );
        if let Progress::Waits(pause) = step.await.map_err(|error| error.to_string())? {
            sleep(pause).await;
            return Ok(());
        }
        let command = Command::RemoveNode { node, key };
        (self.consensus)
            .propose_own(command, "its removal had begun", TIMEOUT)
            .await?;
        info!(%node, name = record.name, "a node has left the cluster");
        Ok(())
    }
}
