//! One round: a cluster of its own, load, faults, recovery, and the check of what was observed.

use std::{
    fmt::Write,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures::future::join_all;

use super::{
    Tally,
    fault::{Step, plan},
    load::{Intervals, Load},
    recorder::Recorder,
    rig::Rig,
};
use crate::{
    cluster::Cluster,
    history::{
        Guarantees, History, Moment, OperationKind, Outcome, Responder, Violation, ViolationKind,
    },
    network::Network,
    until::until,
};

/// The timing guarantees of a cluster with default settings.
pub const GUARANTEES: Guarantees = Guarantees {
    f: Duration::from_secs(2),
    v: Duration::from_secs(5),
    kappa: 1.1 / 0.9,
    stop: Duration::from_secs(10),
    slack: Duration::from_millis(500),
};
/// How often the harness measures the delay of its own timers.
const SAMPLE_EVERY: Duration = Duration::from_millis(10);

/// The parameters of a round.
#[derive(Debug, Clone)]
pub struct Setup {
    /// The number of faults.
    pub steps: usize,
    /// The number of voters. There is one learner as well.
    pub voters: usize,
    /// How much load there is.
    pub intervals: Intervals,
    /// The directory in which a failing round saves what was observed.
    pub out: PathBuf,
}

/// The result of a round.
#[derive(Debug)]
pub struct Outcomes {
    /// The round's counts of operations, faults and violations.
    pub tally: Tally,
    /// The broken rules.
    pub violations: Vec<Violation>,
}

/// Runs a round.
///
/// # Panics
/// When the cluster does not recover after everything is healed.
pub async fn run(round: u64, setup: &Setup, network: Network) -> Outcomes {
    let began = Moment::now();
    let steps = plan(round, setup.steps);
    let recorder = Arc::new(Recorder::default());
    let mut rig = Rig::set_up(setup.voters, network, &steps, recorder.clone()).await;
    let load = Load::set_up(&rig.cluster, recorder.clone(), setup.intervals).await;
    let lateness = tokio::spawn(lateness(recorder.clone()));
    let mut tasks = load.begin(round);

    let mut faults = String::new();
    for Step { fault, hold, rest } in &steps {
        let what = rig.inflict(*fault, *hold, round).await;
        let _ = write!(faults, "; {what}");
        tokio::time::sleep(*rest).await;
    }
    rig.heal().await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    recorder.end();
    while let Some(task) = tasks.join_next().await {
        task.unwrap();
    }
    let late = lateness.await.unwrap();
    converge(&rig.cluster).await;
    let history = read_back(&rig.cluster, &load, recorder.take()).await;

    let guarantees = Guarantees {
        slack: GUARANTEES.slack + late,
        ..GUARANTEES
    };
    let mut violations = history.validate(&guarantees);
    violations.extend(never_enforced(&rig.cluster, &load).await);
    let mut tally = count(&history);
    tally.rounds = 1;
    tally.faults = steps.len() as u64;
    tally.seconds = Moment::now().since(began).as_secs_f64();
    tally.violations = violations.len() as u64;
    println!(
        "round {round}{faults}: {tally}; harness late by {:.0} ms at most",
        late.as_secs_f64() * 1_000.0
    );
    for violation in &violations {
        println!("  VIOLATION {violation}");
    }
    if !violations.is_empty() {
        keep(round, &setup.out, &rig.cluster, &history);
    }
    Outcomes { tally, violations }
}

/// The greatest delay of the harness's own timers.
async fn lateness(recorder: Arc<Recorder>) -> Duration {
    let mut most = Duration::ZERO;
    while !recorder.is_over() {
        let before = Moment::now();
        tokio::time::sleep(SAMPLE_EVERY).await;
        most = most.max(Moment::now().since(before).saturating_sub(SAMPLE_EVERY));
    }
    most
}

/// Waits until all nodes serve and have the same state.
pub async fn converge(cluster: &Cluster) {
    for position in 0..cluster.nodes.len() {
        cluster.serving(position).await;
    }
    until("all nodes had the same state", || async {
        let asking = (0..cluster.nodes.len()).map(|position| cluster.status(position));
        let all: Result<Vec<_>, _> = join_all(asking).await.into_iter().collect();
        let all = all.ok()?;
        let mut pairs = all.windows(2);
        pairs
            .all(|pair| pair[0].state_digest == pair[1].state_digest)
            .then_some(())
    })
    .await;
}

/// Returns a violation for each node that does not report the latest registration as enforced. Call
/// this after all faults are healed.
async fn never_enforced(cluster: &Cluster, load: &Load) -> Vec<Violation> {
    let asking = (0..cluster.nodes.len()).map(|position| load.newest_is_enforced(position));
    let results = join_all(asking).await.into_iter();
    let late = results.filter_map(Result::err).map(|by| Violation {
        complaint: ViolationKind::FenceLate,
        by,
    });
    late.collect()
}

async fn read_back(cluster: &Cluster, load: &Load, mut history: History) -> History {
    let registered = history.operations.iter().filter_map(|operation| {
        let OperationKind::Registered { agent, outcome } = &operation.deed else {
            return None;
        };
        outcome.revision().map(|_| agent.clone())
    });
    let registered: Vec<String> = registered.collect();
    let reading = (0..cluster.nodes.len()).map(|position| load.read_back(position, &registered));
    join_all(reading).await;
    history.append(load.recorder.take());
    history
}

fn count(history: &History) -> Tally {
    let mut tally = Tally {
        operations: history.operations.len() as u64,
        ..Tally::default()
    };
    for operation in &history.operations {
        match &operation.deed {
            OperationKind::Accepted { .. } if matches!(operation.place, Responder::Verifier(_)) => {
                tally.accepted_in_verifiers += 1;
            }
            OperationKind::Accepted { .. } => tally.accepted += 1,
            OperationKind::Rejected { .. } => tally.rejected += 1,
            OperationKind::Minted { .. } => tally.minted += 1,
            OperationKind::Read { .. } => tally.read += 1,
            OperationKind::Registered { outcome, .. }
            | OperationKind::Ended { outcome, .. }
            | OperationKind::Resumed { outcome, .. } => {
                tally.acknowledged += u64::from(outcome.revision().is_some());
                tally.unknown += u64::from(*outcome == Outcome::Unknown);
                tally.enforced += u64::from(outcome.is_enforced());
                let in_verifiers = matches!(outcome, Outcome::EnforcedInVerifiers(_));
                tally.enforced_in_verifiers += u64::from(in_verifiers);
            }
            OperationKind::Asked => {}
        }
    }
    tally
}

/// Saves the history and the nodes' logs, to investigate a failure.
fn keep(round: u64, out: &Path, cluster: &Cluster, history: &History) {
    let out = out.join(format!("round-{round}"));
    std::fs::create_dir_all(&out).unwrap();
    let mut text = String::new();
    for operation in &history.operations {
        let _ = writeln!(text, "{operation:?}");
    }
    for report in &history.reports {
        let _ = writeln!(text, "{report:?}");
    }
    std::fs::write(out.join("history"), text).unwrap();
    for node in &cluster.nodes {
        let _ = std::fs::copy(node.log(), out.join(format!("{}.log", node.name)));
    }
    println!("  the history and the logs are in {}", out.display());
}
