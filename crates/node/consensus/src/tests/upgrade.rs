//! Raising the cluster version.

use chancery_authority::{CLUSTER_VERSION, Command, MIN_CLUSTER_VERSION, Reason, State};

use super::cluster::{Cluster, eventually};
use crate::Compaction;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_version_is_not_raised_while_an_outdated_gateway_calls_any_node() {
    let mut cluster = Cluster::at_version(MIN_CLUSTER_VERSION, Compaction::default()).await;
    cluster.join(2).await;
    let (leader, follower) = (&cluster.nodes[&1], &cluster.nodes[&2]);
    let begin = |node: &crate::Consensus, name: &str, knows| {
        node.begin_gateway_call(&name.parse().unwrap(), knows)
    };
    let _current = begin(follower, "north", CLUSTER_VERSION);
    let can_raise = async || leader.next_version() == Some(CLUSTER_VERSION);
    eventually("every node supported the version", can_raise).await;

    let at_follower = begin(follower, "west", MIN_CLUSTER_VERSION);
    eventually("the leader knew of the gateway", async || {
        leader.next_version().is_none()
    })
    .await;
    let at_leader = begin(leader, "east", MIN_CLUSTER_VERSION);
    let raise = async || {
        let outcome = cluster.command(2, Command::RaiseVersion(CLUSTER_VERSION));
        outcome.await.unwrap().verdict
    };
    let refused = raise().await.unwrap_err();
    assert_eq!(refused.reason(), Reason::GatewayOutdated);
    assert!(refused.to_string().contains("east, west"), "{refused}");
    assert_eq!(leader.read_state(State::version), MIN_CLUSTER_VERSION);

    drop((at_follower, at_leader));
    eventually("the gateways had left", can_raise).await;
    raise().await.unwrap();
    assert_eq!(leader.read_state(State::version), CLUSTER_VERSION);
    cluster.end().await;
}
