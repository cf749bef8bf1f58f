//! Sends a benchmark's requests on schedule, and reports the results.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use chancery_admin::{Failure, Notes};
use chancery_client::reasons;
use chancery_load::Schedule;
use futures::{StreamExt as _, future::join_all, stream};
use serde::Serialize;

use crate::{
    LoadError,
    fleet::Connecting,
    nodes::{self, Nodes, ResourceUse},
    sender::Sender,
    tally::{Delays, Tallies, Tally},
};

/// The number of handshakes at a time.
const AT_ONCE: usize = 64;

/// The rate and the duration of a load.
pub struct LoadSchedule {
    /// Requests per second, or `None` for a closed loop that sends a request after each response.
    pub rate: Option<f64>,
    pub warm_up: Duration,
    /// The duration of the measurement, after the warm-up.
    pub duration: Duration,
}

impl LoadSchedule {
    pub(crate) const fn whole(&self) -> Duration {
        self.warm_up.saturating_add(self.duration)
    }
}

/// The raw results of a load test, from which its report is computed.
pub struct Measurement {
    connections: usize,
    in_flight: usize,
    rate: Option<f64>,
    lasted: Duration,
    tally: Tally,
    nodes: Vec<ResourceUse>,
    own_cpu: Duration,
    connecting: Option<Connecting>,
}

/// Runs all senders until the load is over.
pub(crate) async fn run(
    senders: Vec<Vec<Sender>>,
    plan: &LoadSchedule,
    nodes: &Nodes,
    notes: Notes,
) -> Result<Measurement, Failure> {
    let connections = senders.len();
    let senders: Vec<Sender> = senders.into_iter().flatten().collect();
    let in_flight = senders.len();
    let tallies = Arc::new(Tallies::new()?);
    // This first call opens the connections to the nodes before the measurement starts.
    nodes.used().await;
    let schedule = Arc::new(Schedule::begin(plan.rate, plan.whole()));
    let workers = senders.into_iter().enumerate().map(|(worker, sender)| {
        let work = work(
            worker,
            sender,
            schedule.clone(),
            plan.warm_up,
            tallies.clone(),
        );
        tokio::spawn(work)
    });
    let workers: Vec<_> = workers.collect();

    tokio::time::sleep(plan.warm_up.saturating_sub(schedule.elapsed())).await;
    let (before, own_before) = (nodes.used().await, chancery_machine::cpu_time());
    report_progress(&schedule, plan, &tallies, notes).await?;
    join_all(workers).await;
    let lasted = schedule.elapsed().saturating_sub(plan.warm_up);
    let own_cpu = chancery_machine::cpu_time().saturating_sub(own_before);
    let mut tally = tallies.sum()?;
    tally.add_failed(reasons::NOT_ASKED, schedule.never_sent());
    Ok(Measurement {
        connections,
        in_flight,
        rate: plan.rate,
        lasted,
        tally,
        nodes: nodes::difference(&before, nodes.used().await),
        own_cpu,
        connecting: None,
    })
}

/// Sends one request from each sender, with limited concurrency. Returns the number of senders, or
/// fails if any request failed.
pub(crate) async fn send_each_once(senders: Vec<Sender>) -> Result<u64, LoadError> {
    let requests = stream::iter(senders).map(|mut sender| async move { sender.send().await });
    let answers: Vec<_> = requests.buffer_unordered(AT_ONCE).collect().await;
    let count = answers.len();
    let failed = answers.iter().filter_map(|answer| answer.as_ref().err());
    if let Some(reason) = failed.clone().next() {
        return Err(LoadError::Connect {
            failed: failed.count(),
            total: count,
            reason: reason.clone(),
        });
    }
    Ok(count as u64)
}

async fn work(
    worker: usize,
    mut sender: Sender,
    schedule: Arc<Schedule>,
    warm_up: Duration,
    tallies: Arc<Tallies>,
) {
    while let Some(due) = schedule.next().await {
        let outcome = sender.send().await;
        let delay = schedule.elapsed().saturating_sub(due);
        if due >= warm_up {
            tallies.count(worker, delay, outcome);
        }
        sender.reset().await;
    }
}

