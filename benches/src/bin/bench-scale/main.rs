//! `make bench NAME=scale` and `make bench NAME=counts`: measure what grows with the number of nodes, and with
//! time. In `sizes` and `hour`, every node has the same CPU quota, which needs root.
//!
//! ```text
//! bench-scale OUT [sizes [ROUNDS [NODES...]]]
//! bench-scale OUT hour [MINUTES]
//! bench-scale OUT heap [MILLIONS]
//! bench-scale OUT counts
//! ```
//!
//! `CHANCERY_NODE_PERCENT` sets the quota, in percent of a core. The load generator has one thread,
//! and needs about half as much CPU time as all nodes together.

#![allow(clippy::cast_precision_loss)]

mod counts;
mod heap;
mod hour;
mod load;
mod report;
mod sizes;
mod sizing;
mod testbed;
mod window;

use std::{env, fs, path::PathBuf, process::ExitCode};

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
    let out = PathBuf::from(arguments.next().unwrap_or("target/bench".to_owned()));
    let part = arguments.next().unwrap_or("sizes".to_owned());
    let (count, percent) = match part.as_str() {
        "sizes" | "counts" => (9, NODE_PERCENT),
        "hour" => (60, HOUR_NODE_PERCENT),
        "heap" => (12, NODE_PERCENT),
        unknown => {
            eprintln!(
                "there is no part `{unknown}`: use `sizes [ROUNDS [NODES...]]`, \
                 `hour [MINUTES]`, `heap [MILLIONS]` or `counts`"
            );
            return ExitCode::from(2);
        }
    };
    let count = positive(arguments.next(), count);
    let percent = positive(env::var("CHANCERY_NODE_PERCENT").ok(), percent);
    let Some((count, percent)) = count.zip(percent) else {
        eprintln!("the part's number and CHANCERY_NODE_PERCENT must be positive whole numbers");
        return ExitCode::from(2);
    };
    let Some(nodes) = sizes::parse(arguments) else {
        eprintln!("the numbers of nodes must ascend from 1, as in `sizes 18 1 9`");
        return ExitCode::from(2);
    };
    testbed::unwind_on_signals();
    raise_file_limit();
    fs::create_dir_all(&out).unwrap();
    let has_passed = match part.as_str() {
        "counts" => counts::compare(&out),
        "heap" => heap::replay(&out, count as usize),
        "hour" => with_quotas(|| hour::watch(&out, percent, count)),
        _ => with_quotas(|| sizes::compare(&out, percent, count, &nodes)),
    };
    ExitCode::from(u8::from(!has_passed))
}

/// Runs `part`, a benchmark that limits the nodes' CPU time. Returns false, without running it, if
/// this process may not set such limits.
fn with_quotas(part: impl FnOnce()) -> bool {
    let Some(generator) = CpuGroup::create().and_then(CpuGroup::prioritized) else {
        eprintln!("limiting a node's CPU time needs root, and the kernel's `cpu` controller");
        return false;
    };
    generator.add(std::process::id());
    part();
    true
}

fn positive(text: Option<String>, default: u32) -> Option<u32> {
    text.map_or(Some(default), |it| it.parse().ok().filter(|it| *it > 0))
}
