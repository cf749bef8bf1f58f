//! Throughput, CPU time, latency and memory of servers under a load.

use std::time::{Duration, Instant};

use serde::Serialize;

use crate::{
    ratio::median,
    resident::{cpu_time, resident_bytes},
};

/// One system's measurements in one round.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Sample {
    /// Operations per second.
    pub per_second: f64,
    /// The CPU time per operation, summed over all server processes, in microseconds.
    pub cpu_us: f64,
    /// The median latency of a call.
    pub p50_ms: f64,
    /// The 99th percentile of call latency.
    pub p99_ms: f64,
    /// The resident memory of the largest server, at the end.
    pub memory_mb: f64,
}

impl Sample {
    /// Rescales the sample for calls that each carry `operations` operations.
    #[must_use]
    pub fn batched(mut self, operations: u32) -> Self {
        self.per_second *= f64::from(operations);
        self.cpu_us /= f64::from(operations);
        self
    }
}

/// Measures the CPU time and memory of server processes during one round.
pub struct Meter {
    servers: Vec<String>,
    cpu: Duration,
    began: Instant,
}

impl Meter {
    /// Starts a round.
    #[must_use]
    pub fn start(servers: &[u32]) -> Self {
        let servers: Vec<_> = servers.iter().map(u32::to_string).collect();
        Self {
            cpu: servers.iter().map(|pid| cpu_time(pid)).sum(),
            servers,
            began: Instant::now(),
        }
    }

    /// Ends the round, and computes its sample from the latencies of all calls.
    ///
    /// # Panics
    /// If `latencies` is empty.
    #[must_use]
    pub fn finish(self, mut latencies: Vec<Duration>) -> Sample {
        let cpu: Duration = self.servers.iter().map(|pid| cpu_time(pid)).sum();
        let (calls, seconds) = (latencies.len(), self.began.elapsed().as_secs_f64());
        let memory = self.servers.iter().map(|pid| resident_bytes(pid));
        latencies.sort_unstable();
        let percentile = |rank: usize| latencies[calls * rank / 100].as_secs_f64() * 1e3;
        Sample {
            per_second: calls as f64 / seconds,
            cpu_us: (cpu - self.cpu).as_secs_f64() * 1e6 / calls as f64,
            p50_ms: percentile(50),
            p99_ms: percentile(99),
            memory_mb: memory.fold(0.0, f64::max) / 1e6,
        }
    }
}

/// The benchmark results of all compared systems, with one series per system and load.
#[derive(Debug, Default, Serialize)]
pub struct Comparison(Vec<Series>);

/// The rounds of one system under one load.
#[derive(Debug, Serialize)]
pub struct Series {
    /// The name of the workload, such as `Durable writes`.
    pub load: String,
    /// The name of the measured system, such as `etcd`.
    pub system: String,
    rounds: Vec<Sample>,
}

impl Series {
    /// The median of a figure over the rounds.
    pub fn median(&self, figure: impl Fn(&Sample) -> f64) -> f64 {
        median(self.rounds.iter().map(figure))
    }
}

impl Comparison {
    /// Adds a round, and prints it.
    pub fn add(&mut self, load: &str, system: &str, sample: Sample) {
        println!("  {load}, {system}: {sample:.1?}");
        match (self.0.iter_mut()).find(|it| it.load == load && it.system == system) {
            Some(series) => series.rounds.push(sample),
            None => self.0.push(Series {
                load: load.to_owned(),
                system: system.to_owned(),
                rounds: vec![sample],
            }),
        }
    }

    /// All series, in the order in which they were first measured.
    #[must_use]
    pub fn series(&self) -> &[Series] {
        &self.0
    }

    /// The samples of two systems, round by round. Empty if one was not measured.
    #[must_use]
    pub fn pairs(&self, load: &str, systems: [&str; 2]) -> Vec<(Sample, Sample)> {
        let [first, second] = systems.map(|system| {
            let series = (self.0.iter()).filter(move |it| it.load == load && it.system == system);
            series.flat_map(|it| it.rounds.iter().copied())
        });
        first.zip(second).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(milliseconds: impl IntoIterator<Item = u64>) -> Sample {
        let latencies = milliseconds.into_iter().map(Duration::from_millis);
        Meter::start(&[]).finish(latencies.collect())
    }

    #[test]
    fn percentiles_do_not_depend_on_the_order_of_calls() {
        let sample = sample((0..1_000).rev());
        assert_eq!([sample.p50_ms, sample.p99_ms], [500.0, 990.0]);
    }

    #[test]
    fn rounds_are_paired_within_one_load() {
        let mut comparison = Comparison::default();
        for round in [10, 20] {
            comparison.add("write", "a", sample([round + 5]));
            comparison.add("mint", "a", sample([round]));
            comparison.add("mint", "b", sample([round + 1]));
        }
        let pairs = comparison.pairs("mint", ["b", "a"]);
        let pairs: Vec<_> = pairs.iter().map(|(b, a)| (b.p50_ms, a.p50_ms)).collect();
        assert_eq!(pairs, [(11.0, 10.0), (21.0, 20.0)]);
        assert!(comparison.pairs("write", ["b", "a"]).is_empty());
    }
}
