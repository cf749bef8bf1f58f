//! Tests of read leases that need a node's internals. The others are scenarios of the simulator.

use std::time::Duration;

use super::{
    cluster::{Cluster, TIMEOUT, TIMING, eventually, owner},
    switchboard::Direction,
};
use crate::{Clocks, SystemClocks};

/// A leader whose process was paused does not notice that it no longer leads, and earlier answers
/// are still in its buffers. They are valid only for the time at which they were sent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn delayed_responses_do_not_confirm_a_deposed_leader() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    let [one, other] = [1, 2, 3]
        .into_iter()
        .filter(|number| *number != leader)
        .collect::<Vec<_>>()
        .try_into()
        .unwrap();
    let node = cluster.nodes[&leader].clone();
    let board = &cluster.board;
    for follower in [one, other] {
        board.cut(follower, leader);
        board.hold(leader, follower, Direction::Backward);
    }
    // The leader's requests reach both followers, and no answer comes back.
    let last = node.status().last_log;
    let (proposer, proposal) = (node.clone(), cluster.proposal(owner("before")));
    let asking = tokio::spawn(async move { proposer.propose(proposal, TIMEOUT).await });
    for follower in [one, other] {
        let follower_has_it = async || cluster.nodes[&follower].status().last_log > last;
        eventually("it has the entry", follower_has_it).await;
        board.hold(leader, follower, Direction::Forward);
    }
    // Another leader is elected, and a command is committed.
    let is_led_anew = async || {
        let raft = &cluster.nodes[&one].inner.raft;
        raft.trigger().elect(false).await.unwrap();
        let has_won = eventually("the election ends", async || {
            let status = cluster.nodes[&other].status();
            status.leader.is_some_and(|leads| leads.0 != leader)
        });
        // A new election cancels this one, so its votes need time to reach the disk.
        let limit = Duration::from_millis(300);
        tokio::time::timeout(limit, has_won).await.is_ok()
    };
    eventually("another leads", is_led_anew).await;
    cluster.add_owner(one, "meanwhile").await;
    let decided = SystemClocks.boot();
    // The old leader cannot renew its read lease, because its requests are held back.
    assert!(
        node.renew_lease_now(Duration::from_millis(150))
            .await
            .is_err()
    );

    board.release(leader, one, Direction::Backward);
    // On a busy machine the request may have timed out meanwhile, and then no answer comes.
    let answered = eventually("one answer came", async || {
        let is_lost = node.status().leader != Some(node.node());
        cluster.knows_owner(leader, "before") || is_lost
    });
    let _ = tokio::time::timeout(Duration::from_secs(5), answered).await;
    board.release(leader, other, Direction::Backward);
    for _ in 0..20 {
        let _ = node.renew_lease_now(Duration::from_millis(25)).await;
        let leadership = &node.inner.read_leases.leadership;
        let (heartbeat_wait, limit) = (Duration::from_millis(15), Duration::from_millis(5));
        let read_index = leadership.read_index_by_heartbeat(heartbeat_wait, limit);
        if read_index.await.is_ok() {
            assert!(cluster.knows_owner(leader, "meanwhile"), "it still leads");
        }
        let fresh = node.view().freshness();
        let is_fresh = fresh.is_some_and(|fresh| fresh.as_of > decided);
        let knows = cluster.knows_owner(leader, "meanwhile");
        assert!(!is_fresh || knows, "it counts as fresh without the entry");
    }
    board.heal();
    asking.abort();
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_does_not_request_read_leases_more_often_when_the_leader_answers_late() {
    const REQUESTS: u32 = 3;
    let mut cluster = Cluster::bootstrapped().await;
    cluster.join(2).await;
    cluster.caught_up(2).await;
    let leases = &cluster.nodes[&2].inner.read_leases;
    let tick = Duration::from_millis(TIMING.tick_ms);
    let pause = leases.renewal_pause(tick);
    assert!(pause >= 3 * tick, "{pause:?}");
    let mut requests = leases.current_tick.subscribe();
    // Retry the measurement, because on a busy machine this task may see the first request late and
    // measure too short a time.
    eventually("the requests keep their pace", async || {
        cluster.board.heal();
        leases.renew_lease_now(TIMEOUT).await.unwrap();
        cluster.board.hold(2, 1, Direction::Backward);
        requests.mark_unchanged();
        for _ in 0..2 {
            requests.changed().await.unwrap();
        }
        let began = SystemClocks.boot();
        for _ in 0..REQUESTS {
            requests.changed().await.unwrap();
        }
        SystemClocks.boot().since(began).unwrap() > pause * REQUESTS - tick
    })
    .await;
    cluster.board.heal();
    cluster.end().await;
}
