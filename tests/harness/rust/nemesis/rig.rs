//! A cluster whose links, processes, disks and clocks can be made to fail.

use std::{io::Write, sync::Arc, time::Duration};

use chancery_client::{Client, draw_request_id, v1};
use fastrand::Rng;
use futures::future::join_all;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::task::block_in_place;

use super::{
    fault::{Fault, Step},
    recorder::Recorder,
};
use crate::{
    agent::{Agent, OWNER, register},
    cluster::Cluster,
    network::Network,
    node::Node,
    preload::{SlowDisk, WallClock, compile},
    small_disk::SmallDisk,
    until::until,
};

/// Entries between snapshots: few, so that the log is truncated all the time.
const SNAPSHOT_EVERY: u32 = 200;
/// The size of a disk that holds a node's log and its snapshots.
const DISK_MIB: u32 = 192;
/// The number of commands that a node has to miss to get a snapshot.
const MISSED: usize = 900;
const LANES: usize = 16;
/// The bandwidth to a node that receives a snapshot, in kbit/s: low, to prolong the transfer.
const THROTTLED_KILOBITS: u32 = 600;
/// How long to wait for the leader to start sending a snapshot.
const UNTIL_SENT: Duration = Duration::from_secs(25);

/// The cluster and the means to make it fail.
pub struct Rig {
    /// The cluster, whose last node starts as a learner and the others as voters.
    pub cluster: Cluster,
    pub(super) clocks: Vec<WallClock>,
    pub(super) syncs: Vec<SlowDisk>,
    pub(super) disks: Vec<Option<SmallDisk>>,
    disk_was_full: bool,
    /// Records when the set of nodes that work properly changes.
    recorder: Arc<Recorder>,
    // The last field, since the nodes read these files until they have ended.
    _files: TempDir,
}

impl Rig {
    /// Creates `voters` voters and one learner on `network`, prepared for the faults in `steps`.
    pub async fn set_up(
        voters: usize,
        network: Network,
        steps: &[Step],
        recorder: Arc<Recorder>,
    ) -> Self {
        let files = tempfile::tempdir().unwrap();
        let [clock, sync] = ["clock", "sync"].map(|name| compile(name, files.path()));
        let is_small = |fault| matches!(fault, Fault::DiskFull | Fault::DisksFillTogether);
        let small = steps.iter().any(|step| is_small(step.fault));
        let (mut clocks, mut syncs, mut disks) = (Vec::new(), Vec::new(), Vec::new());
        let mut prepare = |node: &mut Node| {
            let file = |kind: &str| files.path().join(format!("{}.{kind}", node.name));
            let (clock_file, sync_file) = (file("clock"), file("sync"));
            clocks.push(WallClock::of(node.place(), &clock, &clock_file));
            syncs.push(SlowDisk::of(node.place(), &sync, &sync_file));
            let configuration = node.configuration();
            let mut configuration = std::fs::File::options()
                .append(true)
                .open(configuration)
                .unwrap();
            writeln!(configuration, "snapshot_every = {SNAPSHOT_EVERY}").unwrap();
            let disk = small.then(|| SmallDisk::under(&node.directory(), DISK_MIB));
            disks.push(disk.flatten());
        };
        let settings = ["--jwks-max-age", "1s"];
        let mut cluster = Cluster::create_on(network, &settings, &mut prepare).await;
        for number in 1..=voters {
            let joined = cluster.join_as(&mut prepare).await;
            if number < voters {
                cluster.promote(joined).await;
            }
        }
        Self {
            cluster,
            clocks,
            syncs,
            disks,
            disk_was_full: false,
            recorder,
            _files: files,
        }
    }

