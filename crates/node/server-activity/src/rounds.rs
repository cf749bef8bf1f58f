//! The task that collects this node's activity, and exchanges it with the core nodes.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use chancery_activity::Activity;
use chancery_authority::State;
use chancery_consensus::Consensus;
use chancery_credential::NodeNumber;
use chancery_machine::SystemClock;
use chancery_records::Recorder;
use chancery_revocation::BootTime;
use chancery_wire::peer as pb;
use futures::future::join_all;
use tokio::time::MissedTickBehavior;
use tracing::warn;

use crate::{
    AgentsActivity, LastReport, file, findings::Detector, idle::IdleAgents, messages,
    outbox::Outbox, unknown_keys,
};

const REPORT_EVERY: Duration = Duration::from_secs(3);
/// The timeout for sending activity reports to a peer, or for fetching one page of its table.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// The minimum interval between fetches of a peer's whole table. Until a fetch has succeeded,
/// `FIRST_ASK_EVERY` applies instead.
const ASK_EVERY: Duration = Duration::from_secs(300);
const FIRST_ASK_EVERY: Duration = Duration::from_secs(10);
const SAVE_EVERY: Duration = Duration::from_secs(3_600);
/// How long a former core node keeps its activity table, so that the new core nodes can fetch it.
const HANDOVER: Duration = Duration::from_secs(600);
/// An agent is dropped from the activity table after this many seconds without activity.
const KEEP_S: u64 = 400 * 86_400;

/// The state that a core node keeps between its periodic rounds of exchanging activity.
#[derive(Default)]
struct CoreWork {
    detector: Detector,
    idle: IdleAgents,
    saved: Option<BootTime>,
    asked: BTreeMap<NodeNumber, BootTime>,
    /// Whether this node has fetched another core node's activity table.
    is_whole: bool,
}

/// This node's role in its previous round of exchanging activity.
enum Role {
    Starting,
    Core(CoreWork),
    /// The node stopped being a core node at this time. It still holds its activity table, so that
    /// new core nodes can fetch it.
    PreviousCore(BootTime),
    Reporter,
}

