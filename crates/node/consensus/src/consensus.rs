//! [`Consensus`], through which a server uses this crate.

use std::{borrow::Borrow, future::Future, io, ops::Deref, sync::Arc, time::Duration};

use chancery_authority::{Actor, Command, Directory, Evidence, RequestId, State};
use chancery_credential::{NodeNumber, Revision};
use chancery_revocation::View;
use chancery_storage::{Failure, Footprint, LogGauge, LogStatistics, Reached, StateStore};
use futures::{FutureExt as _, future::BoxFuture};
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::{sync::watch, task::JoinHandle};

use crate::{
    disk_work::run_blocking,
    enforcement::{Enforcement, EnforcementClient, Reporter, Wait},
    error::{Ended, Removed},
    events::Events,
    history::{self, HistoryPage, HistoryQuery},
    membership::{ChangeError, ChangeRequest, Members, MembershipChange, Progress},
    outcome::{Outcome, Proposal, ProposeError},
    peers::{dialer::Dialer, dismissal},
    propose::Proposer,
    published::Published,
    raft::Raft,
    read_lease::{ReadLeases, Unproved},
    release::{Hold, Released},
    spans,
    status::{Sources, Status, leader_of, status, voters_of},
    transfers::Transfers,
    transparency_log::TransparencyLog,
};

/// How long a shutdown waits until nothing keeps the storage open.
const RELEASE_LIMIT: Duration = Duration::from_secs(10);
/// How long each step of [`Consensus::release_leadership_and_leases`] may take.
const GIVE_BACK_LIMIT: Duration = Duration::from_millis(1_500);

/// A handle to this node's Raft instance. Cheap to clone. The node stops on
/// [`shutdown`](Self::shutdown), not when the last clone is dropped.
///
/// Large futures are boxed, so that they are compiled with this crate and not again in each crate
/// that awaits them.
#[derive(Clone)]
pub struct Consensus {
    pub(crate) inner: Shared,
}

/// An `Arc<Inner>` behind a trait object.
///
/// The compiler checks every future that holds a [`Consensus`] for `Send`. Without the trait object
/// it walks all of openraft's types for each one, which doubles the time to compile the API.
#[derive(Clone)]
pub(crate) struct Shared(Arc<dyn Borrow<Inner> + Send + Sync>);

impl Shared {
    pub(crate) fn new(inner: Inner) -> Self {
        Self(Arc::new(inner))
    }
}

impl Deref for Shared {
    type Target = Inner;

    fn deref(&self) -> &Inner {
        (*self.0).borrow()
    }
}

pub(crate) struct Inner {
    pub(crate) node: NodeNumber,
    pub(crate) peer_public_key: Vec<u8>,
    pub(crate) raft: Raft,
    pub(crate) published: Arc<Published>,
    pub(crate) read_leases: Arc<ReadLeases>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) members: Arc<Members>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) enforcement_client: EnforcementClient,
    /// The store that the audit log is read from. Dropped when this node stops.
    pub(crate) history: Mutex<Option<(StateStore, Hold)>>,
    pub(crate) readers: history::Readers,
    pub(crate) history_bounds: history::HistoryBounds,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) failure: Failure,
    pub(crate) reached: Reached,
    pub(crate) log: LogGauge,
    pub(crate) transfers: Arc<Transfers>,
    pub(crate) stopping: watch::Sender<bool>,
    /// Becomes true when an essential background task has exited or panicked.
    pub(crate) task_ended: watch::Sender<bool>,
    pub(crate) running: Mutex<Option<Running>>,
}

/// Signals on drop that an essential background task has exited or panicked, so that the node shuts
/// down.
pub(crate) struct TaskGuard(pub(crate) watch::Sender<bool>);

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.0.send_replace(true);
    }
}

/// The tasks and resources that a shutdown must stop and release.
pub(crate) struct Running {
    pub(crate) tasks: Vec<JoinHandle<()>>,
    pub(crate) released: Released,
}

/// Read-only methods. None of them waits for Raft replication.
impl Consensus {
    /// This node's number.
    pub fn node(&self) -> NodeNumber {
        self.inner.node
    }

    /// Whether this node believes that it leads. If it is wrong, its proposals fail.
    pub fn leads(&self) -> bool {
        leader_of(&self.inner.raft) == Some(self.inner.node)
    }

    /// Whether this node is a pool replica. False until it has received its own record.
    pub fn is_pooled(&self) -> bool {
        self.read_state(|state| state.is_pooled(self.inner.node))
    }

    /// The directory of callers, agents, owners and settings, which each request and each mint
    /// reads.
    pub fn directory(&self) -> &Arc<Directory> {
        &self.inner.published.directory
    }

