//! Tests with skewed wall clocks: which time is used, and that suspensions and revocations still
//! succeed.

use chancery_authority::{Answer, Command, State};
use chancery_credential::{NodeNumber, Subject};

use super::cluster::{Cluster, TIMEOUT, eventually};
use crate::{Clocks, MembershipChange, SystemClocks};

const AHEAD_MS: u64 = 3_600_000;

/// Waits until the node cannot obtain a read lease, and returns its reason.
async fn unproved(cluster: &Cluster, number: u64) -> String {
    let node = &cluster.nodes[&number];
    eventually("stale", async || {
        let freshness = node.view().freshness();
        freshness.is_none_or(|freshness| freshness.age(SystemClocks.boot()).is_err())
    })
    .await;
    node.status().unproved.unwrap_or_default()
}

async fn fresh(cluster: &Cluster, number: u64) {
    let node = &cluster.nodes[&number];
    eventually("fresh", async || {
        let freshness = node.view().freshness();
        freshness.is_some_and(|freshness| freshness.age(SystemClocks.boot()).is_ok())
    })
    .await;
}

/// A leader with a skewed clock would check token lifetimes against the wrong time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_clock_is_off_serves_no_more_and_lets_another_lead() {
    let cluster = Cluster::of_three().await;
    let previous = cluster.leader().await;
    let log_time = |number: u64| cluster.nodes[&number].read_state(|state| state.log_time_ms());
    let right = log_time(previous);
    cluster.machines[&previous].clocks.set_ahead(AHEAD_MS);

    let leader = cluster.leader_among(previous).await;
    let reason = unproved(&cluster, previous).await;
    assert!(reason.contains("the clock of node"), "{reason}");
    cluster.add_owner(leader, "meanwhile").await;
    fresh(&cluster, leader).await;
    assert!(log_time(leader).saturating_sub(right) < AHEAD_MS);

    cluster.machines[&previous].clocks.set_ahead(0);
    fresh(&cluster, previous).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_whose_clock_is_off_reports_that_and_stops_serving() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    let other = if leader == 1 { 2 } else { 1 };
    fresh(&cluster, other).await;
    cluster.machines[&other].clocks.set_ahead(AHEAD_MS);
    let reason = unproved(&cluster, other).await;
    assert!(reason.contains("the clock of node"), "{reason}");
    cluster.add_owner(leader, "meanwhile").await;
    let lead = MembershipChange::Transfer(Some(NodeNumber(other)));
    let asked = cluster.nodes[&leader]
        .may_change_membership(lead, TIMEOUT)
        .await;
    let refusal = asked.unwrap_err().to_string();
    assert!(
        refusal.contains("so it cannot become the leader: correct its clock"),
        "{refusal}"
    );

    cluster.machines[&other].clocks.set_ahead(0);
    fresh(&cluster, other).await;
    assert_eq!(
        cluster.leader().await,
        leader,
        "and the lead stays where it was"
    );
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_earlier_of_two_differing_clocks_stamps_commands() {
    let mut cluster = Cluster::of_three().await;
    cluster.add_owner(1, "before").await;
    let leader = cluster.leader().await;
    let [gone, other] = [1, 2, 3]
        .into_iter()
        .filter(|it| *it != leader)
        .collect::<Vec<_>>()[..]
    else {
        panic!("three nodes")
    };
    // With two nodes left, there is no way to know whose clock is wrong.
    cluster.stop(gone).await;
    let log_time = |number: u64| cluster.nodes[&number].read_state(|state| state.log_time_ms());
    let right = log_time(leader);
    cluster.machines[&leader].clocks.set_ahead(AHEAD_MS);
    cluster.add_owner(other, "meanwhile").await;
    assert!(log_time(other).saturating_sub(right) < AHEAD_MS);
    cluster.end().await;
}

/// All clocks were an hour ahead and are right again. The cluster wall clock follows them, and log
/// time does not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suspensions_succeed_after_all_clocks_were_wrong() {
    let cluster = Cluster::of_three().await;
    cluster.add_owner(1, "payments").await;
    let read = |time_ms: fn(&State) -> u64| cluster.nodes[&1].read_state(time_ms);
    let right = read(State::log_time_ms);
    let all = || cluster.machines.values();
    all().for_each(|machine| machine.clocks.set_ahead(AHEAD_MS));
    // These nodes run no maintenance, whose ticks would adjust the cluster wall clock.
    let tick_until = async |what, is_ahead: bool| {
        eventually(what, async || {
            let _ = cluster.command(1, Command::Tick).await;
            is_ahead == (read(State::wall_clock_ms).saturating_sub(right) >= AHEAD_MS / 2)
        })
        .await;
    };
    tick_until("the cluster wall clock is ahead", true).await;
    all().for_each(|machine| machine.clocks.set_ahead(0));

    let subject = Subject::Owner("payments".parse().unwrap());
    let suspending = async {
        for number in [1, 2, 3] {
            for time_ms in [0, SystemClocks.wall_ms(), u64::MAX] {
                let mut proposal = cluster.proposal(Command::Suspend(subject.clone()));
                proposal.request.time_ms = time_ms;
                let outcome = cluster.nodes[&number].propose(proposal, TIMEOUT).await;
                assert_eq!(outcome.unwrap().verdict, Ok(Answer::Nothing), "{time_ms}");
            }
        }
    };
    tokio::join!(
        suspending,
        tick_until("the cluster wall clock is right", false)
    );
    cluster.add_owner(1, "later").await;
    assert!(read(State::log_time_ms).saturating_sub(right) < AHEAD_MS / 2);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_three_differing_clocks_the_median_node_serves_and_suspensions_succeed() {
    let cluster = Cluster::of_three().await;
    cluster.add_owner(1, "payments").await;
    cluster.machines[&2].clocks.set_ahead(3_000);
    cluster.machines[&3].clocks.set_ahead(6_000);
    for number in [1, 3] {
        let reason = unproved(&cluster, number).await;
        assert!(reason.contains("the clock of node"), "{reason}");
    }
    fresh(&cluster, 2).await;
    let subject = Subject::Owner("payments".parse().unwrap());
    for number in [1, 2, 3] {
        let suspend = Command::Suspend(subject.clone());
        let outcome = cluster.command(number, suspend).await.unwrap();
        assert_eq!(outcome.verdict, Ok(Answer::Nothing));
    }
    cluster.end().await;
}
