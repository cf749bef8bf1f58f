//! Tests of graceful removal, removal of lost nodes, and readmission with a new key.

use std::time::Duration;

use chancery_authority::{Command, Promotion, SettingsChange};
use chancery_credential::{KeyThumbprint, NodeNumber, PeerPublicKey};

use super::cluster::{Cluster, TIMEOUT, eventually, new_peer_key};
use crate::{
    ChangeError, Clocks, Consensus, Departure, MembershipChange, Progress, ProposeError,
    SystemClocks,
};

fn is_fresh(node: &Consensus) -> bool {
    let now = SystemClocks.boot();
    node.view()
        .freshness()
        .is_some_and(|freshness| freshness.age(now).is_ok())
}

fn other_than(number: u64) -> u64 {
    if number == 1 { 2 } else { 1 }
}

fn removal(number: u64, how: Departure) -> MembershipChange {
    MembershipChange::Remove(NodeNumber(number), how)
}

/// Removes a node, and retries until that is done. Returns whether it had to wait on the way.
async fn removed(through: &Consensus, number: u64, how: Departure) -> bool {
    let mut waited = false;
    loop {
        match through
            .change_membership(removal(number, how), TIMEOUT)
            .await
        {
            Ok(Progress::Done) => return waited,
            Ok(Progress::Waits(wait)) => {
                waited = true;
                tokio::time::sleep(wait).await;
            }
            Err(ChangeError::Unknown(_)) => {}
            other => panic!("{other:?}"),
        }
    }
}

fn members(node: &Consensus) -> Vec<(u64, bool)> {
    let members = node.status().members;
    members
        .iter()
        .map(|member| (member.number.0, member.voter))
        .collect()
}

/// The command that completes the removal of a node, with the current key of its machine.
fn final_removal(cluster: &Cluster, number: u64) -> Command {
    let spki = cluster.machines[&number].identity().spki().to_vec();
    Command::RemoveNode {
        node: NodeNumber(number),
        key: KeyThumbprint::of_spki(&spki),
    }
}

