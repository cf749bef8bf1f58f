//! Commands that can only be rejected are rejected before the log, and do not fill it.

use std::time::Duration;

use chancery_authority::{AgentSpec, Answer, Command, Reason};
use chancery_credential::{KeyThumbprint, NodeNumber, Subject};
use futures::future::join_all;

use super::cluster::{Cluster, TIMEOUT, eventually, owner};
use crate::{Outcome, Proposal, ProposeError};

fn agent(name: &str) -> chancery_credential::SpiffeId {
    format!("spiffe://example.org/{name}").parse().unwrap()
}

fn register(name: &str) -> Command {
    let key = KeyThumbprint::of_spki(name.as_bytes());
    let spec = AgentSpec::new(agent(name), "alice".parse().unwrap(), key);
    Command::RegisterAgent(spec)
}

impl Cluster {
    async fn propose(&self, number: u64, proposal: &Proposal) -> Outcome {
        let node = &self.nodes[&number];
        node.propose(proposal.clone(), TIMEOUT).await.unwrap()
    }

    /// The reason why a command through `number` is rejected.
    async fn rejected(&self, number: u64, proposal: &Proposal) -> Reason {
        self.propose(number, proposal)
            .await
            .verdict
            .unwrap_err()
            .reason()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejected_commands_append_nothing_to_the_log() {
    let cluster = Cluster::of_three().await;
    cluster.add_owner(1, "alice").await;
    let leader = cluster.leader().await;
    let ends = || cluster.nodes[&leader].status().last_log;
    let before = ends();

    let flood = (0..300_u64).map(|number| {
        let command = match number % 3 {
            0 => owner("alice"),
            1 => Command::RemoveAgent(agent("nobody")),
            _ => Command::RetireNode(NodeNumber(99)),
        };
        let proposal = cluster.proposal(command);
        let cluster = &cluster;
        async move { cluster.rejected(number % 3 + 1, &proposal).await }
    });
    for (number, reason) in (0..).zip(join_all(flood).await) {
        let expected = match number % 3 {
            0 => Reason::OwnerExists,
            1 => Reason::AgentUnknown,
            _ => Reason::NodeUnknown,
        };
        assert_eq!(reason, expected);
    }
    assert_eq!(
        cluster.leader().await,
        leader,
        "the log is that of the same leader"
    );
    assert_eq!(ends(), before);

    // A command that changes something is appended as usual, and only once, however often it
    // arrives.
    let proposal = cluster.proposal(owner("bob"));
    let first = cluster.propose(2, &proposal).await;
    assert_eq!((ends().0, first.revision), (before.0 + 1, ends()));
    for number in [1, 2, 3, 1, 2, 3] {
        assert_eq!(cluster.propose(number, &proposal).await, first);
    }
    assert_eq!(ends().0, before.0 + 1);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_copy_of_a_rejected_request_is_rejected() {
    let cluster = Cluster::of_three().await;
    cluster.add_owner(1, "alice").await;
    let leader = cluster.leader().await;
    let subject = Subject::Agent(agent("a"));
    let resume = cluster.proposal(Command::Resume(subject.clone()));
    assert_eq!(cluster.rejected(1, &resume).await, Reason::AgentUnknown);

    cluster.command(1, register("a")).await.unwrap();
    let suspended = cluster.command(1, Command::Suspend(subject.clone())).await;
    assert_eq!(suspended.unwrap().verdict, Ok(Answer::Nothing));
    for number in [1, 2, 3] {
        assert_eq!(
            cluster.rejected(number, &resume).await,
            Reason::AgentUnknown,
            "the first answer stays"
        );
    }
    let mut other = cluster.proposal(Command::RevokeTokens(subject.clone()));
    other.request = resume.request;
    assert_eq!(cluster.rejected(2, &other).await, Reason::RequestReused);
    assert_eq!(cluster.leader().await, leader);
    let kept = cluster.nodes[&leader].read_state(|state| state.is_suspended(&subject));
    assert!(kept, "nothing undid the suspension");

    // A new request id is evaluated afresh.
    let resume = cluster.command(3, Command::Resume(subject)).await.unwrap();
    assert_eq!(resume.verdict, Ok(Answer::MayMintAnew(true)));
    cluster.end().await;
}

/// Marking a copy as a retry does not bypass the rejection that its sender got.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_copy_that_is_marked_as_a_retry_is_rejected() {
    let cluster = Cluster::of_three().await;
    cluster.add_owner(1, "alice").await;
    let leader = cluster.leader().await;
    let subject = Subject::Agent(agent("a"));
    let repeated = cluster.proposal(Command::Resume(subject.clone()));
    assert_eq!(cluster.rejected(1, &repeated).await, Reason::AgentUnknown);

    cluster.command(1, register("a")).await.unwrap();
    let suspended = cluster.command(1, Command::Suspend(subject.clone())).await;
    assert_eq!(suspended.unwrap().verdict, Ok(Answer::Nothing));
    let held_up = Proposal {
        retried: true,
        awaited: false,
        ..repeated
    };
    assert_eq!(cluster.rejected(2, &held_up).await, Reason::AgentUnknown);
    assert_eq!(cluster.leader().await, leader);
    let kept = cluster.nodes[&leader].read_state(|state| state.is_suspended(&subject));
    assert!(kept, "nothing undid the suspension");
    cluster.end().await;
}

/// The first copy was held up, and the new leader does not know the rejection from its own memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_that_was_rejected_is_rejected_by_the_next_leader() {
    let cluster = Cluster::of_three().await;
    cluster.add_owner(1, "alice").await;
    let leader = cluster.leader().await;
    let subject = Subject::Agent(agent("a"));
    let first = cluster.proposal(Command::Resume(subject.clone()));
    let retry = Proposal {
        retried: true,
        awaited: false,
        ..first.clone()
    };
    let through = [1, 2, 3].into_iter().find(|number| *number != leader);
    let rejected = cluster.propose(through.unwrap(), &retry).await;
    assert_eq!(
        rejected.verdict.clone().unwrap_err().reason(),
        Reason::AgentUnknown
    );

    cluster.command(1, register("a")).await.unwrap();
    let suspended = cluster.command(1, Command::Suspend(subject.clone())).await;
    assert_eq!(suspended.unwrap().verdict, Ok(Answer::Nothing));
    eventually("another leads", async || {
        let raft = &cluster.nodes[&leader].inner.raft;
        let _ = raft.trigger().transfer_leader(through.unwrap()).await;
        cluster.leader().await != leader
    })
    .await;
    for number in [1, 2, 3] {
        assert_eq!(cluster.propose(number, &first).await, rejected);
    }
    cluster.caught_up(leader).await;
    let kept = cluster.nodes[&leader].read_state(|state| state.is_suspended(&subject));
    assert!(kept, "nothing undid the suspension");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_leader_does_not_reject_commands_from_stale_state() {
    let cluster = Cluster::of_three().await;
    cluster.add_owner(1, "alice").await;
    let old = cluster.leader().await;
    cluster.caught_up(old).await;
    cluster.board.isolate(old);
    let survivor = [1, 2, 3].into_iter().find(|number| *number != old).unwrap();
    cluster.command(survivor, register("a")).await.unwrap();

    // The agent exists, but this node does not know it yet.
    let removal = cluster.proposal(Command::RemoveAgent(agent("a")));
    let limit = Duration::from_millis(800);
    match cluster.nodes[&old].propose(removal.clone(), limit).await {
        Err(ProposeError::Unknown(_) | ProposeError::Unavailable { .. }) => {}
        other => panic!("{other:?}"),
    }

    cluster.board.heal();
    eventually("the request is carried out", async || {
        let sent = cluster.nodes[&survivor].propose(removal.clone(), TIMEOUT);
        match sent.await {
            Ok(outcome) => {
                assert_eq!(outcome.verdict, Ok(Answer::Nothing));
                true
            }
            Err(_) => false,
        }
    })
    .await;
    cluster.end().await;
}
