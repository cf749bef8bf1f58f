//! One round: load, a power loss, and a check that the cluster comes back with everything that it
//! acknowledged.

use std::{
    collections::{BTreeSet, HashMap},
    fmt, fs,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use chancery_credential::TokenId;
use fastrand::Rng;
use futures::future::join_all;
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tempfile::TempDir;

use super::{Disk, Lost, journal};
use crate::{
    chancery::run,
    cluster::Cluster,
    history::{History, Moment, OperationKind, Responder, Violation},
    nemesis::{
        load::{Intervals, Load},
        recorder::Recorder,
        round::{GUARANTEES, converge},
    },
    preload,
};

const NODES: usize = 3;
/// Few entries between snapshots, and small segments, so that files are created and deleted all the
/// time.
const CONFIGURATION: &str = "snapshot_every = 150\nhistory_mib = 1\n\n[records]\n\
                             segment_bytes = 1048576\nkeep_bytes = 16777216\n";
/// A write-heavy load.
const INTERVALS: Intervals = Intervals {
    check: Duration::from_millis(100),
    mint: Duration::from_millis(15),
    register: Duration::from_millis(12),
    revoke: Duration::from_millis(60),
};
/// The size of the range of session numbers reserved for each round.
const SESSIONS: u32 = 1_000;

/// The counts of one round or of many.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Counts {
    /// Completed rounds.
    pub rounds: u64,
    /// Failed rounds.
    pub failed: u64,
    /// Disks that lost power.
    pub disks: u64,
    /// Directory entry changes that the disks lost.
    pub names: u64,
    /// Files that lost writes.
    pub files: u64,
    /// Writes that were lost.
    pub writes: u64,
    /// Pages that were replaced by zeros.
    pub holes: u64,
    /// Acknowledged commands.
    pub acknowledged: u64,
    /// Registrations that were read back, counted at each node.
    pub read: u64,
    /// Tokens minted by nodes that lost power, in all rounds so far.
    pub minted: u64,
    /// Minted tokens whose issuance records fall in a reported gap.
    pub in_gaps: u64,
    /// Broken rules.
    pub violations: u64,
    /// The total duration of the rounds, in seconds.
    pub seconds: f64,
}

impl Counts {
    /// Adds the counts of another.
    pub fn add(&mut self, other: &Self) {
        self.rounds += other.rounds;
        self.failed += other.failed;
        self.disks += other.disks;
        self.names += other.names;
        self.files += other.files;
        self.writes += other.writes;
        self.holes += other.holes;
        self.acknowledged += other.acknowledged;
        self.read += other.read;
        self.minted += other.minted;
        self.in_gaps += other.in_gaps;
        self.violations += other.violations;
        self.seconds += other.seconds;
    }

    /// Whether at least one round completed, none failed, and no rule was broken.
    #[must_use]
    pub const fn is_clean(&self) -> bool {
        self.violations == 0 && self.failed == 0 && self.rounds > 0
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} rounds ({} failed), {} disks cut ({} names, {} writes of {} files, {} pages), {} \
             commands acknowledged, {} read back, {} tokens given ({} in gaps), {} violations, \
             {:.0} s",
            self.rounds,
            self.failed,
            self.disks,
            self.names,
            self.writes,
            self.files,
            self.holes,
            self.acknowledged,
            self.read,
            self.minted,
            self.in_gaps,
            self.violations,
            self.seconds
        )
    }
}

/// A cluster whose disk operations are recorded.
pub struct Rig {
    cluster: Cluster,
    disks: Vec<Disk>,
    library: PathBuf,
    /// Everything observed of this cluster, in all rounds.
    history: History,
    registered: Vec<String>,
    out: PathBuf,
    round: u64,
    files: TempDir,
}

impl Drop for Rig {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.keep(self.round);
        }
    }
}

