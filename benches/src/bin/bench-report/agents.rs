//! Measures memory and mint latency with many agents, and memory with many instances.

use std::hint::black_box;

use chancery_benches::{
    crowded::Crowded,
    load::{delay_us, run},
    ratio::{Bound::AtMost, Ratio},
    resident::{resident_bytes, settle},
};
use chancery_server_minting::tokens::test_support::MinterFixture;

use crate::{ROUNDS, SHORT};

/// The number of idle agents in the small registry and in the large one.
const FEW: u32 = 1_000;
const MANY: u32 = 10_000_000;
/// The number of instances of one agent.
const INSTANCES: u32 = 100_000;

pub async fn with_many_agents() -> Vec<Ratio> {
    println!("{FEW} agents, and {MANY}");
    let (few, many) = (Crowded::with(FEW).await, Crowded::with(MANY).await);
    let delays = (0..ROUNDS).map(|_| {
        let delay = |crowded: &Crowded| {
            let load = ["fleet", "--agents", "1000"];
            delay_us(&run(&crowded.cluster.path(), &[&load[..], &SHORT].concat()))
        };
        delay(&many) / delay(&few)
    });
    let delays: Vec<f64> = delays.collect();
    // Measured last, when both nodes have done the same work and returned the memory of their
    // start.
    let memory_bytes = many.resident_bytes() - few.resident_bytes();
    vec![
        Ratio::of(
            "mint_p50_10m_per_1k",
            "median delay of a mint beside 10 million other agents / beside 1,000",
            AtMost(1.2),
            delays,
        ),
        Ratio::of(
            "rss_bytes_per_agent",
            "of the node's memory, for each of 10 million agents",
            AtMost(400.0),
            [memory_bytes / f64::from(MANY - FEW)],
        ),
    ]
}

/// Measures the memory per instance in an in-process registry where one agent has many instances.
pub fn with_many_instances() -> Vec<Ratio> {
    println!("{INSTANCES} instances of one agent");
    let mut minter = MinterFixture::default();
    settle();
    let before = resident_bytes("self");
    minter.enrol(INSTANCES);
    settle();
    let memory_bytes = resident_bytes("self") - before;
    drop(black_box(minter));
    vec![Ratio::of(
        "bytes_per_instance",
        "of the registry's memory, for each of 100,000 instances of one agent",
        AtMost(1_000.0),
        [memory_bytes / f64::from(INSTANCES)],
    )]
}
