//! Tests that nodes catch up over low-bandwidth and high-latency links. `--nocapture` prints the
//! measured times.
//!
//! By default, a voter is 4 MB behind on a link of 2 Mbit/s. `CHANCERY_BEHIND_MB=50` and
//! `CHANCERY_LINK_KBIT=256` set other values.

use std::time::{Duration, Instant};

use chancery_client::{Metrics, v1};
use chancery_tests::{
    agent::{Agent, OWNER, add_owner, mint, register_fleet},
    cluster::{Cluster, long_retries},
    network::Network,
    node::Node,
    until::until,
};
use futures::{StreamExt as _, stream};

const FLEET: usize = 5;
const GRANTS: usize = 50;
/// The length of each audience's path, chosen so that one fleet (batch) of agents is about 50 kB.
const PATH_BYTES: usize = 170;

fn setting(name: &str, default: u32) -> u32 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

/// Registers agents whose grants total about `megabytes`.
async fn register_bulk(cluster: &Cluster, megabytes: u32) {
    let operator = cluster.operator();
    for fleet in 0..megabytes * 20 {
        let agent = |agent| {
            let mut spec = Agent::unregistered(&format!("fleet-{fleet}/{agent}"), OWNER).spec();
            let grant = |grant| v1::Grant {
                audience: format!("https://a{fleet}-{agent}.example/{grant:0PATH_BYTES$}"),
                ..spec.grants[0].clone()
            };
            spec.grants = (0..GRANTS).map(grant).collect();
            spec
        };
        let agents = (0..FLEET).map(agent).collect();
        register_fleet(&operator, agents).await.unwrap();
    }
}

/// Stops a voter while the cluster commits bulk data and `small_changes` small changes, and then
/// restarts it on a slow link. Returns the voter's log output once it mints, or `None` if network
/// namespaces are unavailable.
async fn catch_up(small_changes: usize, prepare: impl FnMut(&mut Node)) -> Option<String> {
    let megabytes = setting("CHANCERY_BEHIND_MB", 4);
    let kilobits = setting("CHANCERY_LINK_KBIT", 2_000);
    let mut cluster = Cluster::on_three_hosts(prepare).await;
    let agent = Agent::register(&cluster, "steady").await;
    let behind = (cluster.leader(&[0, 1, 2]).await + 1) % 3;
    assert_eq!(cluster.nodes[behind].stop(), Some(0));
    std::fs::remove_file(cluster.nodes[behind].log()).unwrap();
    register_bulk(&cluster, megabytes).await;
    let operator = &cluster.operator();
    let change = async |change| add_owner(operator, &format!("owner-{change}")).await;
    let changes = stream::iter(0..small_changes);
    changes.for_each_concurrent(32, change).await;
    if small_changes > 0 {
        // Wait for the leader to purge its Raft log, so that the voter needs a snapshot. The purge
        // runs in the background, after the snapshot is built.
        let leader = cluster.leader(&[(behind + 1) % 3, (behind + 2) % 3]).await;
        let leader = cluster.client(&[leader], Some(cluster.operator_identity()), long_retries());
        let changes = f64::from(u32::try_from(small_changes).unwrap());
        until("the leader purged its log", || async {
            let metrics = Metrics::parse(&leader.metrics().await.unwrap());
            (metrics.sum("chancery_log_entries") < changes).then_some(())
        })
        .await;
    }
    let Network::Namespaces(namespaces) = cluster.network() else {
        return None;
    };
    namespaces.throttle(u8::try_from(behind + 1).unwrap(), Some(kilobits));

    let began = Instant::now();
    cluster.spawn(behind);
    let operator = cluster.client(&[behind], Some(cluster.operator_identity()), long_retries());
    let received = async || {
        let metrics = Metrics::parse(&operator.metrics().await.unwrap());
        metrics.sum(r#"chancery_peer_bytes_total{direction="received"}"#) / 1e6
    };
    let is_fresh = async || cluster.status(behind).await.is_ok_and(|it| it.fresh);
    while !is_fresh().await {
        let before = received().await;
        // Fail if the voter receives so much data that some must have been sent twice. The limit is
        // about three times the size of the grants, because a snapshot holds them in both the
        // registry and the audit log.
        let most = f64::from(megabytes) * 3.0 + 3.0;
        assert!(before < most, "data is sent again");
        until("the voter received another 500 kB", || async {
            (is_fresh().await || received().await > before + 0.5).then_some(())
        })
        .await;
    }
    mint(&agent.at(&cluster, &[behind])).await.unwrap();
    let (took, received) = (began.elapsed(), received().await);
    println!("{received:.1} MB at {kilobits} kbit/s took {took:.0?}");
    assert!(received >= f64::from(megabytes), "only {received} MB");
    Some(std::fs::read_to_string(cluster.nodes[behind].log()).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_voter_catches_up_from_the_log_over_a_slow_link() {
    if let Some(log) = catch_up(0, |_| ()).await {
        assert!(!log.contains("a snapshot was received"), "{log}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_voter_catches_up_from_a_snapshot_over_a_slow_link() {
    let snapshot_often = |node: &mut Node| {
        let settings = std::fs::read_to_string(node.configuration()).unwrap();
        let settings = format!("snapshot_every = 100\n{settings}");
        std::fs::write(node.configuration(), settings).unwrap();
    };
    // Make more than 1,024 changes, because the Raft log is purged in batches of that size.
    if let Some(log) = catch_up(1_300, snapshot_often).await {
        assert!(log.contains("a snapshot was received"), "{log}");
        assert_eq!(log.matches("snapshot transfer").count(), 1, "{log}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_replica_with_an_800_ms_round_trip_time_rejoins_after_a_restart() {
    let mut cluster = Cluster::create_on(Network::of_proxies(), &[], |_| {}).await;
    let agent = Agent::register(&cluster, "steady").await;
    let replica = cluster.join().await;
    assert_eq!(cluster.nodes[replica].stop(), Some(0));
    if let Network::Proxies(_, proxies) = cluster.network() {
        proxies.separate(1, 2, Duration::from_millis(400));
    }
    let began = Instant::now();
    cluster.spawn(replica);
    cluster.serving(replica).await;
    mint(&agent.at(&cluster, &[replica])).await.unwrap();
    println!("the replica minted after {:.1?}", began.elapsed());
}
