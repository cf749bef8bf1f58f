//! The responder, which suspends an agent and retries until that is enforced.

use std::time::Duration;

use chancery_authority::Command;
use chancery_consensus::{Outcome, Proposal, Wait};
use chancery_credential::Subject;
use tokio::task::JoinSet;

use crate::{
    board::Phase,
    client::{Client, needs_another_node},
    cluster::{STOPPED, agent_spec},
    service::subject,
};

/// How long one round of requests may take.
const ROUND: Duration = Duration::from_secs(1);
/// The number of concurrent bulk registrations, of `FLEET` agents each, that compete with a
/// suspension. They are all rejected as duplicates, so the registry does not grow.
const FLOOD: usize = 12;
const FLEET: usize = 200;

/// Suspends and resumes its agent until the fault phase is over.
pub async fn work(mut client: Client) {
    let agent = subject(STOPPED);
    while client.board.phase() == Phase::Trial {
        client.rest(100..3_000).await;
        if client.random.u8(0..8) == 0 {
            flood(&mut client);
        }
        stop(&mut client, &agent).await;
        client.rest(100..1_000).await;
        let resume = || Command::Resume(agent.clone());
        while !matches!(client.order(resume(), None, 20).await, Some(Ok(_))) {
            client.rest(100..200).await;
        }
    }
}

/// Suspends an agent, and retries until that is enforced.
async fn stop(client: &mut Client, agent: &Subject) {
    client.oracle.lock().suspension_requested(agent);
    let mut proposal = client.proposal(Command::Suspend(agent.clone()));
    // It is sent through several nodes at once.
    proposal.retried = true;
    let revision = loop {
        let (nodes, round) = (client.board.up(), ROUND * client.pace as u32);
        let asked = ask_through(client, &nodes, &proposal, round);
        match tokio::time::timeout(round, asked).await {
            Ok(Some(outcome)) => match outcome.verdict {
                Ok(_) => break outcome.revision,
                Err(rejection) => {
                    let what = format!("the stop of {agent:?} is refused: {rejection}");
                    client.oracle.lock().violated(what);
                    return;
                }
            },
            _ => client.rest(20..100).await,
        }
    };
    while !client.await_enforced(revision, Wait::Nodes).await {
        client.rest(20..100).await;
    }
    client.oracle.lock().suspension_enforced(agent);
}

/// Sends a command through all of `nodes` at once, and returns the first outcome.
pub async fn ask_through(
    client: &Client,
    nodes: &[u64],
    proposal: &Proposal,
    within: Duration,
) -> Option<Outcome> {
    let mut asked = JoinSet::new();
    for node in nodes.iter().copied() {
        let (board, sent) = (client.board.clone(), proposal.clone());
        asked.spawn(async move {
            let propose = board.ask(node, move |consensus| async move {
                consensus.propose(sent, within).await
            });
            propose.await
        });
    }
    while let Some(answer) = asked.join_next().await {
        if let Ok(Some(Ok(outcome))) = answer
            && !needs_another_node(&outcome)
        {
            return Some(outcome);
        }
    }
    None
}

/// Sends many large registrations, without waiting for the answers.
fn flood(client: &mut Client) {
    let fleet: Vec<_> = (0..FLEET).map(|_| agent_spec(0)).collect();
    for _ in 0..FLOOD {
        let (mut other, fleet) = (client.another(), fleet.clone());
        tokio::spawn(async move {
            // Marked as a retry, so that the log has to decide that it is refused.
            let mut proposal = other.proposal(Command::RegisterAgents(fleet));
            proposal.retried = true;
            let Some(node) = other.some_node() else {
                return;
            };
            let asked = other.board.ask(node, move |consensus| async move {
                drop(consensus.propose(proposal, ROUND).await);
            });
            // It does not matter if the node crashes meanwhile.
            let _ = tokio::time::timeout(ROUND * 2, asked).await;
        });
    }
}
