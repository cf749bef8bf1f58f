//! Simulates power failures on real nodes, in rounds: `make drill NAME=powercut ROUNDS=100`.
//! `FROM=n` continues an earlier run at round n.
//!
//! A cluster is used for ten rounds, so that its disks already have data. Each round's result
//! counts are appended to a log, and the totals of all runs in that log are printed at the end.

use std::{path::PathBuf, process::ExitCode};

use chancery_tests::{
    ledger::Ledger,
    powercut::round::{Counts, Rig},
};
use clap::Parser;

/// The number of rounds for which a cluster is used.
const ROUNDS_PER_CLUSTER: u64 = 10;

#[derive(Parser)]
#[command(about = "Real processes whose disks lose what was not synced")]
struct Arguments {
    /// The number of rounds
    #[arg(long, env = "ROUNDS", default_value_t = 100)]
    rounds: u64,
    /// The number of the first round
    #[arg(long, env = "FROM", default_value_t = 0)]
    from: u64,
    /// The directory for the log and for the files of failing rounds
    #[arg(long, env = "CHANCERY_POWERCUT_OUT", default_value = "target/powercut")]
    out: PathBuf,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut ledger = Ledger::<Counts>::open(&arguments.out.join("rounds.jsonl"), arguments.from);
    let (mut round, end) = (arguments.from, arguments.from + arguments.rounds);
    while round < end {
        let next = ((round / ROUNDS_PER_CLUSTER + 1) * ROUNDS_PER_CLUSTER).min(end);
        run_cluster(round..next, &arguments.out, &mut ledger);
        round = next;
    }
    let mut sum = Counts::default();
    for counts in ledger.all() {
        sum.add(counts);
    }
    println!("powercut, over all of {}: {sum}", ledger.path().display());
    if sum.is_clean() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Runs the rounds of one cluster. After a failed round the next one gets a new cluster.
fn run_cluster(rounds: std::ops::Range<u64>, out: &std::path::Path, ledger: &mut Ledger<Counts>) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    let mut rig: Option<Rig> = None;
    for round in rounds {
        let (kept, out) = (rig.take(), out.to_owned());
        let ended = runtime.block_on(async move {
            let running = tokio::spawn(async move {
                let mut rig = match kept {
                    Some(rig) => rig,
                    None => Rig::set_up(out).await,
                };
                let (counts, _) = rig.round(round).await;
                (rig, counts)
            });
            running.await
        });
        match ended {
            Ok((kept, counts)) => {
                rig = Some(kept);
                ledger.add(round, counts);
            }
            Err(error) => {
                println!("round {round}: FAILED: {error}");
                let failed = Counts {
                    failed: 1,
                    ..Counts::default()
                };
                ledger.add(round, failed);
            }
        }
    }
}
