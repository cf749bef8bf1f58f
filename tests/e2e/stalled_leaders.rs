//! Leaders that answer but make no progress: a suspension is still enforced within seconds, by
//! another leader. Each test prints how long it took.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use chancery_client::v1;
use chancery_testing::skip;
use chancery_tests::{
    agent::{Agent, mint, register},
    cluster::{Cluster, short_retries},
    flood::Flood,
    network::Network,
    preload::{SlowDisk, compile},
    stop::{suspend, suspend_at_any_time},
    until::until,
};
use futures::future::join_all;
use v1::subject::Subject;

/// The longest time until a suspension is enforced or no more tokens are minted.
const BOUND: Duration = Duration::from_secs(10);
/// A sync delay that outlasts the test.
pub(crate) const FOREVER: Duration = Duration::from_secs(3_600);

/// Three voters whose disks can be slow.
pub(crate) async fn with_slow_disks(files: &Path) -> (Cluster, Vec<SlowDisk>) {
    let library = compile("sync", files);
    let mut disks = Vec::new();
    let cluster = Cluster::on_three_hosts(|node| {
        let file = files.join(&node.name);
        disks.push(SlowDisk::of(node.place(), &library, &file));
    })
    .await;
    (cluster, disks)
}

/// Waits until no node mints for the agent.
async fn assert_stopped(cluster: &Cluster, agent: &Agent) {
    for position in 0..cluster.nodes.len() {
        until("the node refused the agent", || async {
            let client = cluster.client(&[position], Some(agent.identity()), short_retries());
            let refused = mint(&client).await.err()?;
            (refused.reason() == Some("EVERYTHING_SUSPENDED")).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_succeeds_although_the_leaders_large_packets_are_lost() {
    let cluster = Cluster::on_three_hosts(|_| ()).await;
    let Network::Namespaces(namespaces) = cluster.network() else {
        skip("network namespaces are not permitted");
        return;
    };
    let agent = Agent::register(&cluster, "busy").await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    namespaces.lose_large_packets(u8::try_from(leader + 1).unwrap());
    // The entry of this registration is larger than a packet, and all later entries wait for it.
    let mut large = Agent::unregistered("large", "payments").spec();
    large.grants = (0..40)
        .map(|number| v1::Grant {
            audience: format!("https://ledger-{number}.example/with/a/long/path"),
            scopes: vec!["ledger:read".to_owned()],
            ..v1::Grant::default()
        })
        .collect();
    let at_leader = cluster.operator_at(leader);
    let lost = register(&at_leader, large).await;
    assert!(lost.is_err(), "a large packet came through: {lost:?}");
    let took = suspend(&cluster.operator(), Subject::Everything(true)).await;
    println!("large packets of the leader are lost: suspended after {took:.1?}");
    assert_stopped(&cluster, &agent).await;
    let log = std::fs::read_to_string(cluster.nodes[leader].log()).unwrap();
    assert!(log.contains("check the link's MTU"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_succeeds_although_the_leaders_disk_hangs() {
    let files = tempfile::tempdir().unwrap();
    let (cluster, disks) = with_slow_disks(files.path()).await;
    let agent = Agent::register(&cluster, "busy").await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    disks[leader].sync_takes(FOREVER);
    let took = suspend(&cluster.operator(), Subject::Everything(true)).await;
    println!("the leader's disk hangs: suspended after {took:.1?}");
    disks[leader].sync_takes(Duration::ZERO);
    assert_stopped(&cluster, &agent).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_overtakes_a_flood_of_registrations() {
    let cluster = Cluster::on_three_hosts(|_| ()).await;
    let agent = Agent::register(&cluster, "busy").await;
    let flood = Flood::begin(&cluster, "flood", 128);
    until("the flood had begun", || async {
        let status = cluster.status(0).await.ok()?;
        (status.revision > 200).then_some(())
    })
    .await;
    let took = suspend(&cluster.operator(), Subject::Everything(true)).await;
    println!("under a flood of registrations: suspended after {took:.1?}");
    drop(flood);
    assert_stopped(&cluster, &agent).await;
}

/// Each sync takes longer than an election may, so there is no leader, or only a slow one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn minting_stops_within_ten_seconds_of_a_suspension_request_on_very_slow_disks() {
    let files = tempfile::tempdir().unwrap();
    let (cluster, disks) = with_slow_disks(files.path()).await;
    let agent = Agent::register(&cluster, "busy").await;
    let slow = Duration::from_millis(3_500);
    disks.iter().for_each(|disk| disk.sync_takes(slow));
    let operator = cluster.operator();
    let suspending = tokio::spawn(async move {
        let everything = Subject::Everything(true);
        suspend_at_any_time(&operator, everything).await;
    });
    let began = Instant::now();
    let mut last = Duration::ZERO;
    while !suspending.is_finished() && began.elapsed() < 2 * BOUND {
        let requests = (0..cluster.nodes.len()).map(async |position| {
            let client = cluster.client(&[position], Some(agent.identity()), short_retries());
            let requested = began.elapsed();
            (requested, mint(&client).await.is_ok())
        });
        for (requested, is_minted) in join_all(requests).await {
            if is_minted {
                last = last.max(requested);
            }
        }
    }
    println!(
        "each sync takes {slow:?} on every node: the last token was requested after {last:.1?}"
    );
    assert!(last < BOUND, "{last:?}");
    disks
        .iter()
        .for_each(|disk| disk.sync_takes(Duration::ZERO));
    suspending.await.unwrap();
    assert_stopped(&cluster, &agent).await;
}
