//! Cluster-wide agent activity, at most a few seconds old. Every node sends the core nodes a report
//! of its mints, its refusals and the calls that services reported to it. All core nodes build the
//! same activity table from these reports. A core node that starts, or that missed a report,
//! fetches the whole table from another.
//!
//! The table is locked only briefly, and never by a thread that consensus needs: reports from other
//! nodes wait in a queue.

#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

mod calls;
mod file;
mod findings;
mod idle;
mod messages;
mod outbox;
mod rounds;
#[cfg(test)]
mod tests;
mod unknown_keys;

use std::{
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use chancery_activity::{Activity, AgentAnomaly, Uses};
use chancery_consensus::{PeerContext, PeerHandler};
use chancery_credential::{KeyThumbprint, NodeNumber, SpiffeId};
use chancery_machine::SystemClock;
use chancery_revocation::{BootTime, Clock as _};
use chancery_wire::{peer as pb, v1};
use parking_lot::{Mutex, RwLock};
use tracing::{info, warn};

use self::{
    calls::{CallReport, CallSums},
    outbox::Outbox,
    unknown_keys::UnknownKeys,
};

/// How long a peer's request waits for the table's lock.
const LOCK_LIMIT: Duration = Duration::from_millis(20);
/// The number of agents per page when the activity table is sent to a peer or saved.
const PAGE: usize = 500;
/// The maximum number of queued reports. If a node's report is dropped, its whole table is fetched.
const MAX_WAITING: usize = 256;

/// Identifies the last activity report received from a peer, and when it arrived.
#[derive(Debug, Clone, Copy)]
struct LastReport {
    process: u64,
    number: u64,
    at: BootTime,
    /// Whether an earlier report from that node was missed.
    lacks: bool,
}

/// This node's copy of the cluster-wide activity table, and the updates that wait to be merged into
/// it.
#[derive(Default)]
pub struct AgentsActivity {
    table: RwLock<Activity>,
    /// True if this node is not a core node. It then only reports activity, and adds nothing to its
    /// own table.
    is_reporter_only: AtomicBool,
    outbox: tokio::sync::Mutex<Outbox>,
    heard: Mutex<BTreeMap<NodeNumber, LastReport>>,
    /// This process's ID, and the sequence number of its last activity report.
    own: Mutex<(u64, u64)>,
    /// Other nodes' reports that are not merged yet.
    waiting: Mutex<VecDeque<(NodeNumber, pb::ShareActivityRequest)>>,
    /// Detected anomalies that the detector has not processed yet.
    noticed: Mutex<Vec<AgentAnomaly>>,
    strangers: Mutex<UnknownKeys>,
    /// The calls that services reported to this node since the last tick.
    calls: Mutex<CallSums>,
    /// The cluster wall clock at the last tick, in Unix seconds. One node's clock cannot move it
    /// much.
    now: AtomicU64,
}

impl AgentsActivity {
    /// Reads the activity table. Do not call this while holding the lock on the replicated state.
    pub fn read<T>(&self, read: impl FnOnce(&Activity) -> T) -> T {
        read(&self.table.read())
    }

    /// Whether this node keeps the activity table. If not, it must forward activity queries to a
    /// core node.
    pub fn has_table(&self) -> bool {
        !self.is_reporter_only.load(Ordering::Relaxed)
    }

    /// The rate limit to use if an operator throttles this agent without giving one. It is derived
    /// from the agent's past activity.
    pub fn usual_limit(&self, agent: &SpiffeId) -> u64 {
        let known = self.read(|table| table.agent(agent).cloned());
        known.unwrap_or_default().usual_limit(self.now())
    }

    /// Queues an unregistered key that a caller used, to check whether an agent once had it.
    pub fn note_unknown(&self, key: KeyThumbprint, address: IpAddr) {
        self.strangers.lock().add(key, address);
    }

    /// Counts a batch of calls. Call it once per batch, at the node that accepted the batch from a
    /// service, and only with audiences that the service may report for.
    pub fn add_calls(&self, batch: &v1::ReportCallsRequest) {
        self.calls.lock().add(batch);
    }

    /// Records which audiences were used in a call batch that a peer replicated here, without
    /// counting the calls. The peer counts them, but may crash before it shares the counts.
    pub fn add_copied_calls(&self, tokens: &[v1::TokenCalls]) {
        let mut sums = self.calls.lock();
        tokens.iter().for_each(|entry| sums.add_copy(entry));
    }

    /// Notes that calls to these audiences may be missing.
    pub fn note_lost_calls<'a>(&self, audiences: impl IntoIterator<Item = &'a str>) {
        let mut sums = self.calls.lock();
        audiences.into_iter().for_each(|it| sums.note_loss(it));
    }

    /// The cluster wall clock at the last tick, or the local clock before the first, in Unix
    /// seconds.
    pub fn now(&self) -> u64 {
        match self.now.load(Ordering::Relaxed) {
            0 => SystemClock.now().wall,
            now => now,
        }
    }

    /// How long ago another node last reported.
    pub fn reported(&self, node: NodeNumber) -> Option<Duration> {
        let heard = self.heard.lock();
        SystemClock::boot().since(heard.get(&node)?.at)
    }

    /// Merges the queued activity reports from other nodes into the table.
    ///
    /// A report also lists the unregistered keys that callers presented, which may be an agent's
    /// old keys. Only the leader looks those keys up, so that each use is counted once.
    fn take_waiting(&self, is_leader: bool) {
        let waiting = std::mem::take(&mut *self.waiting.lock());
        for (from, report) in waiting {
            if self.is_new(from, &report) {
                let uses = report.uses.iter().filter_map(messages::read_uses);
                self.add(&uses.collect::<Vec<_>>());
                self.add_call_report(&messages::read_calls(&report.calls));
                let unknown = report.unknown_keys.iter().filter(|_| is_leader);
                for (key, address) in unknown.filter_map(messages::read_unknown_key) {
                    self.note_unknown(key, address);
                }
            }
        }
    }

    /// Records a report's sequence number. Returns true unless the table already includes the
    /// report.
    fn is_new(&self, from: NodeNumber, report: &pb::ShareActivityRequest) -> bool {
        let mut heard = self.heard.lock();
        let known = heard.get(&from).copied();
        let previous = known.filter(|known| known.process == report.process);
        let last = previous.map_or(0, |previous| previous.number);
        if report.number <= last {
            return false;
        }
        // After a peer restarts, its previous process's last activity is only in that peer's own
        // table.
        let is_another = known.is_some() && previous.is_none();
        let now = LastReport {
            process: report.process,
            number: report.number,
            at: SystemClock::boot(),
            lacks: is_another
                || report.number != last + 1
                || known.is_some_and(|known| known.lacks),
        };
        heard.insert(from, now);
        true
    }

    fn add(&self, uses: &[Uses]) {
        count_merged(uses.len());
        let noticed = self.table.write().add(uses, self.now());
        self.noticed.lock().extend(noticed);
    }

    /// Drains and returns the call totals that services reported to this node. If this node keeps
    /// the activity table, also adds them to it.
    fn take_calls(&self, is_registered: impl Fn(&SpiffeId) -> bool) -> CallReport {
        let sums = std::mem::take(&mut *self.calls.lock());
        let mut report = sums.into_report(self.now(), is_registered);
        if self.has_table() {
            self.read(|table| report.drop_known_copies(table));
            self.add_call_report(&report);
        }
        report
    }

    fn add_call_report(&self, report: &CallReport) {
        let now = self.now();
        count_merged(report.calls.len());
        for part in report.calls.chunks(outbox::ROWS) {
            let noticed = self.table.write().add_calls(part, now);
            self.noticed.lock().extend(noticed);
        }
        for audience in &report.incomplete {
            self.table.write().reporting.note_loss(audience, now);
        }
    }

    fn page(&self, after: Option<&SpiffeId>) -> pb::ShareActivityResponse {
        let busy = pb::ShareActivityResponse {
            more: true,
            ..pb::ShareActivityResponse::default()
        };
        let table = self.table.try_read_for(LOCK_LIMIT);
        let Some(table) = table.filter(|it| self.has_table() || !it.is_empty()) else {
            return busy;
        };
        let mut agents = table.after(after);
        let page = agents.by_ref().take(PAGE);
        pb::ShareActivityResponse {
            agents: page.map(|(id, agent)| messages::agent(id, agent)).collect(),
            more: agents.next().is_some(),
            heard: self.reports(),
            times: after.is_none().then(|| messages::times(&table)),
        }
    }

    /// The last report of each other node that the table includes.
    fn reports(&self) -> Vec<pb::ActivityReport> {
        let heard = self.heard.lock();
        let others = heard.iter().map(|(node, heard)| pb::ActivityReport {
            node: node.0,
            process: heard.process,
            number: heard.number,
        });
        others.collect()
    }

    async fn load(self: &Arc<Self>, directory: &Path) {
        let directory = directory.to_owned();
        let loaded = tokio::task::spawn_blocking(move || file::load(&directory)).await;
        let saved = match loaded {
            Ok(Ok(saved)) => saved,
            Ok(Err(error)) => {
                warn!(%error, "cannot read the saved agent activity; fetching it from other nodes");
                return;
            }
            Err(_) => return,
        };
        info!(
            agents = saved.agents.len(),
            "loaded the saved agent activity"
        );
        let now = SystemClock.now().wall;
        let mut table = self.table.write();
        messages::read_times(saved.times.as_ref(), &mut table, now);
        for (id, agent) in saved.agents {
            table.merge(id, agent, now);
        }
    }

    /// Writes the table to the disk.
    async fn save(self: &Arc<Self>, directory: &Path) {
        let (own, directory) = (Arc::clone(self), directory.to_owned());
        let saving = tokio::task::spawn_blocking(move || {
            let times = own.read(messages::times);
            file::save(&directory, &times, &mut |after| {
                own.read(|table| {
                    let page = table.after(after).take(PAGE);
                    page.map(|(id, agent)| (id.clone(), messages::agent(id, agent)))
                        .collect()
                })
            })
        });
        if let Ok(Err(error)) = saving.await {
            warn!(%error, "cannot save agent activity; other nodes still have it");
        }
    }
}