impl Rig {
    /// Creates a cluster of three nodes. The files of a failing round are saved in `out`.
    pub async fn set_up(out: PathBuf) -> Self {
        let files = tempfile::tempdir().unwrap();
        let library = preload::compile("disk", files.path());
        let mut rig = Self {
            cluster: Cluster::of(NODES).await,
            disks: Vec::new(),
            library,
            history: History::default(),
            registered: Vec::new(),
            out,
            round: 0,
            files,
        };
        for position in 0..NODES {
            let node = &mut rig.cluster.nodes[position];
            assert_eq!(tokio::task::block_in_place(|| node.stop()), Some(0));
            let text = fs::read_to_string(node.configuration()).unwrap();
            fs::write(node.configuration(), text + CONFIGURATION).unwrap();
            let disk = Disk::synced(&node.directory());
            rig.disks.push(disk);
        }
        for position in 0..NODES {
            rig.start(position);
        }
        converge(&rig.cluster).await;
        rig
    }

    fn journal(&self, position: usize) -> PathBuf {
        self.files.path().join(format!("{position}.journal"))
    }

    fn start(&mut self, position: usize) {
        let journal = self.journal(position);
        let node = &mut self.cluster.nodes[position];
        let directory = node.directory();
        preload::follow_disk(node.place(), &self.library, &directory, &journal);
        node.spawn();
    }

