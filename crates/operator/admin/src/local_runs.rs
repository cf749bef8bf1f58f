//! What this machine remembers about its recent runs, and the cluster never learns.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    path::PathBuf,
};

use chancery_files::durable;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::directories;

/// Older runs are forgotten.
const MAX_RUNS: usize = 500;

/// One run. The program can influence its texts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalRun {
    /// The ID that `chancery agent update-run` takes.
    pub id: String,
    /// The result of [`cluster_key`].
    pub cluster: String,
    /// The agent's SPIFFE ID.
    pub agent: String,
    pub instance: u64,
    /// The program's file name.
    pub program: String,
    /// The whole command line, if the user chose to store it.
    pub command: Option<Vec<String>>,
    pub directory: String,
    pub is_isolated: bool,
    /// Whether the program uses a subscription, so that no gateway sees its model calls.
    pub is_subscription: bool,
    pub started_ms: u64,
    /// `None` while the program runs, and after the run was killed.
    pub ended_ms: Option<u64>,
    /// Why it ended, such as `exit status: 0`.
    pub outcome: String,
    /// Each blocked host, and the option that allows it.
    pub blocked: BTreeMap<String, String>,
    /// Explanations by host, for those blocked hosts that the user would expect to be allowed.
    /// Other blocked hosts have no entry.
    pub block_reasons: BTreeMap<String, String>,
    pub interventions: Vec<Intervention>,
    /// When the last intervention was added, in milliseconds since the Unix epoch.
    pub intervened_ms: u64,
    /// Whether some refused calls are missing from `interventions`, because there were too many.
    pub omits_calls: bool,
}

/// An event in a run to report to the user: one of the program's calls was refused, or the sandbox
/// undid or warned about a change that the program made.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Intervention {
    pub what: String,
    /// Advice for the user on how to fix the problem. The program that was run can influence this
    /// text, so never execute it as a command.
    pub fix: String,
    /// The reason code of a refused call. Empty for an intervention by the sandbox.
    pub reason: String,
    /// The refused call's first operation, or its MCP tool. `None` if that is unknown, and empty if
    /// the call has neither.
    pub operation: Option<String>,
    /// The narrowest grant that allows the call.
    pub grant: Option<String>,
}

/// Identifies a cluster by the PEM text of its root certificate.
pub fn cluster_key(root: &str) -> String {
    hex::encode(Sha256::digest(root.trim()))
}

pub fn directory() -> Option<PathBuf> {
    Some(directories::state()?.join("history"))
}

/// The files, newest first.
fn files() -> Vec<PathBuf> {
    let entries = directory().and_then(|it| it.read_dir().ok());
    let mut files = Vec::from_iter(entries.into_iter().flatten().flatten().map(|it| it.path()));
    files.sort_unstable_by(|a, b| b.cmp(a));
    files
}

/// The runs in all clusters, newest first.
pub fn all() -> impl Iterator<Item = LocalRun> {
    let read = |file| serde_json::from_slice(&fs::read(file).ok()?).ok();
    let files = files().into_iter();
    let complete = files.filter(|it| it.extension().is_some_and(|it| it == "json"));
    complete.filter_map(read)
}

/// The runs in one cluster, newest first.
pub fn list(cluster: &str) -> Vec<LocalRun> {
    all().filter(|it| it.cluster == cluster).collect()
}

pub fn forget_oldest() {
    for file in files().into_iter().skip(MAX_RUNS) {
        let _ = fs::remove_file(file);
    }
}

impl LocalRun {
    /// Replaces the run's file. It is not flushed, because that would delay the program's start.
    pub fn save(&self) -> io::Result<()> {
        let directory = directory().ok_or(io::ErrorKind::NotFound)?;
        if !directory.exists() {
            durable::create_private_directory(&directory)?;
        }
        let file = directory.join(format!("{:015}-{}.json", self.started_ms, self.id));
        let staged = file.with_extension("new");
        fs::write(&staged, serde_json::to_vec(self)?)?;
        fs::rename(staged, file)
    }

    pub fn is_running(&self) -> bool {
        let lock = directories::runs().map(|it| it.join(&self.id).join(directories::RUN_LOCK));
        let lock = lock.and_then(|it| File::open(it).ok());
        self.ended_ms.is_none() && lock.is_some_and(|it| it.try_lock_shared().is_err())
    }
}