    /// Injects `fault`, usually for the duration `hold`, and then lifts it. Returns a description.
    pub async fn inflict(&mut self, fault: Fault, hold: Duration, seed: u64) -> String {
        let mut rng = Rng::with_seed(seed ^ ((fault as u64) << 32));
        let all: Vec<usize> = (0..self.cluster.nodes.len()).collect();
        let leader = self.cluster.leader(&all).await;
        let any = *rng.choice(&all).unwrap();
        self.recorder.disturbed();
        let description = match fault {
            Fault::LeaderCutOff => {
                self.cut_off(leader, true, true);
                self.hold_and_heal(leader, hold).await
            }
            Fault::NodeCutOff => {
                self.cut_off(any, true, true);
                self.hold_and_heal(any, hold).await
            }
            Fault::NodeDeaf => {
                self.cut_off(any, true, false);
                self.hold_and_heal(any, hold).await
            }
            Fault::NodeMute => {
                self.cut_off(any, false, true);
                self.hold_and_heal(any, hold).await
            }
            Fault::LinkCut => {
                let other = (any + 1 + rng.usize(..all.len() - 1)) % all.len();
                self.cut(any, other);
                self.cut(other, any);
                self.hold_and_heal(any, hold).await
            }
            Fault::NodeKilled => self.killed(any, hold).await,
            Fault::LeaderKilled => self.killed(leader, hold).await,
            Fault::AllKilled => self.all_killed().await,
            Fault::NodePaused => self.paused(any, hold).await,
            Fault::LeaderPaused => self.paused(leader, hold).await,
            Fault::RollingRestart => self.restart_each().await,
            Fault::DiskFull => self.disk_full(any, hold).await,
            Fault::ClockStepped => {
                // The clock offsets range from tolerable to far beyond the cluster's limit.
                let off =
                    Duration::from_millis(rng.choice([900, 2_500, 30_000, 7_200_000]).unwrap());
                self.clocks[any].set(off, rng.bool());
                self.hold_and_heal(any, hold).await
            }
            Fault::LeaderKilledInRotation => {
                let operator = self.cluster.operator();
                let rotating = tokio::spawn(async move { rotate(&operator).await });
                tokio::time::sleep(Duration::from_millis(rng.u64(..120))).await;
                let description = self.killed(leader, hold).await;
                let _ = rotating.await;
                description
            }
            Fault::LeaderKilledInMembershipChange => self.membership(leader, hold, &mut rng).await,
            Fault::LeaderKilledInSnapshotInstall => self.install(hold).await,
            Fault::LeaderLosesLargePackets => self.lose_large_packets(leader, hold).await,
            Fault::LeaderDiskHangs => self.disk_hangs(leader, hold).await,
            Fault::DisksSlow => self.disks_slow(hold).await,
            Fault::DisksFillTogether => self.disks_fill_together(hold).await,
            Fault::Flood => self.flood(hold).await,
            Fault::ClocksStepped => self.most_clocks_stepped(hold, &mut rng).await,
        };
        self.recorder.disturbed();
        format!("{fault} ({description})")
    }

    /// Undoes all faults.
    pub async fn heal(&mut self) {
        self.cluster.network().heal();
        for clock in &self.clocks {
            clock.set(Duration::ZERO, true);
        }
        for disk in self.disks.iter().flatten() {
            disk.free_space();
        }
        for sync in &self.syncs {
            sync.sync_takes(Duration::ZERO);
        }
        for position in 0..self.cluster.nodes.len() {
            let node = &mut self.cluster.nodes[position];
            if let Some(code) = node.ended() {
                let said = std::fs::read_to_string(node.log()).unwrap_or_default();
                let last: Vec<&str> = said.lines().rev().take(3).collect();
                assert!(
                    self.disk_was_full,
                    "{} ended by itself, with {code}: {last:?}",
                    node.name
                );
            }
            if node.pid().is_none() {
                self.cluster.spawn(position);
            } else {
                node.signal(Signal::CONT);
            }
        }
        for position in 0..self.cluster.nodes.len() {
            self.cluster.serving(position).await;
        }
    }

    pub(super) async fn hold_and_heal(&self, position: usize, hold: Duration) -> String {
        tokio::time::sleep(hold).await;
        self.cluster.network().heal();
        for clock in &self.clocks {
            clock.set(Duration::ZERO, true);
        }
        self.cluster.nodes[position].name.clone()
    }

    fn cut(&self, from: usize, to: usize) {
        self.cluster.network().cut(number(from), number(to));
    }

    fn cut_off(&self, position: usize, deaf: bool, mute: bool) {
        for other in (0..self.cluster.nodes.len()).filter(|other| *other != position) {
            if deaf {
                self.cut(other, position);
            }
            if mute {
                self.cut(position, other);
            }
        }
    }

    async fn killed(&mut self, position: usize, hold: Duration) -> String {
        self.cluster.nodes[position].kill();
        tokio::time::sleep(hold).await;
        self.cluster.spawn(position);
        self.cluster.nodes[position].name.clone()
    }

    async fn all_killed(&mut self) -> String {
        for node in &mut self.cluster.nodes {
            node.kill();
        }
        for position in 0..self.cluster.nodes.len() {
            self.cluster.spawn(position);
        }
        for position in 0..self.cluster.nodes.len() {
            self.cluster.serving(position).await;
            self.recorder.disturbed();
        }
        "all".to_owned()
    }

    async fn paused(&self, position: usize, hold: Duration) -> String {
        let node = &self.cluster.nodes[position];
        node.signal(Signal::STOP);
        tokio::time::sleep(hold).await;
        node.signal(Signal::CONT);
        node.name.clone()
    }

