//! Measures the time from a revocation to the last acceptance of the token, over all nodes and
//! verifiers: in a healthy cluster, and while the leader is killed, a node is cut off or a node is
//! paused. `make bench NAME=revocation` writes the results to `revocation-latency.md` and
//! `revocation.svg` in the docs.

mod commits;
mod failover;
mod page;
mod plot;
mod regions;
mod scene;
mod scenes;
mod spans;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use chancery_tests::chancery::Build;
use clap::Parser;

use crate::{page::Report, scene::Fixture, scenes::KINDS};

#[derive(Parser)]
#[command(about = "Measures how long a revoked token is still accepted, and plots it")]
struct Arguments {
    /// Revocations in a healthy cluster
    #[arg(long, env = "CHANCERY_REVOCATIONS", default_value_t = 200)]
    revocations: usize,
    /// Revocations under each fault
    #[arg(long, env = "CHANCERY_REVOCATIONS_UNDER_FAULTS", default_value_t = 30)]
    faulty: usize,
    /// How often a leader is killed under load
    #[arg(long, default_value_t = 10)]
    leaders: usize,
    /// The directory for the page and the figure
    #[arg(long, default_value = "docs/reference")]
    docs: PathBuf,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    let report = runtime.block_on(measure(&arguments));
    std::fs::create_dir_all(&arguments.docs).unwrap();
    plot::draw(&report, &arguments.docs.join("revocation.svg"));
    let page = arguments.docs.join("revocation-latency.md");
    std::fs::write(&page, report.to_markdown()).unwrap();
    println!("\n{}\n{} is written", report.to_markdown(), page.display());
    if report.is_kept() {
        ExitCode::SUCCESS
    } else {
        println!("NOT as promised");
        ExitCode::FAILURE
    }
}

async fn measure(arguments: &Arguments) -> Report {
    let mut scene = Fixture::set_up().await;
    let commits = commits::measure(&scene, arguments.revocations).await;
    let mut series = Vec::new();
    for kind in KINDS {
        let count = match kind {
            scenes::Kind::Healthy => arguments.revocations,
            _ => arguments.faulty,
        };
        println!("{kind}: {count} revocations");
        series.push((kind, scenes::run(&mut scene, kind, count).await));
    }
    println!("{} leaders killed under load", arguments.leaders);
    let failovers = failover::measure(&mut scene, arguments.leaders).await;
    scene.end().await;
    let mut regions = Vec::new();
    for placement in regions::PLACEMENTS {
        println!("{}, {:?} away", placement.name, placement.round_trip);
        let latencies = placement.measure().await;
        regions.push((placement, latencies));
    }
    let version = Build::this().succeed(Path::new("."), &["--version"]).stdout;
    Report {
        version: String::from_utf8_lossy(&version).trim().to_owned(),
        commits,
        series,
        failovers,
        regions,
    }
}