    /// The revocation view: the valid signing keys and revocations, with their revision and read
    /// lease.
    pub fn view(&self) -> &Arc<View> {
        &self.inner.published.view
    }

    /// Reads the state itself, for lists, status and maintenance. No entry is applied while
    /// `read` runs, and `read` may see entries that are not published yet: never use it for a
    /// mint or a check.
    pub fn read_state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.inner.published.state.read())
    }

    /// A hash over the whole state, the same on every node at the same revision.
    pub fn state_digest(&self) -> (Revision, [u8; 32]) {
        self.read_state(|state| (state.revision(), state.digest()))
    }

    /// The status of this node and its cluster.
    pub fn status(&self) -> Status {
        status(
            self.inner.node,
            &Sources {
                raft: &self.inner.raft,
                published: &self.inner.published,
                read_leases: &self.inner.read_leases,
                transfers: &self.inner.transfers,
            },
        )
    }

    /// Reads the audit log on this node's disk. Four reads run at a time, and others wait. A read
    /// stops soon after its future was dropped.
    ///
    /// # Errors
    /// The disk failed, or this node is stopping.
    pub async fn history(&self, query: HistoryQuery) -> io::Result<HistoryPage> {
        self.read_store(move |store, is_awaited| history::page(&store, &query, is_awaited))
            .await
    }

    /// As [`history`](Self::history), oldest entries first, from the revision `first` on.
    ///
    /// # Errors
    /// The disk failed, or this node is stopping.
    pub async fn history_from(&self, first: Revision) -> io::Result<history::ForwardPage> {
        let bounds = self.inner.history_bounds;
        self.read_store(move |store, _| history::page_from(&store, bounds, first))
            .await
    }

    /// Runs `read` on this node's transparency log, under the same concurrency limit as
    /// [`history`](Self::history). `read` should stop when its callback argument returns false.
    ///
    /// # Errors
    /// Those of `read`, or this node is stopping.
    pub async fn transparency_log<T: Send + 'static>(
        &self,
        read: impl FnOnce(&TransparencyLog, &dyn Fn() -> bool) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        self.read_store(move |store, is_awaited| read(&TransparencyLog::over(store), is_awaited))
            .await
    }

    /// Runs `read` on the state store, which holds the audit log. Only a limited number of these
    /// reads run at once, so this may wait for another one to finish.
    async fn read_store<T: Send + 'static>(
        &self,
        read: impl FnOnce(StateStore, &dyn Fn() -> bool) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let inner = self.inner.clone();
        let reading = move |is_awaited: &dyn Fn() -> bool| {
            // Cloned only when the read begins: a read that waits must not keep the storage open.
            let (store, _hold) = inner.history.lock().clone().ok_or_else(history::stopping)?;
            read(store, is_awaited)
        };
        self.inner.readers.read(reading).await
    }

    /// How much disk and memory this node's state uses; `None` after a shutdown.
    pub fn state_footprint(&self) -> Option<Footprint> {
        let history = self.inner.history.lock();
        history.as_ref().map(|(store, _)| store.footprint())
    }

    /// Write statistics of this node's Raft log since the process started; `None` after a shutdown.
    pub fn log_statistics(&self) -> Option<LogStatistics> {
        self.inner.log.read()
    }

    /// Subscribes to the state changes that are applied from now on.
    pub fn events(&self) -> Events {
        self.inner.published.events()
    }
}

/// Calls that wait for other nodes.
impl Consensus {
    /// The log time, in milliseconds, that this node would stamp a command with now if it leads.
    /// Before the cluster is created, it is `None` until this node has heard from the clocks of
    /// most voters.
    pub fn leading_time_ms(&self) -> Option<u64> {
        self.inner.proposer.leading_time_ms()
    }

    /// The cluster version that the cluster can be upgraded to now. `None` unless this node leads,
    /// every member has reported that it supports a newer version, and no running gateway lacks it.
    ///
    /// Each replica pool also limits the result, to the version that its newest replica supports.
    /// Otherwise, further replicas from the same machine image could not join.
    pub fn next_version(&self) -> Option<u32> {
        let present = self.read_state(State::version);
        let next = self.inner.proposer.common_version(present + 1).ok()?;
        let next = self.read_state(|state| {
            let joined = state.pools().map(|pool| pool.joined_version);
            joined.filter(|version| *version != 0).fold(next, u32::min)
        });
        (next > present && self.inner.proposer.gateways_below(next).is_empty()).then_some(next)
    }