/// Reports the progress every second.
async fn report_progress(
    schedule: &Schedule,
    plan: &LoadSchedule,
    tallies: &Tallies,
    notes: Notes,
) -> Result<(), Failure> {
    let (mut answered, mut at) = (0, schedule.elapsed());
    while at < schedule.ends() {
        let next = schedule
            .ends()
            .saturating_sub(at)
            .min(Duration::from_secs(1));
        tokio::time::sleep(next).await;
        let (tally, now) = (tallies.sum()?, schedule.elapsed());
        let second = per_second(
            tally.answered.saturating_sub(answered),
            now.saturating_sub(at),
        );
        let failed: u64 = tally.failed.values().sum();
        notes.note(&format!(
            "{:3} s of {}  {second:.0} per second  {failed} failed",
            now.saturating_sub(plan.warm_up).as_secs(),
            plan.duration.as_secs(),
        ));
        (answered, at) = (tally.answered, now);
    }
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "an approximate figure")]
fn per_second(count: u64, elapsed: Duration) -> f64 {
    count as f64 / elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
}

/// The result of `chancery bench`. Scripts parse its JSON, so the field names must not change.
#[derive(Debug, Serialize)]
pub struct Report<'a> {
    work: &'a str,
    connections: usize,
    /// The most requests under way at a time, on all connections.
    in_flight: usize,
    /// The planned requests per second; null when each answer was followed by the next request.
    rate: Option<f64>,
    seconds: f64,
    /// The number of answers. A batch counts for all of its items.
    answered: u64,
    per_second: f64,
    /// The number of failed requests by reason; `NOT_ASKED` were due but never sent, because all
    /// senders were waiting.
    failed: &'a BTreeMap<String, u64>,
    /// Latency percentiles in microseconds, measured from each request's scheduled time.
    delay_us: Delays,
    /// Processor time of all nodes per answer, including their other work; null without any answer,
    /// or when a node did not report it.
    node_cpu_us: Option<f64>,
    /// The load generator's own CPU time per response, in microseconds.
    own_cpu_us: Option<f64>,
    nodes: &'a [ResourceUse],
    #[serde(flatten)]
    connecting: Option<&'a Connecting>,
}

impl Measurement {
    /// Adds the cost of connecting, which was measured before.
    pub(crate) fn after(self, connecting: Connecting) -> Self {
        Self {
            connecting: Some(connecting),
            ..self
        }
    }

    /// Summarizes the measurement under the name `work`.
    pub fn report<'a>(&'a self, work: &'a str) -> Report<'a> {
        let node_cpu: Option<f64> = self.nodes.iter().map(|node| node.cpu_seconds).sum();
        Report {
            work,
            connections: self.connections,
            in_flight: self.in_flight,
            rate: self.rate,
            seconds: rounded(self.lasted.as_secs_f64()),
            answered: self.tally.answered,
            per_second: rounded(per_second(self.tally.answered, self.lasted)),
            failed: &self.tally.failed,
            delay_us: self.tally.delays(),
            node_cpu_us: node_cpu.and_then(|seconds| self.each(seconds)),
            own_cpu_us: self.each(self.own_cpu.as_secs_f64()),
            nodes: &self.nodes,
            connecting: self.connecting.as_ref(),
        }
    }

    /// Fails if every request failed.
    pub fn check_answered(&self) -> Result<(), LoadError> {
        match self.tally.failed.keys().next() {
            Some(reason) if self.tally.answered == 0 => Err(LoadError::NoResponse {
                reason: reason.clone(),
            }),
            _ => Ok(()),
        }
    }

    /// Converts total CPU seconds to microseconds per response.
    #[expect(clippy::cast_precision_loss, reason = "an approximate figure")]
    fn each(&self, seconds: f64) -> Option<f64> {
        let answered = self.tally.answered;
        (answered > 0).then(|| rounded(seconds * 1e6 / answered as f64))
    }
}

/// Rounds to hundredths: more digits are noise.
fn rounded(number: f64) -> f64 {
    (number * 100.0).round() / 100.0
}
