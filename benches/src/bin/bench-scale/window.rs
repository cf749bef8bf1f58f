//! What the nodes and their clients did during a few seconds.

use std::{
    collections::BTreeMap,
    fs,
    time::{Duration, Instant},
};

use chancery_benches::resident::resident_bytes;
use chancery_tests::cluster::Cluster;
use serde::Serialize;

use crate::load::Load;

/// One measurement. CPU time is in cores.
#[derive(Serialize)]
pub struct Window {
    pub seconds: f64,
    pub mints: u64,
    pub records: u64,
    pub writes: u64,
    pub failed: u64,
    pub last_error: Option<String>,
    pub retries: u64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    #[serde(skip)]
    pub latencies: Vec<Duration>,
    pub generator_cores: f64,
    pub nodes: Vec<NodeUsage>,
}

#[derive(Serialize)]
pub struct NodeUsage {
    pub cores: f64,
    /// The same by the name of the thread.
    pub threads: BTreeMap<String, f64>,
    pub memory_mb: f64,
    /// The open sockets and files, which show how evenly the clients have spread.
    pub descriptors: f64,
}

impl Window {
    pub fn rate(&self) -> f64 {
        self.mints as f64 / self.seconds
    }

    /// The calls per second that got both a token and a stored record. Saturated nodes may mint
    /// faster than the voters store records, but they could not keep that up.
    pub fn completed_rate(&self) -> f64 {
        self.mints.min(self.records) as f64 / self.seconds
    }

    /// The CPU time of all nodes.
    pub fn cores(&self) -> f64 {
        self.nodes.iter().map(|node| node.cores).sum()
    }

    pub fn most(&self, figure: impl Fn(&NodeUsage) -> f64) -> f64 {
        self.nodes.iter().map(figure).fold(f64::MIN, f64::max)
    }

    pub fn least(&self, figure: impl Fn(&NodeUsage) -> f64) -> f64 {
        -self.most(|node| -figure(node))
    }

    /// One line for a person who watches the run.
    pub fn summary(&self) -> String {
        let each = |figure: fn(&NodeUsage) -> f64| Vec::from_iter(self.nodes.iter().map(figure));
        format!(
            "{:.0} mints/s, {:.0} records/s, {} writes, {} failed, {} retries, p99 {:.0} ms, \
             generator {:.0} %, nodes {:.1?} %, {:.0?} MB, {:.0?} descriptors {}",
            self.rate(),
            self.records as f64 / self.seconds,
            self.writes,
            self.failed,
            self.retries,
            self.p99_ms,
            100.0 * self.generator_cores,
            each(|node| 100.0 * node.cores),
            each(|node| node.memory_mb),
            each(|node| node.descriptors),
            self.last_error.as_deref().unwrap_or_default(),
        )
    }
}

/// The name and the nanoseconds on a CPU of each thread of a process. The process's own counters
/// have steps of 10 ms, which is too coarse for a small quota.
struct ThreadTimes(BTreeMap<std::ffi::OsString, (String, f64)>);

impl ThreadTimes {
    fn of(process: &str) -> Self {
        let threads = fs::read_dir(format!("/proc/{process}/task")).unwrap();
        let times = threads.flatten().filter_map(|thread| {
            let read = |file| fs::read_to_string(thread.path().join(file)).ok();
            let nanos = read("schedstat")?.split(' ').next()?.parse().ok()?;
            Some((thread.file_name(), (read("comm")?.trim().to_owned(), nanos)))
        });
        Self(times.collect())
    }

    fn usage_since(&self, process: &str, seconds: f64) -> NodeUsage {
        let mut threads = BTreeMap::new();
        for (id, (name, nanos)) in Self::of(process).0 {
            let before = self.0.get(&id).map_or(0.0, |(_, nanos)| *nanos);
            *threads.entry(name).or_default() += (nanos - before) / 1e9 / seconds;
        }
        NodeUsage {
            cores: threads.values().sum(),
            threads,
            memory_mb: resident_bytes(process) / 1e6,
            descriptors: fs::read_dir(format!("/proc/{process}/fd")).unwrap().count() as f64,
        }
    }
}

/// Measures the next `span`.
pub async fn measure(cluster: &Cluster, load: &Load, span: Duration) -> Window {
    let pids = cluster.nodes.iter().map(|it| it.pid().unwrap().to_string());
    let before = Vec::from_iter(pids.map(|pid| (ThreadTimes::of(&pid), pid)));
    let (generator, retries, began) = (ThreadTimes::of("self"), load.retries(), Instant::now());
    load.take();
    tokio::time::sleep(span).await;
    let (mut tally, seconds) = (load.take(), began.elapsed().as_secs_f64());
    let usage = |(times, pid): &(ThreadTimes, String)| times.usage_since(pid, seconds);
    let nodes = before.iter().map(usage).collect();
    tally.latencies.sort_unstable();
    let percentile = |rank: usize| {
        let latency = tally.latencies.get(tally.latencies.len() * rank / 100);
        latency.map_or(0.0, |it| it.as_secs_f64() * 1e3)
    };
    Window {
        seconds,
        mints: tally.latencies.len() as u64,
        records: tally.records,
        writes: tally.writes,
        failed: tally.failed,
        retries: load.retries() - retries,
        p50_ms: percentile(50),
        p99_ms: percentile(99),
        latencies: tally.latencies,
        last_error: tally.last_error,
        generator_cores: generator.usage_since("self", seconds).cores,
        nodes,
    }
}
