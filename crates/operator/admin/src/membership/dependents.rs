//! The clients that the removal of a node would strand, for `node remove` and `doctor`.

use std::{
    io::{IsTerminal as _, stdin},
    time::{Duration, Instant},
};

use chancery_client::{
    Client, reasons,
    v1::{self, dependent_client::Cause},
};

use super::{deadline::Deadline, forwarder};
use crate::{Failure, Notes};

/// How long a removal waits for clients to find another member: enough to poll and probe twice.
const LEARNING_TIME: Duration = Duration::from_secs(25);
const LEARNING_PAUSE: Duration = Duration::from_millis(500);
/// The most clients that one message names for each cause.
const NAMED: usize = 20;

/// What to do about stranded clients.
pub const REMEDY: &str = "let these clients reach another member. If they have fixed endpoints, \
    restart them with a load balancer or another node as their first endpoint";

/// The clients that depend on one node.
pub struct Dependents(v1::ListDependentClientsResponse);

impl Dependents {
    pub async fn of(client: &Client, number: u64) -> Result<Self, Failure> {
        let request = v1::ListDependentClientsRequest {
            number,
            ..Default::default()
        };
        Ok(Self(forwarder(client).send(request).await?))
    }

    /// Describes the clients that could no longer reach the cluster without this node.
    pub fn stranded(&self) -> Option<String> {
        let groups = [
            (Cause::OthersUnreachable, "cannot reach any other member"),
            (
                Cause::OutdatedEndpoints,
                "fixed endpoints that list no other member, unless you have updated them",
            ),
        ];
        let named = |(cause, why)| Some(format!("{} ({why})", self.names(cause)?));
        let groups: Vec<_> = groups.into_iter().filter_map(named).collect();
        (!groups.is_empty()).then(|| groups.join("; "))
    }

    /// A note that lists the node's clients with fixed endpoints, which must be updated by hand.
    pub fn note(&self, node: u64) -> Option<String> {
        let names = self.names(Cause::FixedEndpoints)?;
        Some(format!(
            "these clients of node {node} do not follow the membership, so keep their endpoints \
             up to date: {names}"
        ))
    }

    fn names(&self, cause: Cause) -> Option<String> {
        let clients = self.0.clients.iter().filter(|it| it.cause() == cause);
        let mut names: Vec<_> =
            (clients.map(|it| format!("{} at {}", it.principal, it.address))).collect();
        if names.len() > NAMED {
            let more = names.split_off(NAMED).len();
            let at_least = if self.0.omitted > 0 { "at least " } else { "" };
            names.push(format!("and {at_least}{more} more"));
        }
        (!names.is_empty()).then(|| names.join(", "))
    }
}

/// Waits briefly for the node's clients to find another member. Unless `force` is set, fails if a
/// client would be stranded. In a non-interactive run, outdated endpoints only cause a warning.
pub async fn check(
    client: &Client,
    (node, force): (u64, bool),
    deadline: &mut Deadline,
    notes: Notes,
) -> Result<(), Failure> {
    let began = Instant::now();
    let dependents = loop {
        let dependents = match Dependents::of(client, node).await {
            Ok(dependents) => dependents,
            // The removal itself reports an unknown or unreachable node.
            Err(failure) if failure.reason == reasons::MEMBER_UNREACHABLE => return Ok(()),
            Err(failure) => {
                let why = &failure.message;
                notes.note(&format!("the node's clients were not checked: {why}"));
                return Ok(());
            }
        };
        let learning = [Cause::Learning, Cause::OthersUnreachable];
        let learning = learning.into_iter().find_map(|it| dependents.names(it));
        let Some(learning) = learning.filter(|_| began.elapsed() < LEARNING_TIME) else {
            break dependents;
        };
        let what = format!("clients of node {node} have not reached another member yet");
        let given_up = || {
            Failure::refused(format_args!("{what}: {learning}"))
                .next("run the same command again, or use a longer --wait")
        };
        match deadline.wait_for(&what, LEARNING_PAUSE, given_up).await {
            Err(_) if force => break dependents,
            waited => waited?,
        }
    };
    if let Some(note) = dependents.note(node) {
        notes.note(&note);
    }
    let Some(stranded) = dependents.stranded() else {
        return Ok(());
    };
    let what = format!("removing node {node} would strand {stranded}");
    // Outdated endpoints are only a guess, so they do not fail a non-interactive run.
    let is_certain = dependents.names(Cause::OthersUnreachable).is_some();
    if force || !(is_certain || stdin().is_terminal()) {
        notes.note_always(&what);
        return Ok(());
    }
    Err(Failure::refused(what).next(format!(
        "{REMEDY}. If they already list another member, or may stop working, add --force"
    )))
}
