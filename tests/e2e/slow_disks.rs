//! Elections and leadership transfers on slow disks.

use std::time::Duration;

use chancery_client::{Error, meta, v1};
use chancery_tests::{
    agent::{Agent, mint},
    cluster::Cluster,
};

use crate::stalled_leaders::{FOREVER, with_slow_disks};

const SLOW_SYNC: Duration = Duration::from_secs(1);

/// Transfers leadership to node `number` (0: the cluster chooses). Returns the new leader's number.
async fn transfer(cluster: &Cluster, number: u64) -> Result<u64, Error> {
    let meta = meta("a test").unwrap();
    let request = v1::TransferRequest { meta, number };
    Ok(cluster
        .operator()
        .transfer_leadership(request)
        .await?
        .leader)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_leader_is_replaced_on_slow_disks() {
    let files = tempfile::tempdir().unwrap();
    let (mut cluster, disks) = with_slow_disks(files.path()).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    disks.iter().for_each(|disk| disk.sync_takes(SLOW_SYNC));
    cluster.nodes[leader].kill();
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    cluster.leader(&others).await;
    let agent = Agent::register(&cluster, "later").await;
    mint(&agent.at(&cluster, &others)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leadership_transfer_completes_on_slow_disks() {
    let files = tempfile::tempdir().unwrap();
    let (cluster, disks) = with_slow_disks(files.path()).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    disks.iter().for_each(|disk| disk.sync_takes(SLOW_SYNC));
    assert_ne!(transfer(&cluster, 0).await.unwrap(), leader as u64 + 1);
    Agent::register(&cluster, "later").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_to_a_node_whose_disk_hangs_is_refused() {
    let files = tempfile::tempdir().unwrap();
    let (cluster, disks) = with_slow_disks(files.path()).await;
    let hung = if cluster.leader(&[0, 1, 2]).await == 2 {
        1
    } else {
        2
    };
    disks[hung].sync_takes(FOREVER);
    let error = transfer(&cluster, hung as u64 + 1).await.unwrap_err();
    assert!(error.to_string().contains("remains the leader"), "{error}");
    disks[hung].sync_takes(Duration::ZERO);
    Agent::register(&cluster, "later").await;
}
