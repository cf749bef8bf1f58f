//! One request is applied once, however often and by whichever way it arrives, and every copy gets
//! the outcome of the first.

use std::time::Duration;

use chancery_authority::{Command, Reason};
use chancery_credential::Subject;
use tokio::task::JoinHandle;

use super::cluster::{Cluster, TIMEOUT, eventually};
use crate::{Consensus, Outcome, Proposal, ProposeError};

/// How far apart requests are dated whose order matters across a change of leader. Log time stands
/// still during the change, so a request can count as that much earlier than it was made.
const APART_MS: u64 = 20_000;

fn subject(name: &str) -> Subject {
    Subject::Owner(name.parse().unwrap())
}

fn suspend(name: &str) -> Command {
    Command::Suspend(subject(name))
}

fn resume(name: &str) -> Command {
    Command::Resume(subject(name))
}

/// Sends a request through a node until its outcome is known, as a client does.
async fn propose_until_known(node: &Consensus, proposal: &Proposal) -> Outcome {
    loop {
        match node.propose(proposal.clone(), TIMEOUT).await {
            Ok(outcome) => return outcome,
            Err(ProposeError::Unknown(_)) => {}
            Err(error) => panic!("{error}"),
        }
    }
}

impl Cluster {
    async fn propose_until_known(&self, number: u64, proposal: &Proposal) -> Outcome {
        propose_until_known(&self.nodes[&number], proposal).await
    }

    /// Sends a request through node `number` on a separate task, and retries until its outcome is
    /// known.
    fn send(&self, number: u64, proposal: &Proposal) -> JoinHandle<Outcome> {
        let (node, proposal) = (self.nodes[&number].clone(), proposal.clone());
        tokio::spawn(async move { propose_until_known(&node, &proposal).await })
    }

    /// A node that does not lead.
    async fn follower(&self) -> u64 {
        let leader = self.leader().await;
        let mut all = self.nodes.keys().copied();
        all.find(|number| *number != leader).unwrap()
    }

    /// Makes a node other than `not` the new leader.
    async fn lead_elsewhere(&self, not: u64) {
        let old = self.leader_among(not).await;
        let mut all = self.nodes.keys().copied();
        let new = all.find(|number| ![old, not].contains(number)).unwrap();
        eventually("another leads", async || {
            let leader = self.leader_among(not).await;
            if leader == old {
                let trigger = self.nodes[&old].inner.raft.trigger();
                let _ = trigger.transfer_leader(new).await;
            }
            leader != old
        })
        .await;
    }

