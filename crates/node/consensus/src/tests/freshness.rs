//! Tests of read leases: a node claims that its state is fresh only when a quorum has confirmed it.

use std::time::Duration;

use chancery_revocation::{BootTime, View};

use chancery_authority::{Command, SettingsChange};

use super::{
    cluster::{Cluster, TIMEOUT, eventually, owner},
    switchboard::Direction,
};
use crate::{Clocks, SystemClocks};

fn is_fresh(view: &View) -> bool {
    let now = SystemClocks.boot();
    view.freshness()
        .is_some_and(|freshness| freshness.age(now).is_ok())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_and_learners_obtain_read_leases() {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.join(2).await;
    for number in [1, 2] {
        eventually("fresh", async || is_fresh(cluster.nodes[&number].view())).await;
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_cut_off_goes_stale_and_is_fresh_again_when_healed() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    let alone = [1, 2, 3]
        .into_iter()
        .find(|number| *number != leader)
        .unwrap();
    let view = cluster.nodes[&alone].view().clone();
    eventually("fresh", async || is_fresh(&view)).await;

    cluster.board.isolate(alone);
    eventually("stale", async || !is_fresh(&view)).await;
    for number in [1, 2, 3].into_iter().filter(|number| *number != alone) {
        assert!(
            is_fresh(cluster.nodes[&number].view()),
            "node {number} has a quorum"
        );
    }

    cluster.board.heal();
    eventually("fresh again", async || is_fresh(&view)).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_quorum_gets_no_read_lease() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    let node = cluster.nodes[&leader].clone();
    node.renew_lease_now(TIMEOUT).await.unwrap();
    cluster.board.isolate(leader);
    eventually("stale", async || !is_fresh(node.view())).await;
    let proof = node.renew_lease_now(Duration::from_millis(500)).await;
    assert!(proof.is_err(), "a leader does not rely on a lease");
    cluster.end().await;
}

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
async fn a_requested_lease_starts_after_the_request() {
    let cluster = Cluster::of_three().await;
    for number in [1, 2, 3] {
        let node = &cluster.nodes[&number];
        let before = SystemClocks.boot();
        let askers = (0..8).map(|_| node.renew_lease_now(TIMEOUT));
        for answer in futures::future::join_all(askers).await {
            answer.unwrap();
        }
        let as_of = node.view().freshness().unwrap().as_of;
        // The view keeps whole milliseconds, rounded down.
        assert!(as_of >= BootTime(before.0 - before.0 % 1_000_000));
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_new_lease_sees_all_acknowledged_writes() {
    let cluster = Cluster::of_three().await;
    for round in 0..20 {
        let name = format!("owner-{round}");
        cluster.add_owner(1, &name).await;
        for number in [2, 3] {
            cluster.nodes[&number]
                .renew_lease_now(TIMEOUT)
                .await
                .unwrap();
            assert!(
                cluster.knows_owner(number, &name),
                "node {number}, round {round}"
            );
        }
    }
    cluster.end().await;
}

/// A command that sets the lease renewal interval to `tick_ms`, and makes leases outlast any test.
pub(super) fn tick(tick_ms: u64) -> Command {
    const LONG_MS: u64 = 600_000;
    Command::SetSettings(SettingsChange {
        tick_ms: Some(tick_ms),
        freshness_ms: Some(3 * LONG_MS),
        v_default_ms: Some(4 * LONG_MS),
        v_max_ms: Some(4 * LONG_MS),
        epoch_s: Some(100 * LONG_MS / 1_000),
        ..SettingsChange::default()
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shortened_renewal_interval_takes_effect_immediately() {
    let cluster = Cluster::bootstrapped().await;
    let node = &cluster.nodes[&1];
    let proved = &node.inner.read_leases.proved;
    let set = async |tick_ms| {
        let outcome = cluster.command(1, tick(tick_ms)).await.unwrap();
        outcome.verdict.unwrap();
    };
    set(600_000).await;
    let mut current_tick = node.inner.read_leases.current_tick.subscribe();
    let long = current_tick.wait_for(|tick| *tick == Duration::from_millis(600_000));
    tokio::time::timeout(TIMEOUT, long).await.unwrap().unwrap();
    let waited = node.next_read_lease(TIMEOUT).await;
    assert!(
        waited.is_ok(),
        "a caller that waits for a proof does not wait for a long tick"
    );
    let asleep = *proved.borrow();
    set(50).await;
    let mut proofs = proved.subscribe();
    let next = proofs.wait_for(|at| *at > asleep);
    let woken = tokio::time::timeout(TIMEOUT, next).await.is_ok();
    assert!(woken, "at once, and not when the long one is over");
    cluster.end().await;
}
