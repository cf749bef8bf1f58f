//! Enforcement: when a change is enforced on every node.
//!
//! A committed change applies on each node that has applied it. A node that has not may still serve
//! on an earlier read lease. So the leader records each lease before it takes the lease's read
//! index, and knows that a change is enforced once every holder of an older lease has reported it
//! as applied, or that lease has expired. This takes at most the lease expiry W after the later of
//! the commit and the start of this leader's term. Commits never wait for it, only the answer
//! ENFORCED does.
//!
//! - `ledger`, `leases`, `applied_times`, `process`: which processes may hold a lease, and which
//!   revision each node has applied; pure;
//! - `state`: the enforcement state of a change;
//! - `report`: a node reports its applied revision, immediately if a caller waits;
//! - `history`: a report counts only if its sender is on the leader's history;
//! - `client`: the same answer from any node.

mod applied_times;
mod client;
mod history;
mod leases;
mod ledger;
mod process;
mod report;
mod state;
mod verifiers;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use chancery_authority::{MAX_NODES, Settings};
use chancery_credential::{KeyThumbprint, NodeNumber, Revision};
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::sync::watch;

pub(crate) use client::EnforcementClient;
pub(crate) use history::{History, ReceivedReport};
use leases::PendingLease;
pub(crate) use ledger::{LeaseDenied, Report};
use ledger::{LeaseLedger, LedgerStart, Outstanding, VerifierExpiry};
pub(crate) use process::Process;
pub(crate) use report::Reporter;
pub use state::{Enforcement, EnforcementState, Wait};
pub use verifiers::{GATEWAY_MAX_AGE_MS, NoVerifiers, VerifierLevel, Verifiers};

use crate::{clock::Clocks, published::Published, raft::Raft, status::leader_of};

/// The longest pause between two checks of a wait: answers to verifiers expire without a report.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// Counts the callers that wait until a change is enforced. While there are any, followers are
/// asked to report at once.
#[derive(Debug, Default)]
pub(crate) struct EnforcementWaits(AtomicUsize);

impl EnforcementWaits {
    pub(crate) fn is_awaited(&self) -> bool {
        self.0.load(Ordering::Relaxed) > 0
    }

    /// Counts a caller as waiting until the result is dropped.
    pub(crate) fn begin(self: &Arc<Self>) -> EnforcementWait {
        self.0.fetch_add(1, Ordering::Relaxed);
        EnforcementWait(self.clone())
    }
}

#[derive(Debug)]
pub(crate) struct EnforcementWait(Arc<EnforcementWaits>);

impl Drop for EnforcementWait {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Tracks how far changes are enforced. Its answers are valid only while this node leads.
pub(crate) struct Enforcer {
    pub(crate) own: NodeNumber,
    pub(crate) process: Process,
    pub(crate) raft: Raft,
    pub(crate) published: Arc<Published>,
    pub(crate) clocks: Arc<dyn Clocks>,
    pub(crate) verifiers: Arc<dyn Verifiers>,
    pub(crate) awaited: Arc<EnforcementWaits>,
    pub(crate) ledger: Mutex<LeaseLedger>,
    /// The nodes that have applied more than this node's log contained, each with the incarnation of
    /// its data directory.
    pub(crate) ahead: Mutex<BTreeMap<NodeNumber, u64>>,
    /// Notified when a node has reported anything new.
    pub(crate) reported: watch::Sender<()>,
}

impl Enforcer {
    /// Records that a process may get a lease that is valid for `freshness_ms` from its request,
    /// which it has sent already. Call this before the read index of the lease is taken.
    ///
    /// # Errors
    /// [`LeaseDenied`]: the process must get no lease.
    pub(crate) fn record(
        &self,
        node: NodeNumber,
        process: Process,
        freshness_ms: u64,
    ) -> Result<(), LeaseDenied> {
        let key = self.key_of(node);
        let mut ledger = self.ledger.lock();
        self.begin(&mut ledger);
        if let Some(key) = key {
            ledger.set_key(node, key);
        }
        let now = self.clocks.boot();
        // Read under the lock, so that it never decreases from one lease to the next. The settings
        // are read afterwards, so they are of that revision or later.
        let applied = self.published.revision();
        let Some(settings) = self.published.directory.settings() else {
            // Before the cluster was created nothing is served.
            return Ok(());
        };
        let outlives = Duration::from_millis(settings.times_kappa(freshness_ms));
        let lease = PendingLease {
            applied,
            now,
            until: now.plus(outlives),
            verifiers_outlive: outlive(&settings).verifiers,
        };
        ledger.record(node, process, &lease)
    }

