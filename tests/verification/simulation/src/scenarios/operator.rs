//! The operator of a scenario, who retries each command until a node answers.

use std::time::Duration;

use chancery_authority::Command;
use chancery_consensus::{Outcome, Wait};
use chancery_credential::{Revision, Subject};
use tokio::task::JoinHandle;

use super::{EVENTUALLY, ensure};
use crate::{
    client::Client,
    responder::ask_through,
    world::{Checked, Script},
};

/// The timeout of one attempt, as in the SDK.
const ATTEMPT: Duration = Duration::from_secs(2);
/// Long enough that any node that is able to mint will mint many tokens.
const MANY_MINTS: Duration = Duration::from_secs(1);

/// Sends a command through all of `nodes` until one answers. Fails if the command is refused.
async fn send(client: &mut Client, nodes: &[u64], command: Command) -> Checked<Revision> {
    let what = format!("{command:?}");
    let mut proposal = client.proposal(command);
    // It is sent through several nodes at once.
    proposal.retried = true;
    let Outcome {
        verdict, revision, ..
    } = loop {
        let asked = ask_through(client, nodes, &proposal, ATTEMPT);
        if let Ok(Some(outcome)) = tokio::time::timeout(ATTEMPT, asked).await {
            break outcome;
        }
        client.rest(20..21).await;
    };
    verdict.map_err(|rejection| format!("{what} is refused: {rejection}"))?;
    Ok(revision)
}

/// Asks `nodes` in turn until one reports that `revision` is enforced on every node.
async fn await_enforced(client: &mut Client, nodes: &[u64], revision: Revision) {
    for node in nodes.iter().copied().cycle() {
        let asked_us = client.oracle.lock().true_us;
        let asked = client.board.ask(node, move |consensus| async move {
            let within = Duration::from_millis(200);
            consensus.enforcement(revision, Wait::Nodes, within).await
        });
        if let Some(enforcement) = asked.await {
            let mut oracle = client.oracle.lock();
            oracle.enforcement_reported(node, (revision, Wait::Nodes), &enforcement, asked_us);
            if enforcement.reaches(Wait::Nodes) {
                return;
            }
        }
        client.rest(20..21).await;
    }
}

impl Script {
    /// Sends a command through `nodes`, and waits until one of them has applied it.
    pub(super) fn command(&mut self, nodes: &[u64], command: Command) -> Checked<Revision> {
        let nodes = nodes.to_vec();
        let task = self.spawn(|mut client| async move { send(&mut client, &nodes, command).await });
        self.finish("a command is applied", EVENTUALLY, task)?
    }

    pub(super) fn add_owner(&mut self, nodes: &[u64], name: &str) -> Checked<Revision> {
        let (name, description) = (name.parse().expect("a name"), String::new());
        self.command(
            nodes,
            Command::AddOwner {
                name,
                description,
                is_tenant: false,
            },
        )
    }

    /// Starts a task that sends a suspension or revocation through `nodes`. The task ends when the
    /// change is enforced.
    pub(super) fn begin_enforcing(
        &mut self,
        nodes: &[u64],
        command: Command,
    ) -> JoinHandle<Checked<Revision>> {
        let nodes = nodes.to_vec();
        self.spawn(|mut client| async move {
            let revision = send(&mut client, &nodes, command).await?;
            await_enforced(&mut client, &nodes, revision).await;
            Ok(revision)
        })
    }

    /// Suspends `subject` through `nodes`, and waits up to `limit` for the suspension to be
    /// enforced.
    pub(super) fn suspend(
        &mut self,
        nodes: &[u64],
        subject: Subject,
        limit: Duration,
    ) -> Checked<Revision> {
        let task = self.begin_enforcing(nodes, Command::Suspend(subject));
        self.finish("the suspension is enforced", limit, task)?
    }

    /// Call this after `Subject::Everything` was suspended at `revision`. Checks that no node mints
    /// another token, either while it catches up to `revision` or once it serves again.
    pub(super) fn expect_no_mints(&mut self, revision: Revision) -> Checked {
        let (since, nodes) = (self.now(), self.nodes());
        self.until("every node serves the suspension", EVENTUALLY, |script| {
            nodes.iter().all(|node| {
                let status = script.status(*node);
                status.is_some_and(|it| it.applied >= revision) && script.serves(*node)
            })
        })?;
        self.pass(MANY_MINTS);
        let has_minted = nodes.iter().any(|node| self.has_minted(*node, since));
        ensure(!has_minted, "no node mints after the suspension")
    }
}