    /// A new request id. Its time is that of this machine's clock, limited to what the log
    /// accepts, so it is valid even if that clock is wrong.
    ///
    /// # Errors
    /// The operating system returned no entropy.
    pub fn new_request(&self) -> io::Result<RequestId> {
        self.inner.proposer.new_request()
    }

    /// Proposes a command, through the leader if another node leads, and returns when this node
    /// has applied it. A rejection is an outcome, not an error.
    ///
    /// # Errors
    /// [`ProposeError`]. After [`ProposeError::Unknown`] and
    /// [`ProposeError::Unavailable`] it may be sent again with the same request id.
    pub fn propose(
        &self,
        proposal: Proposal,
        within: Duration,
    ) -> BoxFuture<'_, Result<Outcome, ProposeError>> {
        async move {
            if *self.inner.stopping.borrow() {
                return Err(ProposeError::Stopped);
            }
            self.inner.proposer.propose(proposal, within).await
        }
        .boxed()
    }

    /// A proposal with this node as its actor, and a new request id.
    ///
    /// # Errors
    /// As [`Self::new_request`].
    pub fn own_proposal(&self, command: Command, reason: &str) -> io::Result<Proposal> {
        Ok(Proposal {
            command,
            actor: Actor::Node(self.node()),
            evidence: Evidence::Nothing,
            authorised_at: self.view().revision(),
            reason: reason.to_owned(),
            request: self.new_request()?,
            retried: false,
            awaited: false,
            is_from_files: false,
        })
    }

    /// Proposes a command on this node's own behalf, without retrying.
    ///
    /// # Errors A message to log, which says why the command was rejected or why its outcome is
    /// unknown.
    pub async fn propose_own(
        &self,
        command: Command,
        reason: &str,
        within: Duration,
    ) -> Result<(), String> {
        let proposal = (self.own_proposal(command, reason)).map_err(|error| error.to_string())?;
        let outcome = self.propose(proposal, within).await;
        let verdict = outcome.map_err(|error| error.to_string())?.verdict;
        verdict.map(drop).map_err(|rejection| rejection.to_string())
    }

    /// Waits until the change at `revision` is enforced to the level `wait`, or until `within` has
    /// passed, and returns its enforcement state. The revision must belong to the current cluster
    /// ID. This is read-only, and can be called at any time on any node.
    pub fn enforcement(
        &self,
        revision: Revision,
        wait: Wait,
        within: Duration,
    ) -> BoxFuture<'_, Enforcement> {
        async move {
            let client = &self.inner.enforcement_client;
            spans::within("enforce", client.enforcement(revision, wait, within)).await
        }
        .boxed()
    }

    /// Waits until this node has applied `revision`; `false` when `within` passed
    /// first.
    pub async fn wait_revision(&self, revision: Revision, within: Duration) -> bool {
        self.inner.published.reach(revision, within).await
    }

    /// A short hash of the state at `revision`, which tells two histories with the same revisions
    /// apart. `None` if the revision is not recent, or is from before this process started.
    #[must_use]
    pub fn fingerprint_at(&self, revision: Revision) -> Option<u64> {
        self.inner.published.marks.fingerprint_at(revision)
    }

    /// Waits until this node has applied and published a revision later than `revision`.
    pub async fn wait_past(&self, revision: Revision) {
        self.inner.published.pass(revision).await;
    }

    /// Requests a read lease, and waits for one that begins after this call. Callers that wait at
    /// the same time share it.
    ///
    /// # Errors
    /// [`Unproved`] when none came within the time.
    pub fn renew_lease_now(&self, within: Duration) -> BoxFuture<'_, Result<(), Unproved>> {
        async move { self.inner.read_leases.renew_lease_now(within).await }.boxed()
    }

    /// Waits for a read lease that is requested after this call. It uses the next scheduled
    /// renewal, and requests an extra one if that takes longer than 100 ms.
    ///
    /// # Errors
    /// [`Unproved`] when none came within the time.
    pub fn next_read_lease(&self, within: Duration) -> BoxFuture<'_, Result<(), Unproved>> {
        async move { self.inner.read_leases.next_read_lease(within).await }.boxed()
    }

    /// On the leader: starts to compare the nodes' states, at the newest revision with a digest. A
    /// comparison that is still in progress is dropped.
    pub fn begin_comparison(&self) {
        self.inner.read_leases.begin_comparison();
    }

    /// The state digest that most voters reported in the last comparison, with its revision, for
    /// a [`CompareState`](chancery_authority::Command::CompareState). It is returned once.
    pub fn compared(&self) -> Option<(Revision, [u8; 32])> {
        self.inner.read_leases.compared()
    }

    /// Changes the membership, through the leader if another node leads. Returns when the change
    /// is committed, not when a learner has caught up. It can be repeated without harm.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub fn change_membership(
        &self,
        change: MembershipChange,
        within: Duration,
    ) -> BoxFuture<'_, Result<Progress, ChangeError>> {
        async move {
            let look_only = false;
            let asked = ChangeRequest { change, look_only };
            self.inner.members.change(asked, within).await
        }
        .boxed()
    }

    /// Whether the leader would make the change now, and what it would do. Nothing
    /// is changed.
    ///
    /// # Errors
    /// [`ChangeError`]: why it would not.
    pub fn may_change_membership(
        &self,
        change: MembershipChange,
        within: Duration,
    ) -> BoxFuture<'_, Result<Progress, ChangeError>> {
        async move {
            let look_only = true;
            let asked = ChangeRequest { change, look_only };
            self.inner.members.change(asked, within).await
        }
        .boxed()
    }

    /// Resolves when this node's peers have reported that it was removed from the cluster for good:
    /// under this number it never gets a read lease again.
    pub fn removed(&self) -> impl Future<Output = Removed> + Send + 'static {
        let inner = self.inner.clone();
        let mut removal_reports = inner.dialer.removal_reports().subscribe();
        async move {
            loop {
                let by = removal_reports.borrow_and_update().clone();
                let record = inner.published.state.read().node(inner.node).cloned();
                let leaving = record.is_some_and(|record| !record.stands());
                let voters = voters_of(&inner.raft);
                if dismissal::settles(&by, inner.node, voters, leaving) {
                    return Removed {
                        node: inner.node,
                        by: by.into_iter().collect(),
                    };
                }
                if removal_reports.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            }
        }
    }

    /// Resolves when Raft, the storage or a task that must run as long as the node has failed:
    /// the process must end then. It also resolves after a shutdown.
    pub fn fatal(&self) -> impl Future<Output = Ended> + Send + 'static {
        let raft = self.inner.raft.clone();
        // The server metrics change far less often than the full metrics. Their channel closes when
        // Raft stops.
        let mut changes = raft.server_metrics();
        let failure = self.inner.failure.clone();
        let mut task_ended = self.inner.task_ended.subscribe();
        async move {
            let raft = async {
                while changes.changed().await.is_ok() {}
                let ended = raft.metrics().borrow_watched().running_state.clone();
                ended.map_or_else(
                    |fatal| fatal.to_string(),
                    |()| "Raft has stopped".to_owned(),
                )
            };
            tokio::select! {
                reason = raft => Ended(reason),
                error = failure.occurred() => Ended(error.to_string()),
                _ = task_ended.wait_for(|task_ended| *task_ended) => {
                    Ended("an essential background task has exited".to_owned())
                }
            }
        }
    }

    /// Releases what other nodes would otherwise wait for: first the leadership, if another voter
    /// can take it, then this node's read leases. The node serves nothing afterwards, so call this
    /// once its requests have finished. Each step has a timeout; whatever is not released expires
    /// by itself.
    pub fn release_leadership_and_leases(&self) -> BoxFuture<'_, ()> {
        async move {
            self.inner
                .members
                .hand_over_before_stopping(GIVE_BACK_LIMIT)
                .await;
            self.inner.read_leases.withdraw();
            if !self.inner.reporter.report_end(GIVE_BACK_LIMIT).await {
                tracing::warn!(
                    "no leader confirmed that this node released its read leases: changes may be \
                     delayed until the leases expire"
                );
            }
        }
        .boxed()
    }

    /// Stops this node: closes the connections to its peers, ends Raft, and closes the data
    /// directory before it returns. Further calls return at once.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        async move {
            self.inner.stopping.send_replace(true);
            self.inner.readers.close();
            self.inner.history.lock().take();
            let Some(running) = self.inner.running.lock().take() else {
                return;
            };
            if let Err(error) = self.inner.raft.shutdown().await {
                tracing::error!(%error, "Raft did not shut down cleanly");
            }
            let (reached, applied) = (self.inner.reached.clone(), self.inner.published.revision());
            // A disk that hangs must not keep the process from ending.
            let note = run_blocking(move || reached.note(applied.0));
            let _ = tokio::time::timeout(RELEASE_LIMIT, note).await;
            for task in running.tasks {
                task.abort();
                // The result is an error, since the task was aborted.
                let _ = task.await;
            }
            if tokio::time::timeout(RELEASE_LIMIT, running.released.wait())
                .await
                .is_err()
            {
                tracing::error!(
                    "the data directory is still open, and will be closed when the process exits"
                );
            }
        }
        .boxed()
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.inner.raft
    }

    pub(crate) fn peer_public_key(&self) -> &[u8] {
        &self.inner.peer_public_key
    }
}