    /// The last process of a node that this one has heard from.
    pub(crate) fn last_process(&self, node: NodeNumber) -> Option<Process> {
        self.ledger.lock().last_process(node)
    }

    /// Records a progress report from a process of `node`.
    pub(crate) fn record_report(&self, node: NodeNumber, report: Report) {
        let key = self.key_of(node);
        let mut ledger = self.ledger.lock();
        if let Some(key) = key {
            ledger.set_key(node, key);
        }
        let is_new = ledger.record_report(node, report);
        drop(ledger);
        if is_new {
            self.reported.send_replace(());
        }
    }

    /// Records that a process has withdrawn its leases and requests no more, as it reports to the
    /// leader of `term`. Returns whether this node is that leader and has recorded it.
    pub(crate) fn end(&self, node: NodeNumber, report: Report, term: u64) -> bool {
        let mut ledger = self.ledger.lock();
        if !self.begin(&mut ledger) {
            return false;
        }
        let is_ended = ledger.end(node, report, term, self.clocks.boot());
        drop(ledger);
        self.reported.send_replace(());
        is_ended
    }

    /// Forgets nodes whose records were erased, once the last answers that they gave to verifiers have
    /// expired.
    pub(crate) fn retain(&self, is_on_record: impl Fn(&NodeNumber) -> bool) {
        self.ahead.lock().retain(|node, _| is_on_record(node));
        if let Some(settings) = self.published.directory.settings() {
            let outlive = outlive(&settings).verifiers;
            self.ledger
                .lock()
                .retain(is_on_record, self.clocks.boot(), outlive);
        }
    }

