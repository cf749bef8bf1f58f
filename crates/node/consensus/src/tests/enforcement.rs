//! A change is reported as enforced when no node can serve without it, and not before.

use std::time::Duration;

use chancery_authority::{Command, SettingsChange};
use chancery_credential::{NodeNumber, Revision};

use super::cluster::{Cluster, TIMEOUT, eventually, owner};
use crate::{
    Clocks, Enforcement, EnforcementState, MembershipChange, SystemClocks, Wait,
    enforcement::{Process, Report},
};

/// A command that sets the lease renewal interval to `tick_ms`, and makes leases outlast any test.
fn tick(tick_ms: u64) -> Command {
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

/// A timeout that never elapses: the answer must arrive as soon as the change is enforced.
const LONG: Duration = Duration::from_secs(3600);

async fn enforced(cluster: &Cluster, asked_of: u64, revision: Revision) -> Enforcement {
    let enforcement = cluster.nodes[&asked_of].enforcement(revision, Wait::Nodes, LONG);
    let enforcement = tokio::time::timeout(TIMEOUT, enforcement).await.unwrap();
    assert_eq!(
        enforcement.state,
        EnforcementState::Enforced,
        "{enforcement:?}"
    );
    assert_eq!(enforcement.waiting_for, []);
    enforcement
}

/// The current enforcement state, without waiting.
async fn so_far(cluster: &Cluster, asked_of: u64, revision: Revision) -> Enforcement {
    let node = &cluster.nodes[&asked_of];
    node.enforcement(revision, Wait::Nodes, Duration::ZERO)
        .await
}

fn serves(cluster: &Cluster, number: u64) -> bool {
    let freshness = cluster.nodes[&number].view().freshness();
    freshness.is_some_and(|freshness| freshness.age(SystemClocks.boot()).is_ok())
}

async fn everybody_serves(cluster: &Cluster) {
    for number in cluster.nodes.keys() {
        eventually("it serves", async || serves(cluster, *number)).await;
    }
}

/// Waits until no lease from an earlier term delays enforcement: those have expired, or all nodes
/// have reported.
async fn settled(cluster: &Cluster) {
    everybody_serves(cluster).await;
    let revision = cluster.add_owner(1, "settled").await;
    enforced(cluster, 1, revision).await;
}

/// Sets the lease renewal interval to ten minutes, so that no lease is renewed during the test.
async fn stop_lease_renewals(cluster: &Cluster) {
    let outcome = cluster.command(1, tick(600_000)).await.unwrap();
    outcome.verdict.unwrap();
    for number in [1, 2, 3] {
        let current_tick = &cluster.nodes[&number].inner.read_leases.current_tick;
        let mut current_tick = current_tick.subscribe();
        let long = current_tick.wait_for(|tick| *tick == Duration::from_millis(600_000));
        tokio::time::timeout(TIMEOUT, long).await.unwrap().unwrap();
    }
}

fn another_than(number: u64) -> u64 {
    if number == 1 { 2 } else { 1 }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_reports_enforcement_only_after_all_nodes_applied_the_change() {
    let cluster = Cluster::of_three().await;
    settled(&cluster).await;
    for through in [1, 2, 3] {
        let name = format!("owner-{through}");
        let mut proposal = cluster.proposal(owner(&name));
        proposal.awaited = true;
        let node = &cluster.nodes[&through];
        let outcome = node.propose(proposal, TIMEOUT).await.unwrap();
        let enforcement = enforced(&cluster, through, outcome.revision).await;
        assert_eq!(enforcement.waited_out, []);
        for number in [1, 2, 3] {
            assert!(cluster.knows_owner(number, &name), "node {number}");
        }
        enforced(&cluster, another_than(through), outcome.revision).await;
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enforcement_waits_for_a_partitioned_nodes_lease_to_expire() {
    let cluster = Cluster::of_three().await;
    settled(&cluster).await;
    let leader = cluster.leader().await;
    let alone = another_than(leader);
    cluster.board.isolate(alone);
    let revision = cluster.add_owner(leader, "without-it").await;
    let enforcement = so_far(&cluster, leader, revision).await;
    if serves(&cluster, alone) {
        assert_eq!(enforcement.state, EnforcementState::Committed);
        assert!(
            enforcement.waiting_for.contains(&NodeNumber(alone)),
            "{enforcement:?}"
        );
        assert!(enforcement.at_most.is_some());
    }
    let enforcement = enforced(&cluster, leader, revision).await;
    assert!(!serves(&cluster, alone), "it could have served without it");
    assert_eq!(enforcement.waited_out, [NodeNumber(alone)]);

    let later = cluster.add_owner(leader, "later").await;
    let enforcement = enforced(&cluster, leader, later).await;
    assert_eq!(
        enforcement.waited_out,
        [],
        "a node that has been down for long is not waited for"
    );
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_waits_for_the_lost_leaders_lease_to_expire() {
    let cluster = Cluster::of_three().await;
    settled(&cluster).await;
    let lost = cluster.leader().await;
    cluster.board.isolate(lost);
    let survivor = another_than(lost);
    let revision = cluster.add_owner(survivor, "after").await;
    let enforcement = enforced(&cluster, survivor, revision).await;
    assert!(!serves(&cluster, lost), "it could have served without it");
    assert_eq!(enforcement.waited_out, [NodeNumber(lost)]);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enforcement_does_not_wait_for_a_restarted_nodes_old_lease() {
    let mut cluster = Cluster::of_three().await;
    settled(&cluster).await;
    let leader = cluster.leader().await;
    let restarted = another_than(leader);
    cluster.stop(restarted).await;
    let revision = cluster.add_owner(leader, "meanwhile").await;
    cluster.start(restarted).await;
    let enforcement = enforced(&cluster, leader, revision).await;
    // On a slow machine its lease may have expired before the restart was complete.
    if !enforcement.waited_out.is_empty() {
        assert_eq!(enforcement.waited_out, [NodeNumber(restarted)]);
    }
    eventually("it serves again", async || serves(&cluster, restarted)).await;
    let later = cluster.add_owner(leader, "later").await;
    assert_eq!(enforced(&cluster, leader, later).await.waited_out, []);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_released_its_leases_does_not_delay_enforcement() {
    let mut cluster = Cluster::of_three().await;
    settled(&cluster).await;
    let leader = cluster.leader().await;
    let leaves = another_than(leader);
    cluster.nodes[&leaves].release_leadership_and_leases().await;
    assert!(!serves(&cluster, leaves), "it serves nothing from then on");
    let revision = cluster.add_owner(leader, "first").await;
    let enforcement = so_far(&cluster, leader, revision).await;
    assert!(
        !enforcement.waiting_for.contains(&NodeNumber(leaves)),
        "{enforcement:?}"
    );
    cluster.stop(leaves).await;
    let revision = cluster.add_owner(leader, "second").await;
    let enforcement = enforced(&cluster, leader, revision).await;
    assert_eq!(enforcement.waited_out, []);

    cluster.start(leaves).await;
    eventually("it serves again", async || serves(&cluster, leaves)).await;
    assert!(cluster.knows_owner(leaves, "second"));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_graceful_leader_shutdown_does_not_delay_enforcement() {
    let mut cluster = Cluster::of_three().await;
    settled(&cluster).await;
    let leaves = cluster.leader().await;
    cluster.nodes[&leaves].release_leadership_and_leases().await;
    let next = cluster.leader_among(leaves).await;
    assert_ne!(next, leaves);
    cluster.stop(leaves).await;
    let revision = cluster.add_owner(next, "after").await;
    let enforcement = enforced(&cluster, next, revision).await;
    assert_eq!(enforcement.waited_out, []);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_uncommitted_revision_is_never_reported_as_enforced() {
    let cluster = Cluster::of_three().await;
    settled(&cluster).await;
    let leader = cluster.leader().await;
    let beyond = Revision(cluster.nodes[&leader].status().last_log.0 + 1_000);
    let node = &cluster.nodes[&leader];
    let enforcement = node
        .enforcement(beyond, Wait::Nodes, Duration::from_millis(200))
        .await;
    assert_eq!(enforcement.state, EnforcementState::Unknown);

    let cut_off = another_than(leader);
    cluster.board.isolate(cut_off);
    let revision = cluster.add_owner(leader, "without-it").await;
    let enforcement = so_far(&cluster, cut_off, revision).await;
    assert_eq!(
        enforcement.state,
        EnforcementState::Unknown,
        "it cannot know"
    );
    enforced(&cluster, leader, revision).await;
    cluster.board.heal();
    enforced(&cluster, cut_off, revision).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_report_awaited_changes_without_waiting_for_a_lease_renewal() {
    let cluster = Cluster::of_three().await;
    settled(&cluster).await;
    stop_lease_renewals(&cluster).await;
    let through = another_than(cluster.leader().await);
    let revision = cluster.add_owner(through, "said-at-once").await;
    let enforcement = enforced(&cluster, through, revision).await;
    assert_eq!(enforcement.waited_out, []);
    cluster.end().await;
}

/// Read leases go only to the latest process of a node, and an attacker with a stolen key can claim
/// to be later than any.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reports_sent_with_a_stolen_key_do_not_lock_out_the_rekeyed_node() {
    let mut cluster = Cluster::of_three().await;
    settled(&cluster).await;
    let leader = cluster.leader().await;
    let robbed = another_than(leader);
    let later_than_any = Report {
        process: Process {
            incarnation: u64::MAX,
            start: 1,
            random: 1,
        },
        applied: Revision(0),
        verifiers: None,
        gateways: None,
    };
    for node in cluster.nodes.values() {
        let enforcement = &node.inner.read_leases.enforcement;
        enforcement.record_report(NodeNumber(robbed), later_than_any);
    }
    eventually("it is kept out", async || !serves(&cluster, robbed)).await;

    cluster.replace_key(leader, robbed).await;
    let enrol = MembershipChange::Enrol(NodeNumber(robbed));
    eventually("it is enrolled", async || {
        let enrolled = cluster.nodes[&leader].change_membership(enrol, TIMEOUT);
        enrolled.await.is_ok()
    })
    .await;
    cluster.start(robbed).await;
    eventually("it serves again", async || serves(&cluster, robbed)).await;
    cluster.end().await;
}

/// A new leader starts timing the expiry of earlier leaders' leases as soon as its term begins.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_starts_its_ledger_before_the_first_lease_request() {
    let cluster = Cluster::of_three().await;
    settled(&cluster).await;
    stop_lease_renewals(&cluster).await;
    let next = another_than(cluster.leader().await);
    eventually("another leads", async || {
        let leader = cluster.leader().await;
        let trigger = cluster.nodes[&leader].inner.raft.trigger();
        let _ = trigger.transfer_leader(next).await;
        leader == next
    })
    .await;
    let node = &cluster.nodes[&next];
    eventually("its table has begun", async || {
        let table = node.inner.read_leases.enforcement.ledger.lock();
        table.is_of(node.status().term)
    })
    .await;
    cluster.end().await;
}

/// Verifiers rely on a node's answers for longer than the node itself can serve.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verifiers_of_a_dead_node_are_awaited_beyond_its_lease() {
    let cluster = Cluster::of_three().await;
    let longer = Command::SetSettings(SettingsChange {
        v_max_ms: Some(60_000),
        ..SettingsChange::default()
    });
    let outcome = cluster.command(1, longer).await.unwrap();
    outcome.verdict.unwrap();
    settled(&cluster).await;
    let leader = cluster.leader().await;
    cluster.board.isolate(another_than(leader));
    let revision = cluster.add_owner(leader, "without-it").await;
    enforced(&cluster, leader, revision).await;
    let enforcement = cluster.nodes[&leader].enforcement(revision, Wait::Verifiers, Duration::ZERO);
    let enforcement = enforcement.await;
    assert_eq!(enforcement.state, EnforcementState::Enforced);
    assert!(!enforcement.verifiers, "{enforcement:?}");
    cluster.end().await;
}
