//! A gateway's requests to the cluster, which are stale, delayed, repeated or left unanswered.

use std::time::Duration;

use chancery_authority::{Actor, Command, Evidence, Reason, State};
use chancery_consensus::Proposal;

use crate::{
    budgets::{gateway_key, gateway_name},
    client::Client,
};

const ATTEMPT: Duration = Duration::from_secs(2);
/// Each fault has a chance of one in this number.
const FAULT_ODDS: u8 = 12;

/// Reads the state of any node.
pub async fn read<T: Send + 'static>(
    client: &mut Client,
    find: impl Fn(&State) -> T + Send + Sync + 'static,
) -> Option<T> {
    let node = client.some_node()?;
    let asked = client.board.ask(node, |consensus| async move {
        consensus.read_state(|state| find(state))
    });
    tokio::time::timeout(ATTEMPT, asked).await.ok()?
}

/// Whether the command was applied or refused with `conflict`, if the gateway learns that. A copy may
/// arrive much later.
pub async fn send(
    client: &mut Client,
    gateway: usize,
    command: Command,
    conflict: Reason,
) -> Option<bool> {
    if is_faulty(client) {
        let (mut client, command) = (client.another(), command.clone());
        tokio::spawn(async move {
            client.rest(100..5_000).await;
            deliver(client, gateway, command, conflict).await
        });
    }
    let delivery = tokio::spawn(deliver(client.another(), gateway, command, conflict));
    let answer = tokio::time::timeout(ATTEMPT, delivery).await.ok()?.ok()?;
    answer.filter(|_| !is_faulty(client))
}

async fn deliver(
    mut client: Client,
    gateway: usize,
    command: Command,
    conflict: Reason,
) -> Option<bool> {
    delay_sometimes(&mut client).await;
    let proposal = Proposal {
        actor: Actor::Service(gateway_name(gateway)),
        evidence: Evidence::RegisteredKey(gateway_key(gateway)),
        awaited: false,
        ..client.proposal(command)
    };
    match client.send(proposal, 2).await?.verdict {
        Ok(_) => Some(true),
        Err(rejection) => (rejection.reason() == conflict).then_some(false),
    }
}

pub fn is_faulty(client: &mut Client) -> bool {
    client.random.u8(0..FAULT_ODDS) == 0
}

pub async fn delay_sometimes(client: &mut Client) {
    if is_faulty(client) {
        client.rest(100..3_000).await;
    }
}