impl AgentsActivity {
    /// Collects local activity, and exchanges it with the core nodes. Never returns.
    pub async fn run(
        self: Arc<Self>,
        consensus: Consensus,
        recorder: Arc<Recorder>,
        process: u64,
        directory: PathBuf,
    ) {
        self.load(&directory).await;
        *self.outbox.lock().await = Outbox::new(process);
        let mut role = Role::Starting;
        let mut interval = tokio::time::interval(REPORT_EVERY);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            interval.tick().await;
            let is_core = consensus.read_state(|state| {
                // A quarantined node is not a core node, but keeps its table. Otherwise,
                // quarantining all nodes at once would lose every copy.
                let is_quarantined = state
                    .node(consensus.node())
                    .is_some_and(|it| it.quarantined);
                state.is_core(consensus.node()) || is_quarantined && self.has_table()
            });
            self.is_reporter_only.store(!is_core, Ordering::Relaxed);
            self.collect(&consensus, &recorder).await;
            role = self
                .change_role(role, is_core, &consensus, &directory)
                .await;
            if let Role::Core(work) = &mut role {
                self.maintain_table(work, &consensus, &directory).await;
            } else {
                self.waiting.lock().clear();
                self.deliver(&consensus).await;
            }
        }
    }

    /// Returns the node's role for this round of exchanging activity, and handles a change of role.
    ///
    /// A new core node fetches the activity table. A former core node discards its table after
    /// `HANDOVER`. If it became a core node again, the outdated table would make active agents look
    /// idle.
    async fn change_role(
        &self,
        role: Role,
        is_core: bool,
        consensus: &Consensus,
        directory: &Path,
    ) -> Role {
        let now = SystemClock::boot();
        match (role, is_core) {
            (Role::Core(work), true) => Role::Core(work),
            (Role::Starting, true) => Role::Core(CoreWork::default()),
            (Role::PreviousCore(_) | Role::Reporter, true) => {
                // Fetch from every permanent member. All current core nodes may be new, in which
                // case only the former ones have the table.
                let (mut work, core) = (CoreWork::default(), consensus.other_core_nodes());
                for member in consensus.status().members {
                    let is_pooled = consensus.read_state(|state| state.is_pooled(member.number));
                    if member.number != consensus.node() && !is_pooled {
                        let is_fetched = self.fetch(consensus, member.number, &core).await;
                        work.is_whole |= is_fetched && core.contains(&member.number);
                    }
                }
                Role::Core(work)
            }
            (Role::Core(_), false) => {
                remove_file(directory).await;
                Role::PreviousCore(now)
            }
            (Role::PreviousCore(until), false) if !is_past(until, now, HANDOVER) => {
                Role::PreviousCore(until)
            }
            (Role::Starting | Role::PreviousCore(_), false) => {
                remove_file(directory).await;
                *self.table.write() = Activity::default();
                self.heard.lock().clear();
                self.noticed.lock().clear();
                Role::Reporter
            }
            (Role::Reporter, false) => Role::Reporter,
        }
    }

    /// Call this at shutdown, so that the activity since the last periodic report is not lost. A
    /// core node saves that activity to disk, and its peers fetch it after the restart. Any other
    /// node sends it to the core nodes.
    pub async fn close(
        self: &Arc<Self>,
        consensus: &Consensus,
        recorder: &Recorder,
        directory: &Path,
    ) {
        if self.has_table() {
            self.add(&recorder.take_uses());
            self.take_calls(|id| consensus.read_state(|state| state.agent(id).is_some()));
            self.save(directory).await;
        } else {
            self.collect(consensus, recorder).await;
            self.deliver(consensus).await;
        }
    }

    /// Takes the activity since the last round, and queues it for the other core nodes.
    async fn collect(&self, consensus: &Consensus, recorder: &Recorder) {
        let mut outbox = self.outbox.lock().await;
        let now_s = consensus.read_state(State::wall_clock_ms) / 1_000;
        self.now.store(now_s, Ordering::Relaxed);
        let mut uses = recorder.take_uses();
        let mut unknown = self.strangers.lock().take(now_s);
        if self.has_table() {
            {
                let revision = consensus.view().revision().0;
                let mut table = self.table.write();
                table.known_since(now_s);
                table.note_revision(now_s, revision);
            }
            let unknown = std::mem::take(&mut unknown);
            uses.extend(unknown_keys::previous_keys(self, unknown, now_s));
            self.add(&uses);
        }
        let calls = self.take_calls(|id| consensus.read_state(|state| state.agent(id).is_some()));
        *self.own.lock() = outbox.add(&uses, &calls, &unknown, &consensus.other_core_nodes());
    }

    /// Sends the queued reports. What is not delivered in time is sent in the next round.
    async fn deliver(&self, consensus: &Consensus) {
        let mut outbox = self.outbox.lock().await;
        let sending = outbox.queues().map(|(peer, queue)| async {
            while let Some(report) = queue.front() {
                let report = report.as_ref().clone();
                if consensus.send(*peer, report, ANSWER_LIMIT).await.is_err() {
                    return;
                }
                queue.pop_front();
            }
        });
        let _ = tokio::time::timeout(ANSWER_LIMIT, join_all(sending)).await;
    }

    /// The part of a round that only a core node performs: merges the other nodes' reports, raises
    /// findings, fetches missing activity from peers, and periodically saves the table.
    async fn maintain_table(
        self: &Arc<Self>,
        work: &mut CoreWork,
        consensus: &Consensus,
        directory: &Path,
    ) {
        let now_s = self.now();
        self.take_waiting(consensus.status().leader == Some(consensus.node()));
        let noticed = std::mem::take(&mut *self.noticed.lock());
        work.detector.raise(consensus, self, noticed, now_s).await;
        work.idle.hold(consensus, self, now_s).await;
        self.deliver(consensus).await;
        self.fetch_missing(work, consensus).await;
        let on_record =
            consensus.read_state(|state| Vec::from_iter(state.nodes().map(|it| it.number)));
        (self.heard.lock()).retain(|node, _| on_record.binary_search(node).is_ok());
        self.table.write().make_room(now_s);
        let now = SystemClock::boot();
        if is_past(*work.saved.get_or_insert(now), now, SAVE_EVERY) {
            work.saved = Some(now);
            (self.table.write()).forget_before(now_s.saturating_sub(KEEP_S));
            self.save(directory).await;
        }
    }

    /// Fetches the other core nodes' tables if this node has not fetched one yet, or has missed an
    /// activity report.
    async fn fetch_missing(&self, work: &mut CoreWork, consensus: &Consensus) {
        let (now, peers) = (SystemClock::boot(), consensus.other_core_nodes());
        for peer in &peers {
            let is_its_gap = |node: &NodeNumber| node == peer || !peers.contains(node);
            let lacks = (self.heard.lock().iter()).any(|(node, it)| it.lacks && is_its_gap(node));
            let every = if work.is_whole {
                ASK_EVERY
            } else {
                FIRST_ASK_EVERY
            };
            let is_due = (work.asked.get(peer)).is_none_or(|at| is_past(*at, now, every));
            if (lacks || !work.is_whole) && is_due {
                work.asked.insert(*peer, now);
                work.is_whole |= self.fetch(consensus, *peer, &peers).await;
            }
        }
    }

    /// Fetches a peer's activity table page by page, and merges it. Returns whether all pages
    /// arrived.
    async fn fetch(&self, consensus: &Consensus, peer: NodeNumber, core: &[NodeNumber]) -> bool {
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
                self.note_included(peer, &page, core);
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
    pub(crate) fn note_included(
        &self,
        peer: NodeNumber,
        page: &pb::ShareActivityResponse,
        core: &[NodeNumber],
    ) {
        if page.more && page.agents.is_empty() {
            return;
        }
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
        }
        // The fetched table makes up for reports that this node missed, so clear the `lacks` flags.
        // Do so for the peer, whose table includes all of its own reports. Also do so for non-core
        // nodes, because they have no table of their own to fetch.
        let completed = heard.iter_mut();
        for (_, known) in completed.filter(|(node, _)| **node == peer || !core.contains(node)) {
            known.lacks = false;
        }
    }
}

async fn remove_file(directory: &Path) {
    let directory = directory.to_owned();
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || file::remove(&directory)).await {
        warn!(%error, "cannot delete the outdated agent activity of this read replica");
    }
}

fn is_past(at: BootTime, now: BootTime, span: Duration) -> bool {
    now.since(at).unwrap_or_default() >= span
}
