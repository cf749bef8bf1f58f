//! Tests that a suspension is enforced even if the leader answers requests but makes no progress.
//! Each test prints how long enforcement took; the simulator's scenarios check the limit of ten
//! seconds.

use std::{path::Path, time::Duration};

use chancery_client::v1::subject::Subject;
use chancery_tests::{
    agent::{Agent, mint},
    cluster::{Cluster, short_retries},
    flood::Flood,
    preload::{SlowDisk, compile},
    stop::suspend,
    until::until,
};

/// A sync delay that outlasts the test.
const FOREVER: Duration = Duration::from_secs(3_600);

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
#[ignore = "under load or faults: make test-load"]
async fn a_suspension_overtakes_a_flood_of_registrations() {
    let cluster = Cluster::on_three_hosts(|_| ()).await;
    let agent = Agent::register(&cluster, "busy").await;
    let flood = Flood::begin(&cluster, "flood", 128);
    flood.until_registered(200).await;
    let took = suspend(&cluster.operator(), Subject::Everything(true)).await;
    println!("under a flood of registrations: suspended after {took:.1?}");
    drop(flood);
    assert_stopped(&cluster, &agent).await;
}
