//! Measures three nodes: idle CPU use, redemption latency, and mints lost when the leader dies.

use std::{
    thread,
    time::{Duration, Instant},
};

use chancery_benches::{
    load::{failed, outlived},
    ratio::{Bound::AtMost, Ratio},
    resident::cpu_time,
    routed::routed_per_local,
};
use chancery_tests::cluster::Cluster;

use crate::ROUNDS;

/// How long a cluster is idle in each round.
const RESTING: Duration = Duration::from_secs(8);

pub async fn by_three_nodes() -> Vec<Ratio> {
    println!("three nodes");
    let mut cluster = Cluster::of(3).await;
    let home = cluster.path();
    let endpoints: Vec<String> = (cluster.nodes.iter())
        .flat_map(|node| ["--endpoint".to_owned(), node.api()])
        .collect();
    let endpoints: Vec<&str> = endpoints.iter().map(String::as_str).collect();
    let mut ratios = vec![idle(&cluster).await, routed(&cluster).await];
    let leader = cluster.leader(&[0, 1, 2]).await;
    let load = [&["mint", "--for", "8s", "--warm-up", "1s"], &endpoints[..]].concat();
    let report = thread::scope(|scope| {
        let minting = scope.spawn(|| outlived(&home, &load));
        thread::sleep(Duration::from_secs(4));
        cluster.nodes[leader].kill();
        minting.join().unwrap()
    });
    ratios.push(Ratio::of(
        "mints_lost_on_leader_kill",
        "mints that the SDK gave up when the leader was killed under load",
        AtMost(0.0),
        [failed(&report)],
    ));
    ratios
}

/// Measures the CPU use per node of an idle cluster, as a percentage of one core.
pub async fn idle(cluster: &Cluster) -> Ratio {
    let processes: Vec<String> = (cluster.nodes.iter())
        .map(|node| node.pid().unwrap().to_string())
        .collect();
    let spent = || -> Duration { processes.iter().map(|process| cpu_time(process)).sum() };
    let shares = (0..ROUNDS).map(|_| {
        let (before, began) = (spent(), Instant::now());
        thread::sleep(RESTING);
        let share = (spent() - before).as_secs_f64() / began.elapsed().as_secs_f64();
        100.0 * share / processes.len() as f64
    });
    Ratio::of(
        "idle_percent_of_a_core",
        "processor time of an idle node, one of three / time",
        AtMost(2.8),
        shares,
    )
}

pub async fn routed(cluster: &Cluster) -> Ratio {
    Ratio::of(
        "redeem_routed_per_local",
        "how long a use takes at another node than the one that minted the token / at that one",
        AtMost(3.0),
        [routed_per_local(cluster).await],
    )
}
