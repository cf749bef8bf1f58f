//! What can be observed of a node from outside: its process and its metrics.

use std::{collections::BTreeMap, fs};

use chancery_tests::{http, node::Node};

/// The sampled metrics. A name without labels stands for the sum over all its label values.
pub const SAMPLED_METRICS: [&str; 18] = [
    "chancery_heap_bytes",
    "chancery_agents",
    "chancery_issuers{state=\"open\"}",
    "chancery_issuers{state=\"retired\"}",
    "chancery_revoked_tokens",
    "chancery_log_entries",
    "chancery_database_bytes{database=\"log\"}",
    "chancery_database_bytes{database=\"state\"}",
    "chancery_memory_bytes{part=\"log_memtables\"}",
    "chancery_memory_bytes{part=\"state_memtables\"}",
    "chancery_memory_bytes{part=\"block_cache\"}",
    "chancery_memory_bytes{part=\"recent_changes\"}",
    "chancery_connections",
    "chancery_handshakes",
    "chancery_subscribers",
    "chancery_records_waiting",
    "chancery_mints_total",
    "chancery_applied_revision",
];

/// One sample of a node's process.
#[derive(Clone, Debug, Default)]
pub struct Process {
    pub rss_kib: u64,
    pub anon_kib: u64,
    pub threads: u64,
    /// Open files; 0 without the permission to count them, which root has.
    pub files: usize,
    /// The CPU time that it has used, in milliseconds.
    pub cpu_ms: u64,
    /// The heap size from the node's metrics, or `None` if the node did not answer.
    pub heap_bytes: Option<f64>,
    /// The size of RocksDB's memtables and block cache, which have fixed limits but take hours to
    /// fill.
    pub rocksdb_bytes: Option<f64>,
}

/// What is needed to sample a node.
#[derive(Clone)]
pub struct ObservedNode {
    pub name: String,
    pid: u32,
    admin: String,
}

/// The values of all metrics, by name and labels.
pub type Metrics = BTreeMap<String, f64>;

impl ObservedNode {
    pub fn of(node: &Node) -> Self {
        Self {
            name: node.name.clone(),
            pid: node.pid().unwrap(),
            admin: node.admin(),
        }
    }

    /// Samples memory, threads, open files and CPU time from `/proc`; `None` if the node has
    /// exited.
    pub fn process(&self) -> Option<Process> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid)).ok()?;
        let field = |name: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(name))?;
            line.split_whitespace().next()?.parse().ok()
        };
        let files = fs::read_dir(format!("/proc/{}/fd", self.pid));
        Some(Process {
            rss_kib: field("VmRSS:")?,
            anon_kib: field("RssAnon:")?,
            threads: field("Threads:")?,
            files: files.map_or(0, Iterator::count),
            cpu_ms: self.cpu_ms()?,
            ..Process::default()
        })
    }

    /// The process's user plus system CPU time in milliseconds, from ticks of 10 ms.
    fn cpu_ms(&self) -> Option<u64> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.pid)).ok()?;
        let (_, after_name) = stat.rsplit_once(") ")?;
        let ticks = after_name.split(' ').skip(11).take(2);
        Some(ticks.filter_map(|it| it.parse::<u64>().ok()).sum::<u64>() * 10)
    }

    pub fn metrics(&self) -> Metrics {
        let Some((200, text)) = http::get(&self.admin, "/metrics") else {
            return Metrics::new();
        };
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        let samples = lines.filter_map(|line| {
            let (name, value) = line.rsplit_once(' ')?;
            Some((name.to_owned(), value.parse().ok()?))
        });
        samples.collect()
    }
}

/// The value of a metric; the sum over all labels when `name` has none.
pub fn metric(metrics: &Metrics, name: &str) -> f64 {
    let of = |sample: &str| sample == name || sample.split('{').next() == Some(name);
    let found = metrics.iter().filter(|(sample, _)| of(sample));
    found.map(|(_, value)| value).sum()
}
