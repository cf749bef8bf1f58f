//! Runs a cluster of three real processes under mixed load for a given time, then under abuse, and
//! checks that memory stays constant and that regular callers keep their latency.
//!
//! `make drill NAME=soak` runs it for an hour. It ends with a summary, and fails when memory grew, when
//! anything failed that should not have, or when abuse slowed the regular callers down.

mod abuse;
mod flood;
mod load;
mod nodes;
mod plot;
mod regular_callers;
mod rig;
mod samples;
mod tally;
mod verdict;

use std::{path::PathBuf, process::ExitCode, time::Duration};

use clap::{Parser, Subcommand};
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::{rig::Rig, samples::Sampler, tally::Tally};

/// The interval between samples of the nodes' resource use during the mixed load.
const SAMPLE_EVERY: Duration = Duration::from_secs(10);
const SAMPLE_CLOSELY: Duration = Duration::from_secs(1);

#[derive(Parser)]
#[command(about = "Three nodes under load for long, then under abuse")]
struct Arguments {
    #[command(flatten)]
    run: Run,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(clap::Args, Clone)]
struct Run {
    /// How long the mixed load lasts, in minutes; 0: no load
    #[arg(long, env = "CHANCERY_SOAK_MINUTES", default_value_t = 60.0)]
    minutes: f64,
    /// Mints per second, over all nodes
    #[arg(long, env = "CHANCERY_SOAK_RATE", default_value_t = 300)]
    rate: u32,
    /// The number of agents, each with connections of its own
    #[arg(long, env = "CHANCERY_SOAK_AGENTS", default_value_t = 300)]
    agents: usize,
    /// The directory for samples and logs
    #[arg(long, env = "CHANCERY_SOAK_OUT", default_value = "target/soak")]
    out: PathBuf,
    /// Phases of abuse: names separated by commas, `all` or `none`
    #[arg(long, env = "CHANCERY_SOAK_ABUSE", default_value = "all")]
    abuse: String,
}

#[derive(Subcommand)]
enum Command {
    /// One flood, in a process of its own, until standard input ends
    #[command(hide = true)]
    Flood(flood::FloodOptions),
}

fn main() -> ExitCode {
    open_many_files();
    let arguments = Arguments::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    match arguments.command {
        Some(Command::Flood(order)) => {
            runtime.block_on(flood::run(order));
            ExitCode::SUCCESS
        }
        None if runtime.block_on(run(arguments.run)) => ExitCode::SUCCESS,
        None => ExitCode::FAILURE,
    }
}

/// Raises the limit of open files as far as this process and its children may.
fn open_many_files() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).unwrap();
}

/// Runs the load and abuse phases, and returns whether all checks passed.
async fn run(run: Run) -> bool {
    std::fs::create_dir_all(&run.out).unwrap();
    report("three nodes, keys that rotate every 30 s, tokens that live for a minute");
    let rig = Rig::set_up(&run).await;
    let tally = Tally::default();
    let mut well = true;
    let length = Duration::from_secs_f64(run.minutes * 60.0);
    if !length.is_zero() {
        report("warm-up: filling everything that has a limit");
        well &= load::warm_up::run(&rig).await;
        report(&format!(
            "{} agents, {} mints a second and everything else, for {} minutes",
            run.agents, run.rate, run.minutes
        ));
        let sampler = Sampler::begin(&rig, SAMPLE_EVERY, &run.out.join("samples.csv"));
        load::run(&rig, &run, length, &tally).await;
        let samples = sampler.end();
        plot::draw(&samples, length);
        well &= verdict::is_flat(&samples, length);
        tally.print();
        well &= tally.is_clean();
    }
    if run.abuse != "none" {
        let sampler = Sampler::begin(&rig, SAMPLE_CLOSELY, &run.out.join("abuse.csv"));
        well &= abuse::run(&rig, &run, &sampler).await;
        sampler.end();
    }
    rig.keep_logs(&run.out);
    report(if well { "soak: ok" } else { "soak: NOT ok" });
    well
}

/// Prints a line about the progress.
fn report(what: &str) {
    println!("{what}");
}
