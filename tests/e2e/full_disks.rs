//! Disks become full. Registrations are refused first, so that the last space remains for
//! suspensions, and mints are refused in time for clients to fail over.

use std::time::Duration;

use chancery_client::{Error, RetryPolicy, v1};
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint, register, register_fleet},
    chancery::succeed,
    cluster::Cluster,
    small_disk::SmallDisk,
    stop::suspend,
    until::until,
};
use v1::subject::Subject;

/// The size of each node's disk, an eighth of which is reserved.
const DISK_MIB: u32 = 256;
/// The free space before the registrations, a little more than is reserved.
const LEFT_MIB: u64 = 35;
const FLEET: usize = 64;

fn fleet(number: usize) -> Vec<v1::AgentSpec> {
    (0..FLEET)
        .map(|agent| Agent::unregistered(&format!("fleet-{number}/{agent}"), "payments").spec())
        .collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn suspensions_succeed_when_all_disks_are_full() {
    let mut disks = Vec::new();
    let mut cluster = Cluster::on_three_hosts(|node| {
        disks.extend(SmallDisk::under(&node.directory(), DISK_MIB));
    })
    .await;
    if disks.is_empty() {
        return;
    }
    Agent::register(&cluster, "busy").await;
    disks.iter().for_each(|disk| disk.leave(LEFT_MIB));

    let operator = cluster.operator();
    let (mut fleets, mut refused) = (0, None);
    while refused.is_none() {
        refused = register_fleet(&operator, fleet(fleets)).await.err();
        fleets += 1;
    }
    let refused = refused.unwrap();
    assert_eq!(refused.reason(), Some("DISKS_FULL"), "{refused}");
    println!("{fleets} fleets of {FLEET} were registered before registrations were refused");
    for number in 0..100 {
        let owner = Subject::Owner("payments".to_owned());
        let took = suspend(&operator, owner).await;
        if number == 0 {
            println!("an owner was then suspended within {took:.1?}");
        }
    }
    for node in &mut cluster.nodes {
        assert_eq!(node.ended(), None, "{} runs", node.name);
    }

    disks.iter().for_each(SmallDisk::free_space);
    until("registrations succeeded again", || async {
        let agent = Agent::unregistered("afterwards", "payments");
        register(&operator, agent.spec()).await.ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_mint_that_needs_a_sync_is_refused_within_its_deadline_on_a_full_disk() {
    let mut cluster = Cluster::of(1).await;
    let mut disk = None;
    let learner = cluster.join_as(|node| disk = SmallDisk::under(&node.directory(), DISK_MIB));
    let learner = learner.await;
    let Some(disk) = disk else { return };
    let put = [
        "audience",
        "put",
        AUDIENCE,
        "--status-list",
        "--profile=profile",
    ];
    succeed(&cluster.path(), &put);
    let agent = Agent::register(&cluster, "billing").await;
    let client = agent.at(&cluster, &[learner]);
    until("the node minted", || async { mint(&client).await.ok() }).await;

    disk.fill();
    let retry = RetryPolicy {
        try_timeout: Duration::from_secs(2),
        deadline: Duration::from_secs(2),
        ..RetryPolicy::default()
    };
    let hasty = client.with_retry(retry);
    until("the client got a refusal instead of a timeout", || async {
        let Err(Error::Unavailable { refusal, .. }) = mint(&hasty).await else {
            return None;
        };
        (refusal?.reason == "AUDIT_BEHIND").then_some(())
    })
    .await;
    disk.free_space();
    until("the node minted again", || async {
        mint(&client).await.ok()
    })
    .await;
}
