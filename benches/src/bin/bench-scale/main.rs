//! `make bench-scale`: measures how capacity grows with the number of nodes, and whether a node's
//! memory grows with time. Every node has the same CPU quota, which needs root.
//!
//! ```text
//! bench-scale OUT [sizes [ROUNDS]]
//! bench-scale OUT hour [MINUTES]
//! ```
//!
//! `CHANCERY_NODE_PERCENT` sets the quota, in percent of a core. The load generator has one thread,
//! and needs about half as much CPU time as all nodes together.

#![allow(clippy::cast_precision_loss)]

mod hour;
mod load;
mod report;
mod sizes;
mod sizing;
mod testbed;
mod window;

use std::{env, fs, path::Path, process::ExitCode};

use chancery_benches::{cpu_group::CpuGroup, resident::raise_file_limit};

/// The default quota, with which nine nodes and the load generator fit on two cores.
const NODE_PERCENT: u32 = 12;
/// The default quota for `hour`. It runs only three nodes, so each can have a larger quota, with
/// room for periodic work.
const HOUR_NODE_PERCENT: u32 = 35;
/// The share of its capacity at which a cluster should run.
const TARGET_LOAD: f64 = 0.6;

fn main() -> ExitCode {
    let mut arguments = env::args().skip(1);
    let out = arguments.next().unwrap_or("target/bench".to_owned());
    let (part, count, percent): (fn(&Path, u32, u32), _, _) = match arguments.next().as_deref() {
        None | Some("sizes") => (sizes::compare, 3, NODE_PERCENT),
        Some("hour") => (hour::watch, 60, HOUR_NODE_PERCENT),
        Some(unknown) => {
            eprintln!("there is no part `{unknown}`: use `sizes [ROUNDS]` or `hour [MINUTES]`");
            return ExitCode::from(2);
        }
    };
    let count = positive(arguments.next(), count);
    let percent = positive(env::var("CHANCERY_NODE_PERCENT").ok(), percent);
    let Some((count, percent)) = count.zip(percent) else {
        eprintln!("ROUNDS, MINUTES and CHANCERY_NODE_PERCENT must be positive whole numbers");
        return ExitCode::from(2);
    };
    let Some(generator) = CpuGroup::create().and_then(CpuGroup::prioritized) else {
        eprintln!("limiting a node's CPU time needs root, and the kernel's `cpu` controller");
        return ExitCode::FAILURE;
    };
    testbed::unwind_on_signals();
    generator.add(std::process::id());
    raise_file_limit();
    fs::create_dir_all(&out).unwrap();
    part(Path::new(&out), percent, count);
    ExitCode::SUCCESS
}

fn positive(text: Option<String>, default: u32) -> Option<u32> {
    text.map_or(Some(default), |it| it.parse().ok().filter(|it| *it > 0))
}
