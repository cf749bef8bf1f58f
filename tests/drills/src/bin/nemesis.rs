//! Injects random faults into real nodes, in rounds: `make drill NAME=nemesis ROUNDS=100`. `FROM=n`
//! continues an earlier run at round n.
//!
//! Each round has its own cluster, and uses the round number as its random seed. Each round's
//! result counts are appended to a log, and the totals of all runs in that log are printed at the
//! end.

use std::{path::PathBuf, process::ExitCode};

use chancery_tests::{
    ledger::Ledger,
    nemesis::{
        Tally,
        load::Intervals,
        round::{Setup, run},
    },
    network::Network,
};
use clap::Parser;

#[derive(Parser)]
#[command(about = "Real processes under everything that can go wrong on one machine")]
struct Arguments {
    /// The number of rounds
    #[arg(long, env = "ROUNDS", default_value_t = 100)]
    rounds: u64,
    /// The number of the first round
    #[arg(long, env = "FROM", default_value_t = 0)]
    from: u64,
    /// The number of faults in a round
    #[arg(long, default_value_t = 3)]
    steps: usize,
    /// Cut links with proxies even where network namespaces are permitted
    #[arg(long)]
    proxies: bool,
    /// The directory for the log and for the files of failing rounds
    #[arg(long, env = "CHANCERY_NEMESIS_OUT", default_value = "target/nemesis")]
    out: PathBuf,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let mut ledger = Ledger::<Tally>::open(&arguments.out.join("rounds.jsonl"), arguments.from);
    for round in arguments.from..arguments.from + arguments.rounds {
        let tally = one(round, &arguments);
        ledger.add(round, tally);
    }
    let mut sum = Tally::default();
    for tally in ledger.all() {
        sum.add(tally);
    }
    println!("nemesis, over all of {}: {sum}", ledger.path().display());
    if sum.is_clean() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Runs a round on a runtime of its own, so that nothing of it continues afterwards.
fn one(round: u64, arguments: &Arguments) -> Tally {
    let setup = Setup {
        steps: arguments.steps,
        voters: 3,
        intervals: Intervals::MODEST,
        out: arguments.out.clone(),
    };
    let proxies = arguments.proxies;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    let ended = runtime.block_on(async move {
        let running = tokio::spawn(async move {
            let network = if proxies {
                Network::of_proxies()
            } else {
                Network::partitionable()
            };
            run(round, &setup, network).await
        });
        running.await
    });
    match ended {
        Ok(outcomes) => outcomes.tally,
        Err(error) => {
            println!("round {round}: FAILED: {error}");
            Tally {
                failed: 1,
                ..Tally::default()
            }
        }
    }
}
