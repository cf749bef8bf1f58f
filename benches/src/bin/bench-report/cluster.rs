//! Three nodes: idle, writing, and losing their leader.

use std::{
    thread,
    time::{Duration, Instant},
};

use chancery_benches::{
    etcd::Etcd,
    load::{a_second, failed, outlived, run},
    ratio::{
        Bound::{AtLeast, AtMost},
        Ratio,
    },
    resident::cpu_time,
    routed::routed_per_local,
};
use chancery_tests::cluster::Cluster;

use crate::ROUNDS;

/// How long a cluster is idle in each round.
const RESTING: Duration = Duration::from_secs(8);
/// How long the three nodes write.
const WRITING: Duration = Duration::from_secs(5);

pub async fn by_three_nodes() -> Vec<Ratio> {
    println!("three nodes");
    let mut cluster = Cluster::of(3).await;
    let home = cluster.path();
    let endpoints: Vec<String> = (cluster.nodes.iter())
        .flat_map(|node| ["--endpoint".to_owned(), node.api()])
        .collect();
    let endpoints: Vec<&str> = endpoints.iter().map(String::as_str).collect();
    let mut ratios = vec![idle(&cluster).await, routed(&cluster).await];
    if let Some(etcd) = Etcd::start() {
        let writers = ["register", "--connections", "4", "--in-flight", "16"];
        let writers = [&writers[..], &["--for", "5s"], &endpoints].concat();
        let mut alone = Vec::new();
        for _ in 0..ROUNDS {
            let puts = etcd.puts_a_second(WRITING, None).await;
            println!("  etcd: {puts:.0} puts a second");
            alone.push(a_second(&run(&home, &writers)) / puts);
        }
        ratios.push(Ratio::of(
            "writes_per_etcd",
            "durable registrations a second / puts of etcd, three nodes and 64 clients each",
            AtLeast(1.0),
            alone,
        ));
    } else {
        println!("  etcd is not installed (Debian: etcd-server): no `writes_per_etcd`");
    }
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

/// Three nodes that nobody calls.
pub async fn idle(cluster: &Cluster) -> Ratio {
    cluster.settled().await;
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
        AtMost(0.5),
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
