//! The membership changes only as an admin's command requests, and the next leader completes a
//! change that a lost leader began.

use std::collections::BTreeMap;

use chancery_authority::{Command, Promotion};
use chancery_credential::{NodeNumber, PeerPublicKey};
use openraft::ChangeMembers;

use super::cluster::{Cluster, TIMEOUT, eventually, new_peer_key};
use crate::{ChangeError, Consensus, Departure, MembershipChange, Progress};

fn members(node: &Consensus) -> BTreeMap<u64, bool> {
    let members = node.status().members;
    let seats = members.iter().map(|member| (member.number.0, member.voter));
    seats.collect()
}

fn refused(result: Result<Progress, ChangeError>) -> String {
    match result {
        Err(ChangeError::Refused(why)) => why,
        other => panic!("{other:?}"),
    }
}

async fn ask(node: &Consensus, change: MembershipChange) -> Result<Progress, ChangeError> {
    node.change_membership(change, TIMEOUT).await
}

async fn must(cluster: &Cluster, through: u64, command: Command) {
    let outcome = cluster.command(through, command).await.unwrap();
    assert!(outcome.verdict.is_ok(), "{outcome:?}");
}

/// A holder of a member's peer key can send requests to the leader, as every node does.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_cannot_change_the_membership_without_an_admin_command() {
    let mut cluster = Cluster::of_three().await;
    cluster.join(4).await;
    let leader = cluster.leader().await;
    let other = [1, 2, 3]
        .into_iter()
        .find(|number| *number != leader)
        .unwrap();
    let thief = &cluster.nodes[&4];
    must(&cluster, leader, Command::RevokeNode(NodeNumber(other))).await;
    let before = members(&cluster.nodes[&leader]);
    for change in [
        MembershipChange::Promote(NodeNumber(4)),
        MembershipChange::Demote(NodeNumber(other)),
        MembershipChange::Demote(NodeNumber(leader)),
        MembershipChange::Remove(NodeNumber(other), Departure::Graceful),
        // The node is quarantined, but no command requests its removal.
        MembershipChange::Remove(NodeNumber(other), Departure::Compromised),
        MembershipChange::Transfer(None),
    ] {
        let why = refused(ask(thief, change).await);
        assert!(why.contains("no admin"), "{change:?}: {why}");
        assert!(why.contains("chancery node "), "what to do instead: {why}");
    }
    assert_eq!(members(&cluster.nodes[&leader]), before);

    // Any member may ask whether a change is possible. An admin's command is enough to allow it.
    let promote = MembershipChange::Promote(NodeNumber(4));
    let may = thief.may_change_membership(promote, TIMEOUT).await;
    assert_eq!(may, Ok(Progress::Possible(NodeNumber(4))));
    cluster.promotion(4, Promotion::Voter).await;
    assert_eq!(ask(thief, promote).await, Ok(Progress::Done));
    // After an admin requests the node's demotion, the earlier command no longer allows promotion.
    cluster.promotion(4, Promotion::Learner).await;
    let demote = MembershipChange::Demote(NodeNumber(4));
    assert_eq!(ask(thief, demote).await, Ok(Progress::Done));
    refused(ask(thief, promote).await);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_command_authorizes_only_one_transfer() {
    let cluster = Cluster::of_three().await;
    let first = cluster.leader().await;
    let all = [1, 2, 3];
    let next = all.into_iter().find(|number| *number != first).unwrap();
    let thief = &cluster.nodes[&all
        .into_iter()
        .find(|number| ![first, next].contains(number))
        .unwrap()];
    let to = |number| MembershipChange::Transfer(Some(NodeNumber(number)));
    eventually("it leads, as was requested", async || {
        cluster.promotion(next, Promotion::Leader).await;
        let _ = ask(thief, to(next)).await;
        cluster.leader().await == next
    })
    .await;
    eventually("the other node answers", async || {
        let may = thief.may_change_membership(to(first), TIMEOUT).await;
        may == Ok(Progress::Possible(NodeNumber(first)))
    })
    .await;
    let back = refused(ask(thief, to(first)).await);
    assert!(back.contains("no admin"), "{back}");

    // The node loses the lead by an election, and the same command does not give it back.
    eventually("another leads", async || {
        let trigger = cluster.nodes[&next].inner.raft.trigger();
        let _ = trigger.transfer_leader(first).await;
        cluster.leader().await == first
    })
    .await;
    eventually("the node answers", async || {
        let may = thief.may_change_membership(to(next), TIMEOUT).await;
        may == Ok(Progress::Possible(NodeNumber(next)))
    })
    .await;
    let spent = refused(ask(thief, to(next)).await);
    assert!(spent.contains("no admin"), "{spent}");
    cluster.end().await;
}

