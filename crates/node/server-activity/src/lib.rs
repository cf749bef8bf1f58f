//! Cluster-wide agent activity, at most a few seconds old. Every node reports its mints, its
//! refusals and the calls that services reported to it to all other nodes, so all keep the same
//! table. A node that starts, or that missed a report, fetches the whole table from another node.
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
#[cfg(test)]
mod tests;
mod unknown_keys;

use std::{
    collections::{BTreeMap, VecDeque},
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use chancery_activity::{Activity, AgentAnomaly, Uses};
use chancery_consensus::{Consensus, PeerContext, PeerHandler};
use chancery_credential::{KeyThumbprint, NodeNumber, SpiffeId};
use chancery_machine::SystemClock;
use chancery_records::Recorder;
use chancery_revocation::{BootTime, Clock as _};
use chancery_wire::{api, peer as pb};
use futures::future::join_all;
use parking_lot::{Mutex, RwLock};
use tokio::time::MissedTickBehavior;
use tracing::{info, warn};

use self::{
    calls::{CallReport, CallSums},
    findings::Detector,
    idle::IdleAgents,
    outbox::Outbox,
    unknown_keys::UnknownKeys,
};

const REPORT_EVERY: Duration = Duration::from_secs(3);
/// The timeout for sending activity reports to a peer, or for fetching one page of its table.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// How long a peer's request waits for the table's lock.
const LOCK_LIMIT: Duration = Duration::from_millis(20);
/// The minimum interval between fetches of a peer's whole table.
const ASK_EVERY: Duration = Duration::from_secs(300);
const SAVE_EVERY: Duration = Duration::from_secs(3_600);
/// An agent is dropped from the activity table after this many seconds without activity.
const KEEP_S: u64 = 400 * 86_400;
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

    /// Queues an unregistered key that a caller used, to check whether an agent once had it.
    pub fn note_unknown(&self, key: KeyThumbprint, address: IpAddr) {
        self.strangers.lock().add(key, address);
    }

    /// Counts a batch of calls. Call it once per batch, at the node that accepted the batch from a
    /// service, and only with audiences that the service may report for.
    pub fn add_calls(&self, batch: &api::ReportCallsRequest) {
        self.calls.lock().add(batch);
    }

    /// Records which audiences were used in a call batch that a peer replicated here, without
    /// counting the calls. The peer counts them, but may crash before it shares the counts.
    pub fn add_copied_calls(&self, tokens: &[api::TokenCalls]) {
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

    fn take_waiting(&self) {
        let waiting = std::mem::take(&mut *self.waiting.lock());
        for (from, report) in waiting {
            if self.is_new(from, &report) {
                let uses = report.uses.iter().filter_map(messages::read_uses);
                self.add(&uses.collect::<Vec<_>>());
                self.add_call_report(&messages::read_calls(&report.calls));
            }
        }
    }

    /// Records a report's sequence number. Returns true unless the table already includes the
    /// report.
    fn is_new(&self, from: NodeNumber, report: &pb::ShareActivityRequest) -> bool {
        let mut heard = self.heard.lock();
        let known = heard.get(&from).copied();
        let former = known.filter(|known| known.process == report.process);
        let last = former.map_or(0, |former| former.number);
        if report.number <= last {
            return false;
        }
        // After a peer restarts, its previous process's last activity is only in that peer's own
        // table.
        let is_another = known.is_some() && former.is_none();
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
        let noticed = self.table.write().add(uses, self.now());
        self.noticed.lock().extend(noticed);
    }

    /// Moves the calls that services reported to this node into the table, and returns them.
    fn take_calls(&self, is_registered: impl Fn(&SpiffeId) -> bool) -> CallReport {
        let sums = std::mem::take(&mut *self.calls.lock());
        let mut report = sums.into_report(self.now(), is_registered);
        self.read(|table| report.drop_known_copies(table));
        self.add_call_report(&report);
        report
    }

    fn add_call_report(&self, report: &CallReport) {
        let now = self.now();
        for part in report.calls.chunks(outbox::ROWS) {
            let noticed = self.table.write().add_calls(part, now);
            self.noticed.lock().extend(noticed);
        }
        for audience in &report.incomplete {
            self.table.write().reporting.note_loss(audience, now);
        }
    }

    /// Adds the remaining activity to the table at shutdown. Peers fetch it after the restart.
    pub fn add_last(&self, recorder: &Recorder) {
        self.add(&recorder.take_uses());
        // The registry is not available here, and an agent that has minted is in the table.
        self.take_calls(|id| self.read(|table| table.agent(id).is_some()));
    }

    /// Collects local activity, and exchanges it with the other nodes. Never returns.
    pub async fn run(
        self: Arc<Self>,
        consensus: Consensus,
        recorder: Arc<Recorder>,
        process: u64,
        directory: PathBuf,
    ) {
        self.load(&directory).await;
        let (mut outbox, mut judge) = (Outbox::new(process), Detector::default());
        let mut unused = IdleAgents::default();
        let mut interval = tokio::time::interval(REPORT_EVERY);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut saved = SystemClock::boot();
        let mut asked: BTreeMap<NodeNumber, BootTime> = BTreeMap::new();
        let mut is_whole = false;
        loop {
            interval.tick().await;
            let now_s = consensus.read_state(chancery_authority::State::calendar_ms) / 1_000;
            self.now.store(now_s, Ordering::Relaxed);
            {
                let revision = consensus.view().revision().0;
                let mut table = self.table.write();
                table.known_since(now_s);
                table.note_revision(now_s, revision);
            }
            let mut uses = recorder.take_uses();
            uses.extend(unknown_keys::former_keys(&self, now_s));
            self.add(&uses);
            let calls =
                self.take_calls(|id| consensus.read_state(|state| state.agent(id).is_some()));
            let peers = other_members(&consensus);
            *self.own.lock() = (process, outbox.add(&uses, &calls, &peers));
            self.take_waiting();
            let noticed = std::mem::take(&mut *self.noticed.lock());
            judge.raise(&consensus, &self, noticed, now_s).await;
            unused.hold(&consensus, &self, now_s).await;
            let sending = outbox.queues().map(|(peer, queue)| async {
                let all = async {
                    while let Some(report) = queue.front() {
                        let report = report.as_ref().clone();
                        let sent = consensus.send(*peer, report, ANSWER_LIMIT).await;
                        if sent.is_err() {
                            return;
                        }
                        queue.pop_front();
                    }
                };
                // The rest is sent next time.
                let _ = tokio::time::timeout(ANSWER_LIMIT, all).await;
            });
            join_all(sending).await;
            let now = SystemClock::boot();
            for peer in peers {
                let lacks = (self.heard.lock().get(&peer)).is_some_and(|heard| heard.lacks);
                let is_due = asked
                    .get(&peer)
                    .is_none_or(|at| is_past(*at, now, ASK_EVERY));
                if (lacks || !is_whole) && is_due {
                    asked.insert(peer, now);
                    is_whole |= self.fetch(&consensus, peer).await;
                }
            }
            self.table.write().make_room(now_s);
            if is_past(saved, now, SAVE_EVERY) {
                saved = now;
                self.table
                    .write()
                    .forget_before(now_s.saturating_sub(KEEP_S));
                self.save(&directory).await;
            }
        }
    }

    /// Fetches a peer's activity table page by page, and merges it. Returns whether all pages
    /// arrived.
    async fn fetch(&self, consensus: &Consensus, peer: NodeNumber) -> bool {
        let (mut after, mut times) = (String::new(), None);
        loop {
            let request = pb::ShareActivityRequest {
                agents_after: Some(after.clone()),
                ..pb::ShareActivityRequest::default()
            };
            let answer = consensus.send(peer, request, ANSWER_LIMIT).await;
            let Ok(mut page) = answer else {
                return false;
            };
            if after.is_empty() {
                self.note_included(peer, &page);
                times = page.times.take();
            }
            let agents = page.agents.iter().filter_map(messages::read_agent);
            let (agents, now) = (agents.collect::<Vec<_>>(), self.now());
            {
                let mut table = self.table.write();
                for (id, agent) in agents {
                    table.merge(id, agent, now);
                }
            }
            match page.agents.last() {
                Some(last) if page.more => after.clone_from(&last.agent),
                None if page.more => return false,
                _ => {
                    // Merge the times only after the last page: with a partial table, the missing
                    // agents would look unused.
                    messages::read_times(times.as_ref(), &mut self.table.write(), now);
                    return true;
                }
            }
        }
    }

    /// Records which reports a peer's table already includes, so that they are not counted again if
    /// they arrive later.
    fn note_included(&self, peer: NodeNumber, page: &pb::ShareActivityResponse) {
        let mut heard = self.heard.lock();
        for report in &page.heard {
            // Node 0 stands for the sending peer.
            let node = match report.node {
                0 => peer,
                number => NodeNumber(number),
            };
            let included = LastReport {
                process: report.process,
                number: report.number,
                at: SystemClock::boot(),
                lacks: false,
            };
            let known = heard.entry(node).or_insert(included);
            if known.process == report.process && known.number < report.number {
                known.number = report.number;
            }
            if node == peer {
                known.lacks = false;
            }
        }
    }

    fn page(&self, after: Option<&SpiffeId>) -> pb::ShareActivityResponse {
        let busy = pb::ShareActivityResponse {
            more: true,
            ..pb::ShareActivityResponse::default()
        };
        let Some(table) = self.table.try_read_for(LOCK_LIMIT) else {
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
    pub async fn save(self: &Arc<Self>, directory: &Path) {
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

fn other_members(consensus: &Consensus) -> Vec<NodeNumber> {
    let own = consensus.node();
    consensus.read_state(|state| {
        let members = state.nodes().filter(|node| node.stands());
        let numbers = members.map(|node| node.number);
        numbers.filter(|number| *number != own).collect()
    })
}

fn is_past(at: BootTime, now: BootTime, span: Duration) -> bool {
    now.since(at).unwrap_or_default() >= span
}