    async fn restart_each(&mut self) -> String {
        for position in 0..self.cluster.nodes.len() {
            self.recorder.disturbed();
            let code = block_in_place(|| self.cluster.nodes[position].stop());
            assert_eq!(
                code,
                Some(0),
                "{} drains",
                self.cluster.nodes[position].name
            );
            self.cluster.start(position).await;
        }
        "each".to_owned()
    }

    async fn disk_full(&mut self, position: usize, hold: Duration) -> String {
        let Some(disk) = &self.disks[position] else {
            return "no: no permission to mount a disk".to_owned();
        };
        disk.fill();
        self.disk_was_full = true;
        tokio::time::sleep(hold).await;
        disk.free_space();
        let node = &mut self.cluster.nodes[position];
        let ended = node.ended();
        let description = format!("{}, ended: {ended:?}", node.name);
        if ended.is_some() {
            self.cluster.spawn(position);
        }
        description
    }

    /// Makes the last node a voter or a learner, and kills the leader meanwhile.
    async fn membership(&mut self, leader: usize, hold: Duration, rng: &mut Rng) -> String {
        let number = self.cluster.nodes.len() as u64;
        let votes = self.votes(leader, number).await;
        let operator = self.cluster.operator();
        let changing = tokio::spawn(async move { change_seat(&operator, number, !votes).await });
        tokio::time::sleep(Duration::from_millis(rng.u64(..200))).await;
        let description = self.killed(leader, hold).await;
        let _ = changing.await;
        let operator = self.cluster.operator();
        until("the membership was changed", || async {
            change_seat(&operator, number, !votes).await.then_some(())
        })
        .await;
        description
    }

    async fn votes(&self, at: usize, number: u64) -> bool {
        let status = self.cluster.status(at).await.unwrap();
        let node = status.nodes.iter().find(|node| node.number == number);
        node.unwrap().standing() == v1::node::Standing::Voter
    }

    /// Keeps the last node down until it needs a snapshot, and kills the leader during the
    /// transfer.
    async fn install(&mut self, hold: Duration) -> String {
        let last = self.cluster.nodes.len() - 1;
        let others: Vec<usize> = (0..last).collect();
        self.cluster.nodes[last].kill();
        self.fall_behind().await;
        if let Network::Namespaces(namespaces) = self.cluster.network() {
            namespaces.throttle(number(last), Some(THROTTLED_KILOBITS));
        }
        self.cluster.spawn(last);
        let sending = tokio::time::timeout(UNTIL_SENT, self.sending(&others)).await;
        let description = match sending {
            Ok(leader) => {
                self.cluster.nodes[leader].kill();
                format!("{}, sending", self.cluster.nodes[leader].name)
            }
            Err(_) => "no: no snapshot was sent".to_owned(),
        };
        if let Network::Namespaces(namespaces) = self.cluster.network() {
            namespaces.throttle(number(last), None);
        }
        tokio::time::sleep(hold).await;
        for position in 0..last {
            if self.cluster.nodes[position].pid().is_none() {
                self.cluster.spawn(position);
            }
        }
        description
    }

    async fn fall_behind(&self) {
        let lanes = (0..LANES).map(|lane| async move {
            let operator = self.cluster.operator();
            for turn in 0..MISSED / LANES {
                let agent = Agent::unregistered(&format!("missed/{lane}/{turn}"), OWNER);
                // An unacknowledged registration only means one command less.
                let _ = register(&operator, agent.spec()).await;
            }
        });
        join_all(lanes).await;
    }

    /// Waits until a node sends a snapshot, and returns its position.
    async fn sending(&self, positions: &[usize]) -> usize {
        loop {
            for position in positions {
                let Ok(status) = self.cluster.status(*position).await else {
                    continue;
                };
                if status.nodes.iter().any(|node| node.sending.is_some()) {
                    return *position;
                }
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

pub(super) fn number(position: usize) -> u8 {
    u8::try_from(position + 1).unwrap()
}

fn meta() -> Option<v1::CommandMeta> {
    Some(v1::CommandMeta {
        request_id: draw_request_id().ok(),
        reason: "under faults".to_owned(),
        ..v1::CommandMeta::default()
    })
}

async fn rotate(operator: &Client) -> bool {
    let request = v1::RotateRequest {
        meta: meta(),
        emergency: false,
    };
    operator.rotate_keys(request).await.is_ok()
}

async fn change_seat(operator: &Client, number: u64, votes: bool) -> bool {
    if votes {
        let request = v1::PromoteRequest {
            meta: meta(),
            number,
        };
        operator.promote_node(request).await.is_ok()
    } else {
        let request = v1::DemoteRequest {
            meta: meta(),
            number,
        };
        operator.demote_node(request).await.is_ok()
    }
}
