//! Read leases. A lease shows that this node's state was current at a given moment of the node's
//! own clock.
//!
//! ```text
//!  t0 = boot clock ──► ask the leader for a read index ──► wait until applied ──► fresh as of t0
//!  (before anything is sent)        └ a quorum confirms that it still leads
//! ```
//!
//! A lease's age is measured from its request, never from the response. Requests may overlap, and
//! each has its own time limit. A heartbeat by itself proves nothing. Nor does the read index, unless
//! the node is on the leader's history, so the answer also has a digest of the leader's state.

mod ticks;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use chancery_authority::CLUSTER_VERSION;
use chancery_credential::{NodeNumber, Revision};
use chancery_revocation::BootTime;
use chancery_wire::peer as pb;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::{
    clock::Clocks,
    codec::{peer as peer_codec, raft::read_log_id},
    comparison::Comparison,
    disk_space::DiskMonitor,
    enforcement::{Enforcer, History, Process, ReceivedReport},
    leadership::Leadership,
    peers::{
        book::PeerBook,
        dialer::{Dialer, Lane},
    },
    published::Published,
    raft::{LogId, Metrics, Raft},
    renewal_pause::LEASE_TIMEOUT,
    skew::{MAX_SKEW_MS, OwnClock, Skew},
    status::{last_heard_from, leader_of, voters_of},
    versions::Versions,
};

/// How long a caller waits for the lease of the next tick before it requests one, and the pause
/// after a request that failed.
const REQUEST_DELAY: Duration = Duration::from_millis(100);
/// The shortest tick, whatever the settings say.
const SHORTEST_TICK: Duration = Duration::from_millis(10);

/// How often a node checks that it has a valid read lease, in order to log a prolonged lack of one.
const CHECK_EVERY: Duration = Duration::from_secs(1);
const LOG_AFTER: Duration = Duration::from_secs(5);

/// The leader's answer to a request for a lease.
pub(crate) struct ReadIndex {
    pub(crate) read_index: LogId,
    /// The leader's state digest at the read index, or at its last applied revision if that is
    /// earlier. Absent if the leader runs the previous release.
    pub(crate) state: Option<(Revision, [u8; 32])>,
    pub(crate) freshness_ms: u64,
    /// The revision whose state digest the leader asks for.
    pub(crate) compare_at: Option<Revision>,
}

/// Why there is no lease.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LeaseRefusal {
    /// A temporary failure, such as no leader or a timeout. A later lease request may succeed.
    #[error("no read index is available at the moment: {0}")]
    NotNow(String),
    /// The node is ineligible, for example because its clock is skewed or it is being removed.
    #[error("this node was refused a read lease: {0}")]
    NotThisNode(String),
    /// The node's state is not one that the leader has had.
    #[error(
        "this node's state is from another history than the leader's, as happens when the voters' \
         disks are reverted to a snapshot: run `chancery doctor`"
    )]
    OtherHistory,
}

/// The node obtained no new read lease before the timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this node could not reach a leader with a quorum in time, so it has no read lease and its \
     state may be stale: try another node"
)]
pub struct Unproved;

/// Requests leases for this node, and answers the requests of others while this node leads.
pub(crate) struct ReadLeases {
    pub(crate) own: NodeNumber,
    pub(crate) enforcement: Arc<Enforcer>,
    pub(crate) raft: Raft,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) published: Arc<Published>,
    pub(crate) book: Arc<PeerBook>,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) clocks: Arc<dyn Clocks>,
    pub(crate) skew: Arc<Skew>,
    pub(crate) room: Arc<DiskMonitor>,
    pub(crate) versions: Arc<Versions>,
    pub(crate) comparison: Comparison,
    /// The revision whose state digest the leader asked for last.
    pub(crate) compare_at: Mutex<Option<Revision>>,
    pub(crate) default_tick: Duration,
    /// When the latest successful lease was requested.
    pub(crate) proved: watch::Sender<Option<BootTime>>,
    /// The pause before the next request, unless a caller requests a lease.
    pub(crate) current_tick: watch::Sender<Duration>,
    /// Notified when a caller requests a lease.
    pub(crate) requested: Arc<Notify>,
    /// Notified when a caller waits for the next scheduled lease renewal, to bring it forward.
    pub(crate) awaited: Arc<Notify>,
    /// Why the last lease failed; `None` after one that succeeded.
    pub(crate) last_failure: Mutex<Option<String>>,
    /// For each other node that said that it serves, when the last lease from this node ends.
    pub(crate) granted: Mutex<BTreeMap<NodeNumber, BootTime>>,
    /// Since when this node is known to be on another history than the leader.
    pub(crate) diverged_since: Mutex<Option<BootTime>>,
    /// The greatest read index that a leader has answered: the log has at least that many
    /// entries.
    pub(crate) greatest_read_index: AtomicU64,
    /// The digest of the leader's list of revisions from which services may not resume the
    /// revocation feed. While this node's list has the same digest, its lease requests omit the
    /// list.
    pub(crate) leaders_refused: AtomicU64,
    /// Whether this node has stopped requesting leases permanently.
    pub(crate) withdrawn: AtomicBool,
}