/// The leader is lost between the two steps of a change. Without help, both sets of voters would
/// decide together until another change is requested.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_next_leader_completes_an_interrupted_membership_change() {
    let mut cluster = Cluster::of_three().await;
    cluster.join(4).await;
    cluster.join(5).await;
    let old = cluster.leader().await;
    let leader = cluster.nodes[&old].clone();
    // The lock keeps the leader from completing the change by itself.
    let turn = leader.inner.members.turn.lock().await;
    // Add two voters to force joint consensus. Adding one voter would take a single step, which
    // cannot be interrupted halfway.
    let two = std::collections::BTreeSet::from([4, 5]);
    let changing = leader
        .raft()
        .change_membership(ChangeMembers::AddVoterIds(two), true);
    let mut changing = Box::pin(changing);
    let survivor = if old == 1 { 2 } else { 1 };
    // The first poll requests the first step of the change; the second step is never requested.
    assert!(futures::poll!(&mut changing).is_pending());
    eventually("both sets decide", async || {
        cluster.nodes[&survivor].status().joint
    })
    .await;
    let position = || {
        cluster.nodes[&survivor]
            .inner
            .published
            .position
            .read()
            .membership
            .clone()
    };
    eventually("that is decided", async || {
        position().membership().get_joint_config().len() == 2
    })
    .await;
    cluster.board.isolate(old);
    drop(changing);
    drop(turn);

    let next = cluster.leader_among(old).await;
    for number in (1..=5).filter(|number| *number != old) {
        eventually("one set decides", async || {
            let status = cluster.nodes[&number].status();
            !status.joint && status.members.iter().filter(|member| member.voter).count() == 5
        })
        .await;
    }
    cluster.add_owner(next, "after").await;
    cluster.board.heal();
    cluster.end().await;
}

/// Node 2 cannot reconnect with its new key until the change commits, and with two voters the
/// commit needs node 2.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_two_voters_replacing_a_key_requires_demoting_the_node_first() {
    let mut cluster = Cluster::bootstrapped().await;
    cluster.join(2).await;
    cluster.promote(2).await;
    let enrol = MembershipChange::Enrol(NodeNumber(2));
    eventually("node 1 leads", async || {
        let trigger = cluster.nodes[&2].inner.raft.trigger();
        let _ = trigger.transfer_leader(1).await;
        cluster.leader().await == 1
    })
    .await;
    must(&cluster, 1, Command::RevokeNode(NodeNumber(2))).await;
    let may = cluster.nodes[&1]
        .may_change_membership(enrol, TIMEOUT)
        .await;
    let why = refused(may);
    assert!(
        why.contains(
            "node 2 reconnects with its new key it would have 2 voters of which 1 answers"
        ) && why.ends_with("first promote another node, or demote node 2"),
        "{why}"
    );
    // The key is not replaced even after the command was given, and nothing stalls.
    let key = new_peer_key();
    let identity = crate::PeerIdentity::from_pkcs8(&key).unwrap();
    let readmit = Command::ReadmitNode {
        node: NodeNumber(2),
        peer_key: PeerPublicKey::from_spki(identity.spki()).unwrap(),
    };
    must(&cluster, 1, readmit).await;
    refused(ask(&cluster.nodes[&1], enrol).await);
    cluster.add_owner(1, "still").await;

    cluster.promotion(2, Promotion::Learner).await;
    let demote = MembershipChange::Demote(NodeNumber(2));
    // Enrol twice, to check that repeating the change succeeds.
    for change in [demote, enrol, enrol] {
        eventually("the change is made", async || {
            ask(&cluster.nodes[&1], change).await == Ok(Progress::Done)
        })
        .await;
    }
    cluster.stop(2).await;
    let came = cluster.nodes[&1].status().applied;
    cluster.machines.get_mut(&2).unwrap().key = key;
    cluster.admitted_again(2, came);
    cluster.start(2).await;
    cluster.promote(2).await;
    cluster.add_owner(2, "back").await;
    cluster.end().await;
}