    /// Whether the owner is suspended. All nodes must agree once they have caught up.
    async fn is_suspended(&self, name: &str) -> bool {
        let mut reported = Vec::new();
        for number in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.caught_up(number).await;
            let node = &self.nodes[&number];
            reported.push(node.read_state(|state| state.is_suspended(&subject(name))));
        }
        assert!(
            reported.windows(2).all(|pair| pair[0] == pair[1]),
            "{reported:?}"
        );
        reported[0]
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resume_that_was_held_up_does_not_undo_a_later_suspension() {
    let cluster = Cluster::of_three().await;
    cluster.add_owner(1, "payments").await;
    cluster.command(1, suspend("payments")).await.unwrap();

    // The request goes through a node that is cut off, which keeps trying to forward it.
    let cut_off = cluster.follower().await;
    cluster.caught_up(cut_off).await;
    cluster.board.isolate(cut_off);
    let request = cluster.proposal(resume("payments"));
    let held_up = cluster.send(cut_off, &request);

    // The client gets no answer and tries another node. Then the owner is suspended again.
    let leader = cluster.leader_among(cut_off).await;
    let first = cluster.propose_until_known(leader, &request).await;
    assert!(first.verdict.is_ok());
    let suspended = cluster.command(leader, suspend("payments")).await.unwrap();
    assert!(suspended.revision > first.revision);
    assert!(!held_up.is_finished(), "it was still on its way");

    cluster.board.heal();
    let late = held_up.await.unwrap();
    assert_eq!(late, first, "answered with what was decided the first time");
    assert!(cluster.is_suspended("payments").await);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resume_that_was_held_up_for_too_long_is_refused() {
    /// Longer than a request id is valid.
    const LATE_MS: u64 = 61_000;
    let cluster = Cluster::of_three().await;
    cluster.add_owner(1, "payments").await;

    let cut_off = cluster.follower().await;
    cluster.caught_up(cut_off).await;
    cluster.board.isolate(cut_off);
    // When it arrives, it is no longer known whether the request was decided before.
    let held_up = cluster.send(cut_off, &cluster.proposal(resume("payments")));

    for machine in cluster.machines.values() {
        machine.clocks.set_ahead(LATE_MS);
    }
    let leader = cluster.leader_among(cut_off).await;
    let mut suspension = cluster.proposal(suspend("payments"));
    suspension.request.time_ms += LATE_MS;
    cluster
        .propose_until_known(leader, &suspension)
        .await
        .verdict
        .unwrap();

    cluster.board.heal();
    let late = held_up.await.unwrap();
    assert_eq!(late.verdict.unwrap_err().reason(), Reason::RequestTooOld);
    assert!(cluster.is_suspended("payments").await);
    cluster.end().await;
}

/// What happened to the first attempt.
#[derive(Debug, Clone, Copy, PartialEq)]
enum First {
    /// Applied through the leader; its answer was lost.
    LostAtTheLeader,
    /// Applied through a follower; its answer was lost.
    LostOnTheWay,
    /// Held up in a node that is cut off until the end.
    HeldUp,
}

/// What happens between the first attempt and the end.
#[derive(Debug, Clone, Copy)]
struct Script {
    first: First,
    /// The client sends the request again, through another node, before the suspension.
    retried: bool,
    /// Whether the leader changes between the first attempt and the retry.
    leader_before: bool,
    leader_after: bool,
}

fn scripts() -> Vec<Script> {
    let mut all = Vec::new();
    for first in [First::LostAtTheLeader, First::LostOnTheWay, First::HeldUp] {
        for choices in 0..8_u8 {
            all.push(Script {
                first,
                retried: choices & 1 != 0,
                leader_before: choices & 2 != 0,
                leader_after: choices & 4 != 0,
            });
        }
    }
    all
}

/// Suspends an owner, resumes it by the request in question, and suspends it again. The request
/// then arrives once more through every node. Whatever the script, the request has one outcome, and
/// the second suspension, which was requested later, stays in effect.
async fn play(cluster: &Cluster, script: Script, name: &str) {
    cluster.add_owner(1, name).await;
    cluster.command(1, suspend(name)).await.unwrap();
    let mut request = cluster.proposal(resume(name));
    request.request.time_ms += APART_MS;
    let follower = cluster.follower().await;
    cluster.caught_up(follower).await;

    let mut answers = Vec::new();
    let mut held_up = None;
    match script.first {
        First::LostAtTheLeader => drop(
            cluster
                .propose_until_known(cluster.leader().await, &request)
                .await,
        ),
        First::LostOnTheWay => drop(cluster.propose_until_known(follower, &request).await),
        First::HeldUp => {
            cluster.board.isolate(follower);
            held_up = Some(cluster.send(follower, &request));
        }
    }
    // The node that is cut off cannot lead. Which other node does not lead makes no difference.
    if script.leader_before {
        cluster.lead_elsewhere(follower).await;
    }
    if script.retried {
        let other = cluster.leader_among(follower).await;
        answers.push(cluster.propose_until_known(other, &request).await);
    }
    let leader = cluster.leader_among(follower).await;
    let mut suspension = cluster.proposal(suspend(name));
    suspension.request.time_ms += 2 * APART_MS;
    let suspension = cluster.propose_until_known(leader, &suspension).await;
    if script.leader_after {
        cluster.lead_elsewhere(follower).await;
    }
    cluster.board.heal();
    if let Some(held_up) = held_up {
        answers.push(held_up.await.unwrap());
    }
    for number in [1, 2, 3] {
        answers.push(cluster.propose_until_known(number, &request).await);
    }

    let first = answers[0].clone();
    assert!(
        answers.iter().all(|answer| *answer == first),
        "{script:?}: {answers:?}"
    );
    let carried_out_before = script.first != First::HeldUp || script.retried;
    match first.verdict {
        Ok(_) => assert!(
            carried_out_before && first.revision < suspension.revision,
            "{script:?}: {first:?}"
        ),
        Err(rejection) => {
            assert!(!carried_out_before, "{script:?}: {rejection}");
            assert_eq!(rejection.reason(), Reason::AskedBefore);
        }
    }
    assert!(cluster.is_suspended(name).await, "{script:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn however_a_request_arrives_it_is_carried_out_once() {
    let cluster = Cluster::of_three().await;
    for (number, script) in scripts().into_iter().enumerate() {
        let name = format!("owner-{number}");
        let played = play(&cluster, script, &name);
        // The message names a script that hangs.
        let limit = Duration::from_secs(120);
        let ended = tokio::time::timeout(limit, played).await;
        assert!(ended.is_ok(), "{script:?} did not end");
    }
    cluster.end().await;
}

/// Copies are sent through every node at once, while the leader changes. The first copy to arrive
/// counts, and all get its outcome.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_retries_during_a_leader_change_are_applied_once() {
    let cluster = Cluster::of_three().await;
    for round in 0..5 {
        let name = format!("owner-{round}");
        cluster.add_owner(1, &name).await;
        cluster.command(1, suspend(&name)).await.unwrap();
        let mut request = cluster.proposal(resume(&name));
        request.request.time_ms += APART_MS;
        let mut copies = Vec::new();
        for number in [1, 2, 3, 1, 2, 3] {
            copies.push(cluster.send(number, &request));
        }
        cluster.lead_elsewhere(0).await;
        for number in [1, 2, 3] {
            copies.push(cluster.send(number, &request));
        }
        let mut outcomes = Vec::new();
        for copy in copies {
            outcomes.push(copy.await.unwrap());
        }
        assert!(outcomes[0].verdict.is_ok(), "{outcomes:?}");
        assert!(
            outcomes.iter().all(|outcome| *outcome == outcomes[0]),
            "{outcomes:?}"
        );
        assert!(!cluster.is_suspended(&name).await);
    }
    cluster.end().await;
}