impl ReadLeases {
    /// Requests a lease on each tick, and at once when a caller requests one, until dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::join!(
            self.clone().on_each_tick(),
            self.when_requested(),
            self.log_when_stale()
        );
    }

    /// Logs a warning once this node has had no read lease for five seconds, and logs its recovery.
    async fn log_when_stale(&self) {
        let (mut fresh_at, mut is_logged) = (self.clocks.boot(), false);
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let now = self.clocks.boot();
            if self.is_fresh(now) {
                fresh_at = now;
                if std::mem::take(&mut is_logged) {
                    tracing::info!("this node has a read lease again, and is serving requests");
                }
                continue;
            }
            let stale_for = now.since(fresh_at).unwrap_or_default();
            if is_logged || stale_for < LOG_AFTER || self.withdrawn.load(Ordering::Acquire) {
                continue;
            }
            is_logged = true;
            let reason = self.last_failure.lock().clone().unwrap_or_default();
            let record = self.book.record_of(self.own);
            let address = record.map(|record| record.peer_address).unwrap_or_default();
            tracing::warn!(
                %reason,
                "this node has no read lease, so it refuses requests: check that its peers can \
                 connect to `{address}`, and that it can connect to them"
            );
        }
    }

    fn is_fresh(&self, now: BootTime) -> bool {
        let freshness = self.published.view.freshness();
        freshness.is_some_and(|freshness| freshness.age(now).is_ok())
    }

    /// Obtains the leases that callers request, one at a time. Callers that arrive during one
    /// request share the next.
    async fn when_requested(&self) {
        loop {
            self.requested.notified().await;
            if !self.try_renew(Duration::ZERO).await {
                tokio::time::sleep(REQUEST_DELAY).await;
            }
        }
    }

    /// Stops requesting leases permanently: this node serves nothing from now on.
    pub(crate) fn withdraw(&self) {
        self.withdrawn.store(true, Ordering::Release);
        self.published.view.withdraw();
    }

    /// Tries once to renew the read lease, records any failure, and returns whether it succeeded.
    async fn try_renew(&self, heartbeat_wait: Duration) -> bool {
        if self.withdrawn.load(Ordering::Acquire) {
            return false;
        }
        let failure = self.prove(heartbeat_wait).await.err();
        let reason = failure.as_ref().map(ToString::to_string);
        let before = std::mem::replace(&mut *self.last_failure.lock(), reason);
        match failure {
            Some(reason @ LeaseRefusal::OtherHistory) => {
                let mut since = self.diverged_since.lock();
                if since.is_none() {
                    tracing::error!(%reason, "this node has stopped serving");
                    *since = Some(self.clocks.boot());
                }
            }
            Some(LeaseRefusal::NotThisNode(reason)) if before.is_none() => {
                tracing::warn!(%reason, "the leader refuses this node a read lease");
            }
            Some(reason) => tracing::debug!(%reason, "the read lease was not renewed"),
            None => {
                *self.diverged_since.lock() = None;
                return true;
            }
        }
        false
    }

    /// The newest cluster version that `node` supports; `None` if it has not reported recently.
    pub(crate) fn version_of(&self, node: NodeNumber) -> Option<u32> {
        self.versions
            .known_by(node, self.clocks.boot(), self.tick())
    }

    /// The names of the gateways that are calling any node and do not know version `wanted`.
    /// Complete only while this node leads.
    pub(crate) fn gateways_below(&self, wanted: u32) -> BTreeSet<String> {
        self.versions
            .gateways_below(wanted, self.clocks.boot(), self.tick())
    }

    fn tick(&self) -> Duration {
        let settings = self.published.directory.settings();
        settings
            .map_or(self.default_tick, |settings| {
                Duration::from_millis(settings.tick_ms)
            })
            .max(SHORTEST_TICK)
    }

    /// Obtains one lease: sends the request, waits until the read index is applied here, and
    /// publishes the lease.
    async fn prove(&self, heartbeat_wait: Duration) -> Result<(), LeaseRefusal> {
        let asked_at = self.clocks.boot();
        let lease = async {
            let answer = self.request_read_index(heartbeat_wait).await?;
            let revision = Revision(answer.read_index.index);
            self.greatest_read_index
                .fetch_max(revision.0, Ordering::Relaxed);
            if !self.published.reach(revision, LEASE_TIMEOUT).await {
                return Err(not_now(
                    "this node has not applied the Raft log up to the read index",
                ));
            }
            *self.compare_at.lock() = answer.compare_at;
            if let Some((at, digest)) = answer.state {
                let own = self.published.marks.at(at).ok_or_else(|| {
                    not_now("this node cannot compare its state with the leader's yet")
                })?;
                if own != digest {
                    return Err(LeaseRefusal::OtherHistory);
                }
            }
            Ok(answer.freshness_ms)
        };
        let freshness_ms = tokio::time::timeout(LEASE_TIMEOUT, lease)
            .await
            .map_err(|_| not_now("the read lease request timed out"))??;
        // The state that was just reached may say that this node is being removed.
        self.check_may_serve(self.own)?;
        // Use the shorter of the leader's lease duration and the one in the state just applied.
        let own_ms = self.freshness_ms().unwrap_or(freshness_ms);
        let bound = Duration::from_millis(freshness_ms.min(own_ms));
        self.published.view.prove_fresh(asked_at, bound);
        self.proved.send_if_modified(|latest| {
            let later = latest.is_none_or(|latest| latest < asked_at);
            if later {
                *latest = Some(asked_at);
            }
            later
        });
        Ok(())
    }

    async fn request_read_index(
        &self,
        heartbeat_wait: Duration,
    ) -> Result<ReadIndex, LeaseRefusal> {
        let leader = leader_of(&self.raft).ok_or_else(|| not_now("no leader is known"))?;
        if leader == self.own {
            self.record_own_digest();
            let process = self.enforcement.process;
            self.enforcement
                .record_report(self.own, self.enforcement.own_report());
            let wall_ms = self.clocks.wall_ms();
            return self
                .answer(self.own, process, wall_ms, heartbeat_wait)
                .await;
        }
        let record = self
            .book
            .record_of(leader)
            .ok_or_else(|| not_now("the leader's address and key are unknown"))?;
        let mut client = self
            .dialer
            .client(leader, &record, Lane::Control)
            .map_err(|error| not_now(error.to_string()))?;
        let (verifiers, known) = (&self.enforcement.verifiers, &self.leaders_refused);
        let request = pb::ProveFreshRequest {
            refused: verifiers.refused_positions(known.load(Ordering::Relaxed)),
            from: self.own.0,
            report: Some(self.enforcement.encode(self.enforcement.own_report())),
            wall_ms: self.clocks.wall_ms(),
            state_digest: self.requested_digest(),
            disk_full: self.room.is_full(),
            is_stale: !self.is_fresh(self.clocks.boot()),
            knows_version: CLUSTER_VERSION,
            outdated_gateways: self.versions.own_gateways.list(self.clocks.boot()),
            heartbeat_wait_ms: u32::try_from(heartbeat_wait.as_millis()).unwrap_or(0),
        };
        let response = client.prove_fresh(request).await.map_err(|status| {
            let reason = status.message().to_owned();
            match status.code() {
                tonic::Code::FailedPrecondition => LeaseRefusal::NotThisNode(reason),
                _ => not_now(reason),
            }
        })?;
        let response = response.into_inner();
        let digest = self.adopt_refused(response.refused.as_ref());
        known.store(digest, Ordering::Relaxed);
        (self.versions).record_report(leader, response.knows_version, self.clocks.boot());
        let compare_at = response.compare_at.map(Revision);
        let Some(read_index) = response.read_index else {
            *self.compare_at.lock() = compare_at;
            return Err(LeaseRefusal::OtherHistory);
        };
        let state = response.state.as_ref().map(peer_codec::read_state_digest);
        Ok(ReadIndex {
            read_index: read_log_id(read_index).map_err(|error| not_now(error.to_string()))?,
            state: state
                .transpose()
                .map_err(|error| not_now(error.to_string()))?,
            freshness_ms: response.freshness_ms,
            compare_at,
        })
    }

    /// Merges in a peer's list of the revocation feed positions from which services may not resume.
    /// Returns the peer's digest of that list, or 0 if the peer sent none.
    pub(crate) fn adopt_refused(&self, refused: Option<&pb::RefusedPositions>) -> u64 {
        refused.map_or(0, |refused| {
            let cluster_id = self.published.view.cluster_id();
            (self.enforcement.verifiers).refuse_positions(refused, cluster_id);
            refused.digest
        })
    }

    /// The state digest that the leader asked for, if this node has it.
    fn requested_digest(&self) -> Option<pb::StateDigest> {
        let at = (*self.compare_at.lock())?;
        let digest = self.published.marks.at(at)?;
        Some(peer_codec::state_digest(at, &digest))
    }

    /// Adds this node's own digest to the comparison, while it leads.
    fn record_own_digest(&self) {
        let at = self.comparison.asked();
        if let Some((at, digest)) = at.and_then(|at| Some((at, self.published.marks.at(at)?))) {
            self.comparison.record_report(self.own, at, digest);
        }
    }

    /// Starts to ask all nodes for their digest at the newest revision at which digests are
    /// recorded.
    pub(crate) fn begin_comparison(&self) {
        if let Some(at) = self.published.marks.newest() {
            self.comparison.begin(at);
        }
    }

    /// The digest that most voters reported, with its revision. It is returned once.
    pub(crate) fn compared(&self) -> Option<(Revision, [u8; 32])> {
        let voters: Vec<_> = voters_of(&self.raft).collect();
        self.comparison.settle(&voters)
    }

    /// Grants another node a read lease, unless its report shows that it is on another history.
    pub(crate) async fn answer_peer(
        &self,
        received: ReceivedReport,
        wall_ms: u64,
        heartbeat_wait: Duration,
    ) -> Result<ReadIndex, LeaseRefusal> {
        let (from, report) = (received.from, received.report);
        if self.enforcement.history_of(received) == History::Other {
            // A deposed leader has no say.
            let confirmed = self.leadership.read_index(LEASE_TIMEOUT).await;
            confirmed.map_err(|why| not_now(why.to_string()))?;
            // This node may be the faulty one, which only a majority can decide.
            if self.comparison.asked().is_none() && voters_of(&self.raft).any(|it| it == from) {
                self.comparison.begin(self.published.revision());
            }
            return Err(LeaseRefusal::OtherHistory);
        }
        let answer = self
            .answer(from, report.process, wall_ms, heartbeat_wait)
            .await?;
        match (self.enforcement).is_ahead_of_log(received, Revision(answer.read_index.index)) {
            true => Err(LeaseRefusal::OtherHistory),
            false => Ok(answer),
        }
    }

    /// Notes that `node` has been given a lease, for [`Self::serving`].
    pub(crate) fn note_lease(&self, node: NodeNumber, lease: &ReadIndex, is_stale: bool) {
        let lasts = Duration::from_millis(if is_stale { 0 } else { lease.freshness_ms });
        self.granted
            .lock()
            .insert(node, self.clocks.boot().plus(lasts));
    }

    /// The members that hold a lease from this leader, and answer it. `None` unless this node leads.
    pub(crate) fn serving(&self, metrics: &Metrics) -> Option<BTreeSet<u64>> {
        if metrics.current_leader != Some(self.own.0) {
            return None;
        }
        let lease = Duration::from_millis(self.freshness_ms()?);
        let answers =
            |node: &&NodeNumber| last_heard_from(metrics, **node).is_some_and(|ago| ago <= lease);
        let (mut granted, now) = (self.granted.lock(), self.clocks.boot());
        granted.retain(|_, until| *until > now);
        let own = self.is_fresh(now).then_some(&self.own);
        Some(
            (granted.keys().filter(answers).chain(own))
                .map(|node| node.0)
                .collect(),
        )
    }

    /// How long this node has been on another history than the leader.
    pub(crate) fn diverged_for(&self) -> Option<Duration> {
        let since = (*self.diverged_since.lock())?;
        Some(self.clocks.boot().since(since).unwrap_or_default())
    }

    /// Grants node `from` a read lease: checks that it may serve, records the lease in the ledger,
    /// and returns a read index once a quorum confirms that this node leads.
    ///
    /// This always uses ReadIndex, because a Raft leader lease would rely on clocks that agree.
    async fn answer(
        &self,
        from: NodeNumber,
        process: Process,
        wall_ms: u64,
        heartbeat_wait: Duration,
    ) -> Result<ReadIndex, LeaseRefusal> {
        self.check_clock(from, wall_ms)?;
        let freshness_ms = self
            .freshness_ms()
            .ok_or_else(|| not_now("the cluster has not been created yet"))?;
        self.check_may_serve(from)?;
        // Recorded first: every later change finds this lease in the ledger, and every earlier one
        // is covered by the read index.
        self.record(from, process, freshness_ms)?;
        let taken = if heartbeat_wait.is_zero() {
            self.leadership.read_index(LEASE_TIMEOUT).await
        } else {
            let heartbeat_wait = heartbeat_wait.min(LEASE_TIMEOUT);
            self.leadership
                .read_index_by_heartbeat(heartbeat_wait, LEASE_TIMEOUT)
                .await
        };
        let read_index = taken.map_err(|why| not_now(why.to_string()))?;
        let at = self.published.revision().min(Revision(read_index.index));
        let digest = (self.published.marks.at(at))
            .ok_or_else(|| not_now("the leader's state has moved far past the read index"))?;
        Ok(ReadIndex {
            read_index,
            state: Some((at, digest)),
            freshness_ms,
            compare_at: self.comparison.asked(),
        })
    }

    fn record(
        &self,
        from: NodeNumber,
        process: Process,
        freshness_ms: u64,
    ) -> Result<(), LeaseRefusal> {
        self.enforcement
            .record(from, process, freshness_ms)
            .map_err(|why| LeaseRefusal::NotThisNode(format!("node {from}: {why}")))
    }

    /// A node that is being removed gets no more leases. So when the lease expiry W has passed
    /// since that was committed, the node serves nothing, and can be taken out of the membership.
    fn check_may_serve(&self, node: NodeNumber) -> Result<(), LeaseRefusal> {
        let refused = |why: &str| Err(LeaseRefusal::NotThisNode(format!("node {node} {why}")));
        match self.published.state.read().node(node) {
            None => refused("has not been added to the cluster"),
            Some(record) if record.retiring || record.removed_at.is_some() => {
                refused("is being removed")
            }
            Some(_) => Ok(()),
        }
    }

    /// A node whose clock is off gets no lease, this node included: it would check lifetimes
    /// against the wrong time.
    fn check_clock(&self, from: NodeNumber, wall_ms: u64) -> Result<(), LeaseRefusal> {
        let now = self.clocks.boot();
        if from != self.own {
            self.skew.record(from, wall_ms, now);
        }
        let own = OwnClock {
            node: self.own,
            wall_ms: self.clocks.wall_ms(),
            boot: now,
        };
        if self.skew.is_off(from, own, voters_of(&self.raft)) {
            return Err(LeaseRefusal::NotThisNode(format!(
                "the clock of node {from} differs from the clocks of most voters by more than \
                 {MAX_SKEW_MS} ms: correct that clock"
            )));
        }
        Ok(())
    }

    fn freshness_ms(&self) -> Option<u64> {
        let settings = self.published.directory.settings()?;
        Some(settings.freshness_ms)
    }

    /// Requests a lease, and waits for one that begins after this call. Callers that wait at the
    /// same time share it.
    pub(crate) async fn renew_lease_now(&self, within: Duration) -> Result<(), Unproved> {
        let lease = self.lease_from_now_on(within);
        self.requested.notify_one();
        lease.await
    }

    /// Waits for a lease that begins after this call: that of the next tick or, if the tick is
    /// long, one that is requested after [`REQUEST_DELAY`]. Callers that wait at the same time share it.
    pub(crate) fn next_read_lease(
        &self,
        within: Duration,
    ) -> impl Future<Output = Result<(), Unproved>> + Send + use<> {
        let lease = self.lease_from_now_on(within);
        self.awaited.notify_one();
        // Boxed, because its timers would enlarge the future of every command, and few wait here.
        Box::pin(lease)
    }

    /// Waits for a read lease that begins after this call. Requests one only if none has arrived
    /// within [`REQUEST_DELAY`].
    fn lease_from_now_on(
        &self,
        within: Duration,
    ) -> impl Future<Output = Result<(), Unproved>> + Send + use<> {
        let called_at = self.clocks.boot();
        let (mut proved, requested) = (self.proved.subscribe(), self.requested.clone());
        async move {
            let timeout = REQUEST_DELAY.min(within);
            let mut begun_after = async |within| {
                let lease = proved.wait_for(|at| at.is_some_and(|at| at >= called_at));
                tokio::time::timeout(within, lease)
                    .await
                    .map(|lease| lease.is_ok())
            };
            let outcome = match begun_after(timeout).await {
                Err(_) => {
                    requested.notify_one();
                    begun_after(within.saturating_sub(timeout)).await
                }
                outcome => outcome,
            };
            match outcome {
                Ok(true) => Ok(()),
                Ok(false) | Err(_) => Err(Unproved),
            }
        }
    }
}

fn not_now(reason: impl Into<String>) -> LeaseRefusal {
    LeaseRefusal::NotNow(reason.into())
}
