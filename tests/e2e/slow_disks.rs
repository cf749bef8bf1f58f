//! Tests a leadership transfer on disks so slow that the SDK retries several times before it
//! completes. The simulator covers elections on slow disks.

use std::time::Duration;

use chancery_client::{meta, v1};
use chancery_tests::agent::Agent;

use crate::stalled_leaders::with_slow_disks;

const SLOW_SYNC: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_leadership_transfer_completes_on_slow_disks() {
    let files = tempfile::tempdir().unwrap();
    let (cluster, disks) = with_slow_disks(files.path()).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    disks.iter().for_each(|disk| disk.sync_takes(SLOW_SYNC));
    // With the number 0, the cluster chooses the new leader.
    let meta = meta("a test").unwrap();
    let request = v1::TransferRequest { meta, number: 0 };
    let transferred = cluster.operator().transfer_leadership(request).await;
    assert_ne!(transferred.unwrap().leader, leader as u64 + 1);
    Agent::register(&cluster, "later").await;
}
