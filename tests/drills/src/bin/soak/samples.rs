//! Samples every node at regular intervals, on a thread of its own, and writes the samples to a
//! file.

use std::{
    fs::File,
    io::{BufWriter, Write},
    path::Path,
    sync::{Arc, Mutex, mpsc},
    thread::JoinHandle,
    time::{Duration, Instant},
};

use crate::{
    nodes::{Metrics, ObservedNode, Process, SAMPLED_METRICS, metric},
    rig::Rig,
};

/// One sample of all nodes.
#[derive(Clone)]
pub struct Sample {
    pub at: Instant,
    /// The time since the sampler began.
    pub after: Duration,
    pub nodes: Vec<(String, Process)>,
}

/// Takes samples until it is ended.
pub struct Sampler {
    nodes: Vec<ObservedNode>,
    samples: Arc<Mutex<Vec<Sample>>>,
    stop: mpsc::Sender<()>,
    thread: JoinHandle<()>,
}

impl Sampler {
    pub fn begin(rig: &Rig, every: Duration, csv: &Path) -> Self {
        let nodes: Vec<ObservedNode> = rig.cluster.nodes.iter().map(ObservedNode::of).collect();
        let samples = Arc::<Mutex<Vec<Sample>>>::default();
        let (stop, stopped) = mpsc::channel();
        let mut csv = BufWriter::new(File::create(csv).unwrap());
        let columns = SAMPLED_METRICS.map(|name| name.replace('"', ""));
        writeln!(
            csv,
            "seconds,node,rss_kib,anon_kib,files,threads,cpu_ms,{}",
            columns.join(",")
        )
        .unwrap();
        let thread = {
            let (nodes, samples) = (nodes.clone(), samples.clone());
            std::thread::spawn(move || {
                let began = Instant::now();
                while stopped.recv_timeout(every) == Err(mpsc::RecvTimeoutError::Timeout) {
                    let sample = sample(&nodes, began, &mut csv);
                    samples.lock().unwrap().push(sample);
                }
            })
        };
        Self {
            nodes,
            samples,
            stop,
            thread,
        }
    }

    /// The current metrics of each node.
    pub fn metrics(&self) -> Vec<Metrics> {
        self.nodes.iter().map(ObservedNode::metrics).collect()
    }

    /// Each node's peak RSS between `from` and `to`, in KiB.
    pub fn most_between(&self, from: Instant, to: Instant) -> Vec<u64> {
        let samples = self.samples.lock().unwrap();
        let within = || samples.iter().filter(|it| (from..to).contains(&it.at));
        let most = |position: usize| {
            let seen = within().filter_map(|sample| sample.nodes.get(position));
            seen.map(|(_, process)| process.rss_kib).max().unwrap_or(0)
        };
        (0..self.nodes.len()).map(most).collect()
    }

    /// The average number of CPU cores that all nodes together used between `from` and `to`.
    pub fn cpu_between(&self, from: Instant, to: Instant) -> f64 {
        let samples = self.samples.lock().unwrap();
        let mut within = samples.iter().filter(|it| (from..to).contains(&it.at));
        let used = |sample: &Sample| -> u64 {
            let nodes = sample.nodes.iter();
            nodes.map(|(_, process)| process.cpu_ms).sum()
        };
        let (Some(first), Some(last)) = (within.next(), within.next_back()) else {
            return f64::NAN;
        };
        let used = Duration::from_millis(used(last).saturating_sub(used(first)));
        used.as_secs_f64() / (last.at - first.at).as_secs_f64()
    }

    pub fn end(self) -> Vec<Sample> {
        let _ = self.stop.send(());
        self.thread.join().unwrap();
        std::mem::take(&mut *self.samples.lock().unwrap())
    }
}

fn sample(nodes: &[ObservedNode], began: Instant, csv: &mut impl Write) -> Sample {
    let after = began.elapsed();
    let mut seen = Vec::new();
    for node in nodes {
        let Some(mut process) = node.process() else {
            println!("the process of {} has ended", node.name);
            continue;
        };
        let metrics = node.metrics();
        let part = |part| metrics.get(&format!("chancery_memory_bytes{{part=\"{part}\"}}"));
        process.heap_bytes = metrics.get("chancery_heap_bytes").copied();
        process.rocksdb_bytes = ["log_memtables", "state_memtables", "block_cache"]
            .map(part)
            .into_iter()
            .sum();
        let values: Vec<String> = SAMPLED_METRICS
            .iter()
            .map(|name| metric(&metrics, name).to_string())
            .collect();
        writeln!(
            csv,
            "{},{},{},{},{},{},{},{}",
            after.as_secs(),
            node.name,
            process.rss_kib,
            process.anon_kib,
            process.files,
            process.threads,
            process.cpu_ms,
            values.join(",")
        )
        .unwrap();
        seen.push((node.name.clone(), process));
    }
    csv.flush().unwrap();
    Sample {
        at: Instant::now(),
        after,
        nodes: seen,
    }
}
