//! Single appends to a peer: heartbeats, and a leader's probes.

use std::time::Duration;

use openraft::{
    async_runtime::watch::WatchReceiver as _,
    network::{RPCOption, RaftNetworkV2 as _},
    raft::AppendEntriesRequest,
};

use super::{
    cluster::{Cluster, eventually},
    switchboard::Direction,
};
use crate::{log_store::FirstHeld, raft::Vote, replication::network::Networks};

/// A heartbeat's timeout allows one round trip, so the first append must be sent without waiting
/// for its stream to open.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_append_of_a_stream_needs_no_answer_to_reach_the_peer() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    let peer = if leader == 1 { 2 } else { 1 };
    let node = &cluster.nodes[&leader];
    let dialer = node.inner.dialer.clone();
    let networks = Networks::for_test(node.node(), dialer, FirstHeld::default());
    let mut network = networks.to_control(peer, &cluster.machines[&peer].record());

    cluster.board.hold(leader, peer, Direction::Backward);
    // Use a term that no real election reaches during the test.
    let vote = Vote::new_committed(1_000_000, leader);
    let sending = tokio::spawn(async move {
        let append = AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: Vec::new(),
            leader_commit: None,
        };
        let option = RPCOption::new(Duration::from_secs(60));
        network.append_entries(append, option).await
    });
    let metrics = cluster.nodes[&peer].inner.raft.metrics();
    let has_it = async || metrics.borrow_watched().vote == vote;
    eventually("the peer has it", has_it).await;

    sending.abort();
    cluster.board.heal();
    cluster.end().await;
}