    /// Runs a round.
    ///
    /// # Panics
    /// When the cluster does not come back.
    pub async fn round(&mut self, round: u64) -> (Counts, Vec<Violation>) {
        self.round = round;
        let began = Moment::now();
        let mut rng = Rng::with_seed(round);
        let first = SESSIONS * u32::try_from(round % 1_000_000).unwrap();
        let before = self.history.operations.len();
        let recorder = Arc::new(Recorder::beginning_at(first));
        let name = format!("round-{round}/");
        let load = Load::set_up_named(&self.cluster, recorder.clone(), INTERVALS, &name).await;
        let mut tasks = load.begin(round);
        tokio::time::sleep(Duration::from_millis(rng.u64(1_500..5_000))).await;

        let all = rng.u8(..100) < 70;
        let cut = if all {
            (0..NODES).collect()
        } else {
            vec![rng.usize(..NODES)]
        };
        let lost = self.cut(&cut, &mut rng);
        if !all {
            // Let the remaining majority run briefly before the restart.
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        for position in &cut {
            self.start(*position);
        }
        for position in 0..NODES {
            self.cluster.serving(position).await;
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
        recorder.end();
        while let Some(task) = tasks.join_next().await {
            task.unwrap();
        }
        converge(&self.cluster).await;
        self.read_back(&load).await;

        let mut violations = self.history.validate(&GUARANTEES);
        let mut counts = self.count(before, &lost, cut.len());
        for position in &cut {
            let (minted, in_gaps) = self.records(*position, &mut violations);
            counts.minted += minted;
            counts.in_gaps += in_gaps;
        }
        counts.violations = violations.len() as u64;
        counts.seconds = Moment::now().since(began).as_secs_f64();
        println!("round {round}, nodes {cut:?}: {counts}");
        for violation in &violations {
            println!("  VIOLATION {violation}");
        }
        if !violations.is_empty() {
            self.keep(round);
        }
        (counts, violations)
    }

    /// Cuts the power of these nodes at the same time, and replaces their directories by what their
    /// disks then contain.
    fn cut(&mut self, positions: &[usize], rng: &mut Rng) -> Lost {
        for position in positions {
            self.cluster.nodes[*position].signal(Signal::KILL);
        }
        let mut lost = Lost::default();
        for position in positions {
            self.cluster.nodes[*position].kill();
            let journal = fs::read(self.journal(*position)).unwrap();
            for call in journal::parse(&journal) {
                self.disks[*position].follow(call);
            }
            let directory = self.cluster.nodes[*position].directory();
            let target = directory.with_extension("cut");
            lost.add(&self.disks[*position].cut(&target, rng));
            // Kept until the next power loss, to investigate a failure.
            let before = directory.with_extension("before");
            let _ = fs::remove_dir_all(&before);
            fs::rename(&directory, &before).unwrap();
            fs::rename(&target, &directory).unwrap();
            self.disks[*position] = Disk::synced(&directory);
        }
        lost
    }

    async fn read_back(&mut self, load: &Load) {
        let seen = load.recorder.take();
        for operation in &seen.operations {
            if let OperationKind::Registered { agent, outcome } = &operation.deed
                && outcome.revision().is_some()
            {
                self.registered.push(agent.clone());
            }
        }
        self.history.append(seen);
        let reading = (0..NODES).map(|position| load.read_back(position, &self.registered));
        join_all(reading).await;
        self.history.append(load.recorder.take());
    }

    fn count(&self, before: usize, lost: &Lost, disks: usize) -> Counts {
        let acknowledged = self.history.operations[before..]
            .iter()
            .filter(|operation| {
                matches!(
                    &operation.deed,
                    OperationKind::Registered { outcome, .. }
                        | OperationKind::Ended { outcome, .. }
                        | OperationKind::Resumed { outcome, .. } if outcome.revision().is_some()
                )
            });
        Counts {
            rounds: 1,
            disks: disks as u64,
            names: lost.names as u64,
            files: lost.files as u64,
            writes: lost.writes as u64,
            holes: lost.holes as u64,
            acknowledged: acknowledged.count() as u64,
            read: (self.registered.len() * NODES) as u64,
            ..Counts::default()
        }
    }

    /// Checks that every token minted by a node is in its records, or that a gap names its signing
    /// key. Returns the number of tokens, and how many of them are in gaps.
    fn records(&self, position: usize, violations: &mut Vec<Violation>) -> (u64, u64) {
        use crate::history::ViolationKind::LostWrite;
        let node = &self.cluster.nodes[position];
        let mut complain = |by: String| {
            violations.push(Violation {
                complaint: LostWrite,
                by,
            });
        };
        let directory = node.directory();
        let data = directory.to_str().unwrap();
        let output = run(
            &directory,
            &["records", "verify", "--data-dir", data, "--output", "json"],
        );
        let Ok(report) = serde_json::from_slice::<Value>(&output.stdout) else {
            complain(format!(
                "{}: records verify: {}",
                node.name,
                String::from_utf8_lossy(&output.stderr)
            ));
            return (0, 0);
        };
        if report["intact"] != true {
            complain(format!(
                "{}: its records are not intact: {report}",
                node.name
            ));
        }
        let output = run(
            &directory,
            &["records", "find", "--data-dir", data, "--output", "json"],
        );
        let found = String::from_utf8_lossy(&output.stdout);
        let found: BTreeSet<String> = found
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok())
            .filter_map(|record| Some(record["token_id"].as_str()?.to_owned()))
            .collect();
        let named: BTreeSet<u64> = report["gaps"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|gap| gap["issuers"].as_array())
            .flatten()
            .filter_map(Value::as_u64)
            .collect();
        let (mut given, mut in_gaps) = (0, 0);
        let mut missing: HashMap<u64, u64> = HashMap::new();
        for operation in &self.history.operations {
            let OperationKind::Minted { token, .. } = &operation.deed else {
                continue;
            };
            if operation.place != Responder::Node(position as u64 + 1) {
                continue;
            }
            given += 1;
            if !found.contains(token) {
                in_gaps += 1;
                let issuer = token.parse::<TokenId>().unwrap().issuer().0;
                if !named.contains(&u64::from(issuer)) {
                    *missing.entry(issuer.into()).or_default() += 1;
                }
            }
        }
        for (issuer, tokens) in missing {
            complain(format!(
                "{}: {tokens} tokens of issuer {issuer} are neither in its records nor in a gap",
                node.name
            ));
        }
        (given, in_gaps)
    }

    /// Saves the logs and files, to investigate a failure.
    pub fn keep(&self, round: u64) {
        let out = self.out.join(format!("round-{round}"));
        let _ = fs::remove_dir_all(&out);
        fs::create_dir_all(&out).unwrap();
        for node in &self.cluster.nodes {
            let _ = fs::copy(node.log(), out.join(format!("{}.log", node.name)));
            for directory in [node.directory(), node.directory().with_extension("before")] {
                let _ = std::process::Command::new("cp")
                    .arg("-a")
                    .arg(&directory)
                    .arg(&out)
                    .status();
            }
        }
        for position in 0..NODES {
            let to = out.join(format!("{position}.journal"));
            let _ = fs::copy(self.journal(position), to);
        }
        println!("  the logs and files are in {}", out.display());
    }
}