    /// Begins the ledger of each term that this node leads as soon as it can, until dropped.
    pub(crate) async fn begin_each_term(self: Arc<Self>) {
        let mut applied = self.published.applied();
        let mut seen = None;
        loop {
            let term = self.applied_term();
            // Begin the ledger once per term. If Raft's metrics lag, the next call that needs the
            // ledger begins it.
            if term != seen && self.begin(&mut self.ledger.lock()) {
                seen = term;
            }
            if applied.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    fn key_of(&self, node: NodeNumber) -> Option<KeyThumbprint> {
        let state = self.published.state.read();
        Some(state.node(node)?.peer_key.thumbprint())
    }

    /// This process's progress report: its applied revision and those of its verifiers and
    /// gateways.
    pub(crate) fn own_report(&self) -> Report {
        // Read the verifiers' revisions first, so that they cannot be ahead of the applied
        // revision.
        let now = self.clocks.boot();
        let gateways = self.verifiers.known(VerifierLevel::Gateways, now);
        let known = self.verifiers.known(VerifierLevel::All, now);
        let applied = self.published.revision();
        Report {
            process: self.process,
            applied,
            verifiers: known.map(|known| known.min(applied)),
            gateways: gateways.map(|known| known.min(applied)),
        }
    }

    /// Waits until `revision` is enforced as far as `wait` says, or `within` has passed, and
    /// returns how far its enforcement has come; `None` if this node does not lead, or has not
    /// applied the revision in that time.
    pub(crate) async fn wait(
        &self,
        revision: Revision,
        wait: Wait,
        within: Duration,
    ) -> Option<Enforcement> {
        let began = self.clocks.boot();
        let _awaiting = self.awaited.begin();
        if !self.published.reach(revision, within).await {
            return None;
        }
        let outstanding = self.outstanding(revision)?;
        let (mut reported, mut verifiers) = (self.reported.subscribe(), self.verifiers.changes());
        loop {
            reported.mark_unchanged();
            verifiers.mark_unchanged();
            let progress = self.progress(&outstanding);
            let passed = self.clocks.boot().since(began).unwrap_or_default();
            let left = within.saturating_sub(passed);
            if progress.reaches(wait) || left.is_zero() {
                return Some(progress);
            }
            // The other nodes report to the new leader now.
            if leader_of(&self.raft) != Some(self.own) {
                return None;
            }
            let next = progress
                .next(wait)
                .unwrap_or(left)
                .min(left)
                .min(CHECK_EVERY);
            tokio::select! {
                () = changed(&mut reported) => {}
                () = changed(&mut verifiers) => {}
                // Sleep an extra millisecond, so as not to wake just before the deadline.
                () = tokio::time::sleep(next + Duration::from_millis(1)) => {}
            }
        }
    }

    fn progress(&self, outstanding: &Outstanding) -> Enforcement {
        let own = self.own_report();
        let mut ledger = self.ledger.lock();
        ledger.record_report(self.own, own);
        let now = self.clocks.boot();
        Enforcement::from_progress(ledger.progress(outstanding, now), now)
    }

    /// What the change has to wait for, now that this node has applied it. `None` unless this node
    /// leads: it does not know the leases that another leader gives.
    fn outstanding(&self, revision: Revision) -> Option<Outstanding> {
        let mut ledger = self.ledger.lock();
        if !self.begin(&mut ledger) {
            return None;
        }
        // Read the revision first, so that the settings are at least as recent.
        let applied = self.published.revision();
        let outlive = outlive(&*self.published.directory.settings()?);
        Some(ledger.outstanding(revision, applied, self.clocks.boot(), outlive))
    }

    /// Begins the ledger of a term that this node leads, once it has applied that term's first
    /// entry: before that, its state may lack a node that another leader admitted. Returns
    /// whether the ledger is of the term of the entry that was applied last.
    ///
    /// An applied entry of this node's own term shows that the node was elected in that term, and
    /// no other node has committed anything in it. So the metrics may be late, and are right about
    /// that term all the same. Leases of later terms have later read indices.
    fn begin(&self, ledger: &mut LeaseLedger) -> bool {
        let Some(term) = self.applied_term() else {
            return false;
        };
        let leads = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.current_leader == Some(self.own.0) && metrics.current_term == term
        };
        if !leads {
            return false;
        }
        if ledger.is_of(term) {
            return true;
        }
        // Settings and nodes are read from the same state, which holds everything that was
        // decided before the term.
        let state = self.published.state.read();
        let Some(settings) = state.settings() else {
            return false;
        };
        let nodes = state.nodes();
        let beginning = LedgerStart {
            term,
            now: self.clocks.boot(),
            outlives: Duration::from_millis(settings.w_ms()),
        };
        let mut serving = Vec::new();
        for node in nodes {
            // What a node reported with a previous peer key does not count in this term.
            ledger.set_key(node.number, node.peer_key.thumbprint());
            serving.push((node.number, node.removed_at.is_none()));
        }
        // Verifiers may still rely on answers from a node whose record was erased. Add a
        // placeholder node, so that changes do not count as enforced until those answers expire.
        // `forgotten` returns the placeholder only for a full node table, so pass `MAX_NODES` if
        // any record was erased.
        let forgotten = forgotten(if state.has_forgotten_nodes() {
            MAX_NODES
        } else {
            serving.len()
        });
        ledger.begin(&beginning, serving.into_iter().chain(forgotten));
        true
    }

    /// The term of the last applied entry, if this node was the leader that appended it.
    fn applied_term(&self) -> Option<u64> {
        let position = self.published.position.read();
        let leader = position.last.as_ref()?.committed_leader_id();
        (leader.node_id == self.own.0).then_some(leader.term)
    }
}

/// Returns a placeholder (node 0) if the node table is full. A removed node may then have been
/// evicted from the table, and enforcement must still wait for its verifiers.
fn forgotten(on_record: usize) -> Option<(NodeNumber, bool)> {
    (on_record >= MAX_NODES).then_some((NodeNumber(0), false))
}

fn outlive(settings: &Settings) -> VerifierExpiry {
    VerifierExpiry {
        verifiers: Duration::from_millis(VerifierLevel::All.outlive_ms(settings)),
        gateways: Duration::from_millis(VerifierLevel::Gateways.outlive_ms(settings)),
    }
}

/// Resolves when the value has changed; never, if its sender was dropped.
async fn changed<T>(changes: &mut watch::Receiver<T>) {
    if changes.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_is_signalled_until_the_last_waiter_is_dropped() {
        let awaited = Arc::new(EnforcementWaits::default());
        assert!(!awaited.is_awaited());
        let (first, second) = (awaited.begin(), awaited.begin());
        assert!(awaited.is_awaited());
        drop(first);
        assert!(awaited.is_awaited());
        drop(second);
        assert!(!awaited.is_awaited());
    }

    #[test]
    fn a_full_node_table_adds_a_placeholder_for_evicted_nodes() {
        assert_eq!(forgotten(MAX_NODES - 1), None);
        assert_eq!(forgotten(MAX_NODES), Some((NodeNumber(0), false)));
    }
}