async fn must(cluster: &Cluster, through: u64, command: Command) {
    let outcome = cluster.command(through, command).await.unwrap();
    assert!(outcome.verdict.is_ok(), "{outcome:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_leader_transfers_leadership_stops_serving_and_learns_of_its_removal() {
    let cluster = Cluster::of_three().await;
    let leaving = cluster.leader().await;
    let other = other_than(leaving);
    let (node, through) = (&cluster.nodes[&leaving], &cluster.nodes[&other]);
    eventually("fresh", async || is_fresh(node)).await;

    let early = through
        .change_membership(removal(leaving, Departure::Graceful), TIMEOUT)
        .await;
    assert!(
        matches!(&early, Err(ChangeError::Refused(why)) if why.contains("no admin")),
        "{early:?}"
    );
    must(&cluster, other, Command::RetireNode(NodeNumber(leaving))).await;
    let waited = removed(through, leaving, Departure::Graceful).await;
    assert!(waited, "it may have served until then");
    assert!(!is_fresh(node), "nothing it could accept is outstanding");
    assert_ne!(cluster.leader_among(leaving).await, leaving);
    eventually("two voters", async || members(through).len() == 2).await;
    assert!(!members(through).contains(&(leaving, true)));

    // Until the removal is recorded, its peers treat the node as unknown, not as removed.
    let unsaid = tokio::time::timeout(Duration::from_millis(500), node.removed()).await;
    assert!(unsaid.is_err(), "{unsaid:?}");
    must(&cluster, other, final_removal(&cluster, leaving)).await;
    let report = tokio::time::timeout(TIMEOUT, node.removed()).await;
    assert_eq!(report.unwrap().node, NodeNumber(leaving));
    cluster.add_owner(other, "after").await;
    assert!(!cluster.knows_owner(leaving, "after"));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_removed_as_lost_does_not_disrupt_the_cluster_when_it_returns() {
    let mut cluster = Cluster::of_three().await;
    let lost = 3;
    let answers = cluster.nodes[&1]
        .may_change_membership(removal(lost, Departure::Lost), TIMEOUT)
        .await;
    assert!(
        matches!(&answers, Err(ChangeError::Refused(why)) if why.contains("not lost")),
        "{answers:?}"
    );
    cluster.stop(lost).await;
    eventually("it is silent", async || {
        let through = &cluster.nodes[&1];
        let may = through.may_change_membership(removal(lost, Departure::Lost), TIMEOUT);
        may.await == Ok(Progress::Possible(NodeNumber(lost)))
    })
    .await;
    let last = cluster.nodes[&1]
        .may_change_membership(removal(2, Departure::Graceful), TIMEOUT)
        .await;
    let Err(ChangeError::Refused(why)) = last else {
        panic!("{last:?}");
    };
    assert!(
        why.starts_with(
            "the cluster has 3 voters of which 2 answer; without node 2 it would have 2 voters of \
             which 1 answers, and 2 are needed"
        ),
        "{why}"
    );

    must(&cluster, 1, Command::RetireNode(NodeNumber(lost))).await;
    removed(&cluster.nodes[&1], lost, Departure::Lost).await;
    must(&cluster, 1, final_removal(&cluster, lost)).await;
    eventually("two voters", async || {
        members(&cluster.nodes[&1]) == [(1, true), (2, true)]
    })
    .await;

    // The node does not know of its removal, and would stand for election.
    cluster.start(lost).await;
    let report = tokio::time::timeout(TIMEOUT, cluster.nodes[&lost].removed()).await;
    let report = report.unwrap();
    assert_eq!(report.by, [NodeNumber(1), NodeNumber(2)], "one could lie");
    assert!(!is_fresh(&cluster.nodes[&lost]));
    cluster.add_owner(2, "undisturbed").await;
    assert!(!cluster.knows_owner(lost, "undisturbed"));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_node_comes_back_with_another_key() {
    let mut cluster = Cluster::of_three().await;
    let through = cluster.leader_among(3).await;
    cluster.replace_key(through, 3).await;
    let enrol = MembershipChange::Enrol(NodeNumber(3));
    for _ in 0..2 {
        let enrolled = cluster.nodes[&through]
            .change_membership(enrol, TIMEOUT)
            .await;
        assert_eq!(enrolled, Ok(Progress::Done));
    }
    let known = cluster.nodes[&through].status();
    let record = known
        .members
        .iter()
        .find(|member| member.number.0 == 3)
        .unwrap();
    assert!(record.voter, "its vote is as it was");
    assert_eq!(record.record, cluster.machines[&3].record());

    cluster.start(3).await;
    eventually("fresh", async || is_fresh(&cluster.nodes[&3])).await;
    cluster.add_owner(3, "back").await;
    cluster.end().await;
}

/// An admin readmits a node whose key was stolen. From that command on the old key authorizes
/// nothing, although the membership maps it until the node is enrolled again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_still_uses_its_old_peer_key_is_refused() {
    let cluster = Cluster::of_three().await;
    let through = cluster.leader_among(3).await;
    must(&cluster, through, Command::RevokeNode(NodeNumber(3))).await;
    let new = crate::PeerIdentity::from_pkcs8(&new_peer_key()).unwrap();
    let readmit = Command::ReadmitNode {
        node: NodeNumber(3),
        peer_key: PeerPublicKey::from_spki(new.spki()).unwrap(),
    };
    must(&cluster, through, readmit).await;

    let stolen = &cluster.nodes[&3];
    let command = cluster.proposal(super::cluster::owner("stolen"));
    let answer = stolen.propose(command, TIMEOUT).await;
    assert!(
        matches!(answer, Err(ProposeError::Refused(_))),
        "{answer:?}"
    );
    let promote = MembershipChange::Promote(NodeNumber(2));
    let asked = stolen.change_membership(promote, TIMEOUT).await;
    assert!(asked.is_err(), "{asked:?}");
    eventually("no proof", async || !is_fresh(stolen)).await;
    cluster.caught_up(through).await;
    assert!(!cluster.knows_owner(through, "stolen"));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfers_to_the_requested_node_and_a_demoted_leader_keeps_replicating() {
    let cluster = Cluster::of_three().await;
    for to in [2, 3, 1] {
        let asked = MembershipChange::Transfer(Some(NodeNumber(to)));
        let through = &cluster.nodes[&other_than(to)];
        eventually("handed over", async || {
            cluster.promotion(to, Promotion::Leader).await;
            through.change_membership(asked, TIMEOUT).await == Ok(Progress::Done)
                && through.status().leader == Some(NodeNumber(to))
        })
        .await;
    }
    let leader = cluster.leader().await;
    let other = &cluster.nodes[&other_than(leader)];
    cluster.promotion(leader, Promotion::Learner).await;
    let demote = MembershipChange::Demote(NodeNumber(leader));
    eventually("demoted", async || {
        other.change_membership(demote, TIMEOUT).await == Ok(Progress::Done)
    })
    .await;
    eventually("a learner", async || {
        members(other).contains(&(leader, false))
    })
    .await;
    cluster.add_owner(other_than(leader), "seen").await;
    cluster.caught_up(leader).await;
    assert!(cluster.knows_owner(leader, "seen"), "as a learner");
    eventually("fresh", async || is_fresh(&cluster.nodes[&leader])).await;
    cluster.end().await;
}

/// A read lease may exist from before the lease duration was lowered. A leader that was elected
/// later does not know of it, and waits for it all the same.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_waits_for_leases_granted_before_the_duration_was_lowered() {
    let mut cluster = Cluster::of_three().await;
    let long = cluster.bootstrap().settings;
    let shorter = Command::SetSettings(SettingsChange {
        freshness_ms: Some(4_100),
        ..SettingsChange::default()
    });
    must(&cluster, 1, shorter).await;
    for number in [1, 2, 3] {
        cluster.caught_up(number).await;
    }
    for number in [1, 2, 3] {
        cluster.stop(number).await;
    }
    for number in [1, 2, 3] {
        cluster.start(number).await;
    }
    let leader = cluster.leader().await;
    let leaving = other_than(leader);
    must(&cluster, leader, Command::RetireNode(NodeNumber(leaving))).await;
    let mut first = None;
    eventually("it waits", async || {
        let change = removal(leaving, Departure::Graceful);
        let asked = cluster.nodes[&leader]
            .change_membership(change, TIMEOUT)
            .await;
        first = asked.ok();
        first.is_some()
    })
    .await;
    let w = Duration::from_millis(long.w_ms());
    assert_eq!(first, Some(Progress::Waits(w)), "from its first look");
    cluster.end().await;
}

/// Nodes are removed one at a time: the lower node number goes first, and the other follows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_concurrent_removals_both_complete() {
    let mut cluster = Cluster::of_three().await;
    for number in [4, 5] {
        cluster.join(number).await;
    }
    for number in [4, 5] {
        must(&cluster, 1, Command::RetireNode(NodeNumber(number))).await;
    }
    let leave = async |through: u64, number: u64| {
        let change = removal(number, Departure::Graceful);
        let mut waited_for_the_other = false;
        loop {
            let node = &cluster.nodes[&through];
            match node.change_membership(change, TIMEOUT).await {
                Ok(Progress::Done) => break,
                Ok(Progress::Waits(wait)) => tokio::time::sleep(wait).await,
                Err(ChangeError::Refused(why))
                    if why.contains("one node can be removed at a time") =>
                {
                    waited_for_the_other = true;
                    tokio::task::yield_now().await;
                }
                // On a busy machine, a node may briefly appear unresponsive.
                Err(ChangeError::Refused(why)) if why.contains("does not answer") => {}
                Err(ChangeError::NotYet(_) | ChangeError::Unknown(_)) => {}
                other => panic!("{other:?}"),
            }
        }
        must(&cluster, through, final_removal(&cluster, number)).await;
        waited_for_the_other
    };
    let (four, five) = tokio::join!(leave(1, 4), leave(2, 5));
    assert!(!four && five, "the lower number goes first");
    for number in [1, 2, 3] {
        eventually("three voters and nobody else", async || {
            members(&cluster.nodes[&number]) == [(1, true), (2, true), (3, true)]
        })
        .await;
    }
    let gone = |number| {
        let node = NodeNumber(number);
        cluster.nodes[&1].read_state(|state| state.node(node).unwrap().removed_at.is_some())
    };
    assert!(gone(4) && gone(5));
    cluster.end().await;
}