#[tonic::async_trait]
impl PeerHandler<pb::ShareActivityRequest> for AgentsActivity {
    async fn handle(
        &self,
        context: PeerContext<'_>,
        request: pb::ShareActivityRequest,
    ) -> Result<pb::ShareActivityResponse, tonic::Status> {
        Ok(self.share(context.from, request))
    }
}

impl AgentsActivity {
    /// Queues a peer's report, and returns a page of the table if the peer requests one.
    fn share(
        &self,
        from: NodeNumber,
        request: pb::ShareActivityRequest,
    ) -> pb::ShareActivityResponse {
        let mut answer = match request.agents_after.as_deref() {
            None => pb::ShareActivityResponse::default(),
            Some("") => self.page(None),
            // An invalid cursor yields an empty page.
            Some(after) => (after.parse().ok())
                .map(|after| self.page(Some(&after)))
                .unwrap_or_default(),
        };
        if !answer.agents.is_empty() {
            let (process, number) = *self.own.lock();
            answer.heard.push(pb::ActivityReport {
                node: 0,
                process,
                number,
            });
        }
        if request.number != 0 {
            let mut waiting = self.waiting.lock();
            if waiting.len() < MAX_WAITING {
                waiting.push_back((from, request));
            }
        }
        answer
    }
}

fn count_merged(rows: usize) {
    metrics::counter!("chancery_activity_rows_merged_total").increment(rows as u64);
}
