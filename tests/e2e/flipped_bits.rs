//! One bit is flipped in each kind of a node's files: the process then refuses to start or serves
//! exactly its previous state, never another one.

use std::{
    collections::BTreeMap,
    fs,
    io::Write,
    path::{Path, PathBuf},
    time::Duration,
};

use chancery_client::v1;
use chancery_tests::{
    agent::{Agent, OWNER, mint, register},
    chancery::run,
    cluster::Cluster,
    directory::copy,
    history::Moment,
    trace::files,
};
use fastrand::Rng;
use serde_json::Value;

/// How long a process may take to refuse or to serve, on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
const AGENTS: usize = 700;
/// Small segments and frequent snapshots, so that there is a file of each kind.
const CONFIGURATION: &str = "snapshot_every = 200\n\n[records]\nsegment_bytes = 1048576\n\
                             keep_bytes = 16777216\n";

/// What a node did after its restart.
#[derive(Debug)]
enum Reaction {
    /// The node exited, with this exit code and last log line.
    Refused(i32, String),
    /// The node serves the same state as before the bit flip.
    Unharmed,
    /// The node keeps running, but does not serve.
    Silent,
}

/// Classifies a node's file by its name. Returns `None` for files that the node does not read or
/// that operators write.
fn kind(below: &Path) -> Option<String> {
    let name = below.file_name()?.to_str()?;
    let below = below.strip_prefix("data").unwrap_or(below);
    let top = below.iter().next()?.to_str()?;
    let database = ["log", "state", "checkpoints"].contains(&top);
    let what = match name {
        "LOCK" | "node.toml" | "request.json" => return None,
        "LOG" => return None,
        _ if name.starts_with("LOG.old") => return None,
        _ if name.starts_with("MANIFEST") => "MANIFEST",
        _ if name.starts_with("OPTIONS") => "OPTIONS",
        _ if database && name.ends_with(".log") => "WAL",
        _ if name.ends_with(".sst") => "SST",
        _ if name.ends_with(".seg") => "segment",
        other => other,
    };
    Some(if database || top == "records" {
        format!("{top}: {what}")
    } else {
        what.to_owned()
    })
}

/// A stopped node with data.
struct Rig {
    cluster: Cluster,
    /// The registered agents.
    agents: Vec<v1::Agent>,
    revision: u64,
    /// A copy of the node's directory before any bit was flipped.
    pristine: PathBuf,
}

impl Rig {
    async fn set_up() -> Self {
        let mut cluster = Cluster::of(1).await;
        assert_eq!(cluster.nodes[0].stop(), Some(0));
        let configuration = cluster.nodes[0].configuration();
        let mut configuration = fs::File::options()
            .append(true)
            .open(configuration)
            .unwrap();
        write!(configuration, "{CONFIGURATION}").unwrap();
        cluster.start(0).await;
        let minting = Agent::register(&cluster, "minting").await;
        let operator = cluster.operator();
        let mut agents = Vec::new();
        for number in 0..AGENTS {
            let agent = Agent::unregistered(&format!("kept/{number}"), OWNER);
            let registered = register(&operator, agent.spec()).await.unwrap();
            agents.push(registered.agent.unwrap());
            if number % 10 == 0 {
                mint(&minting.at(&cluster, &[0])).await.unwrap();
            }
        }
        let revision = cluster.status(0).await.unwrap().revision;
        // Killed, so that it has a log to replay.
        cluster.nodes[0].kill();
        let pristine = cluster.path().join("pristine");
        copy(&cluster.nodes[0].directory(), &pristine);
        Self {
            cluster,
            agents,
            revision,
            pristine,
        }
    }

    /// The files by their kind.
    fn kinds(&self) -> BTreeMap<String, Vec<PathBuf>> {
        let mut kinds: BTreeMap<String, Vec<PathBuf>> = BTreeMap::new();
        for file in files(&self.pristine) {
            let below = file.strip_prefix(&self.pristine).unwrap().to_owned();
            if let Some(kind) = kind(&below) {
                kinds.entry(kind).or_default().push(below);
            }
        }
        kinds
    }

    /// Restores the node's files, flips one bit, starts the node, and returns how it reacted.
    async fn flip(&mut self, below: &Path, bit: usize) -> Reaction {
        let directory = self.cluster.nodes[0].directory();
        fs::remove_dir_all(&directory).unwrap();
        copy(&self.pristine, &directory);
        let mut content = fs::read(directory.join(below)).unwrap();
        content[bit / 8] ^= 1 << (bit % 8);
        fs::write(directory.join(below), content).unwrap();

        let log = self.cluster.nodes[0].log();
        let log_length = fs::read(&log).unwrap().len();
        self.cluster.spawn(0);
        let began = Moment::now();
        let reaction = loop {
            if let Some(code) = self.cluster.nodes[0].ended() {
                let log = fs::read(&log).unwrap();
                let new_lines = String::from_utf8_lossy(&log[log_length..]).into_owned();
                break Reaction::Refused(
                    code,
                    new_lines.lines().last().unwrap_or_default().to_owned(),
                );
            }
            if let Ok(status) = self.cluster.status(0).await
                && status.fresh
                && status.issuer.is_some()
            {
                assert!(status.revision > self.revision, "{}", below.display());
                self.read_back(below).await;
                break Reaction::Unharmed;
            }
            if Moment::now().since(began) > WAIT_TIMEOUT {
                break Reaction::Silent;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        };
        self.cluster.nodes[0].kill();
        reaction
    }

    /// Asserts that every agent is registered as before.
    async fn read_back(&self, below: &Path) {
        let operator = self.cluster.operator();
        for agent in &self.agents {
            let request = v1::GetRequest {
                id: agent.spec.as_ref().unwrap().id.clone(),
                min_revision: String::new(),
            };
            let found = operator.get_agent(request).await;
            let found = found.unwrap_or_else(|error| panic!("{}: {error}", below.display()));
            assert_eq!(found.agent.as_ref(), Some(agent), "{}", below.display());
        }
    }

    /// Whether `chancery records verify` finds the records intact.
    fn records_are_intact(&self) -> bool {
        let directory = self.cluster.nodes[0].directory();
        let data = directory.to_str().unwrap();
        let verify = ["records", "verify", "--data-dir", data, "--output", "json"];
        let output = run(&directory, &verify);
        let report = serde_json::from_slice::<Value>(&output.stdout);
        output.status.success() && report.is_ok_and(|report| report["intact"] == true)
    }
}

/// Where the records of a manifest begin. A header has four bytes of checksum, two of length and
/// one of type.
fn records(manifest: &Path) -> Vec<usize> {
    let bytes = fs::read(manifest).unwrap();
    let length = |at: usize| usize::from(u16::from_le_bytes([bytes[at + 4], bytes[at + 5]]));
    let next = |at: &usize| Some(at + 7 + length(*at)).filter(|next| *next < bytes.len());
    std::iter::successors(Some(0), next).collect()
}

/// The number of bits to flip in each kind of file: `CHANCERY_FLIPS`, or one.
fn flips() -> usize {
    std::env::var("CHANCERY_FLIPS").map_or(1, |flips| flips.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_node_never_serves_data_with_a_flipped_bit() {
    let mut rig = Rig::set_up().await;
    let mut rng = Rng::with_seed(4);
    let kinds = rig.kinds();
    for needed in [
        "log: WAL",
        "state: SST",
        "records: segment",
        "MARKER",
        "state: INSTALLED",
    ] {
        assert!(
            kinds.contains_key(needed),
            "there is no {needed} among {:?}",
            kinds.keys()
        );
    }
    let mut silent = Vec::new();
    for (kind, files) in kinds {
        for _ in 0..flips() {
            let below = &files[rng.usize(..files.len())];
            let length = fs::metadata(rig.pristine.join(below)).unwrap().len();
            if length == 0 {
                println!("{kind:24} {} is empty", below.display());
                continue;
            }
            let bit = usize::try_from(rng.u64(..length * 8)).unwrap();
            let reaction = rig.flip(below, bit).await;
            println!("{kind:24} {} bit {bit}: {reaction:?}", below.display());
            match reaction {
                Reaction::Refused(code, last_line) => {
                    assert_ne!(code, 0, "{kind}");
                    assert!(
                        last_line.contains("chancery: "),
                        "{kind}: it gives no reason: {last_line}"
                    );
                }
                Reaction::Unharmed if kind == "records: segment" => {
                    assert!(
                        !rig.records_are_intact(),
                        "{kind}: the change was not noticed"
                    );
                }
                Reaction::Unharmed => {}
                Reaction::Silent => silent.push(format!("{kind}: {}, bit {bit}", below.display())),
            }
        }
    }
    assert!(silent.is_empty(), "neither refused nor served: {silent:?}");
}

/// RocksDB mistakes a record with a corrupt length for a torn write, and drops it and all later
/// records. A corrupt type makes it loop forever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_flipped_header_in_a_manifest_is_refused_or_changes_no_answer() {
    let mut rig = Rig::set_up().await;
    let kinds = rig.kinds();
    for kind in ["log: MANIFEST", "state: MANIFEST"] {
        let below = &kinds[kind][0];
        let records = records(&rig.pristine.join(below));
        let lengths = (records.iter().rev().take(5)).map(|record| (record + 5) * 8 + 6);
        let last_type = (records.last().unwrap() + 6) * 8 + 2;
        for bit in lengths.chain([last_type]) {
            let reaction = rig.flip(below, bit).await;
            println!("{kind:24} bit {bit}: {reaction:?}");
            assert!(
                matches!(reaction, Reaction::Unharmed | Reaction::Refused(3, _)),
                "{kind}, bit {bit}: {reaction:?}"
            );
        }
    }
}
