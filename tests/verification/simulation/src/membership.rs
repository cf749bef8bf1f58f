//! Members join, become voters and learners, and leave.

use std::{collections::BTreeSet, time::Duration};

use chancery_authority::{Command, Promotion};
use chancery_consensus::{Departure, MembershipChange, Progress};
use chancery_credential::NodeNumber;

use crate::{board::Phase, client::Client};

/// The greatest number of members.
const MAX_MEMBERS: usize = 7;
/// A retry limit high enough that a node's addition or removal completes despite faults.
const UNTIL_DONE: usize = 1_000;

/// Grows the one-node cluster to `voters` voters, by joining and promoting nodes.
pub async fn make(client: &mut Client, voters: usize) {
    for _ in 1..voters {
        loop {
            if let Some(number) = client.join(40).await {
                if client.promote(number, 100).await {
                    break;
                }
            }
            client.rest(100..200).await;
        }
    }
}

/// Changes the membership from time to time, until the fault phase is over.
pub async fn work(mut client: Client) {
    let mut away = BTreeSet::new();
    while client.board.phase() == Phase::Trial {
        client.rest(500..6_000).await;
        let up = client.board.up();
        let members: Vec<u64> = up.into_iter().filter(|node| !away.contains(node)).collect();
        let Some(node) = client.random.choice(&members).copied() else {
            continue;
        };
        match client.random.u8(0..10) {
            0..4 if members.len() < MAX_MEMBERS => {
                if let Some(number) = client.join(6).await
                    && client.random.bool()
                {
                    client.promote(number, 6).await;
                }
            }
            4..6 if members.len() > 3 => {
                if remove(&mut client, node).await {
                    away.insert(node);
                }
            }
            6 => {
                demote(&mut client, node).await;
            }
            7 => {
                client.promote(node, 5).await;
            }
            _ => {
                let node = NodeNumber(node);
                let promotion = Promotion::Leader;
                if seated(&mut client, node, promotion).await {
                    let change = MembershipChange::Transfer(Some(node));
                    client.change(change, 3).await;
                }
            }
        }
    }
}

/// Replaces the original voters one by one with nodes at new addresses. What the faults prevent is
/// finished after they are healed.
pub async fn replace_all(client: &mut Client, voters: u64) {
    for old in 1..=voters {
        let new = loop {
            match client.join(UNTIL_DONE).await {
                Some(new) => break new,
                None => client.rest(100..500).await,
            }
        };
        while !client.promote(new, 20).await {
            client.rest(100..500).await;
        }
        while !is_removed(client, old) && !remove(client, old).await {
            client.rest(100..500).await;
        }
        // Its machine is decommissioned, even if it was down and has not heard of its removal.
        client.board.mark_removed(old);
        let mut oracle = client.oracle.lock();
        oracle.counts.replaced += 1;
        oracle.note(format_args!("node {new} has replaced node {old}"));
    }
}

/// Whether any node has applied the removal, whose response may have been lost.
fn is_removed(client: &Client, number: u64) -> bool {
    let up = client.board.up().into_iter();
    up.filter_map(|node| client.board.consensus(node))
        .any(|consensus| {
            consensus.read_state(|state| {
                state
                    .node(NodeNumber(number))
                    .is_some_and(|it| it.removed_at.is_some())
            })
        })
}

async fn seated(client: &mut Client, node: NodeNumber, promotion: Promotion) -> bool {
    let command = Command::PromoteNode { node, promotion };
    matches!(client.order(command, None, 4).await, Some(Ok(_)))
}

async fn demote(client: &mut Client, node: u64) -> bool {
    let node = NodeNumber(node);
    seated(client, node, Promotion::Learner).await
        && client.change(MembershipChange::Demote(node), 5).await
}

/// Removes a node in the same steps as the server: check, retire, take out, mark as removed.
async fn remove(client: &mut Client, number: u64) -> bool {
    let node = NodeNumber(number);
    let change = MembershipChange::Remove(node, Departure::Graceful);
    let mut others = client.board.up();
    others.retain(|other| *other != number);
    let Some(through) = client.random.choice(others) else {
        return false;
    };
    let within = Duration::from_secs(2);
    let may = client.board.ask(through, move |consensus| async move {
        consensus.may_change_membership(change, within).await
    });
    let may = tokio::time::timeout(within * 2, may).await;
    if !matches!(may, Ok(Some(Ok(Progress::Possible(_) | Progress::Done)))) {
        return false;
    }
    let retired = client
        .order(Command::RetireNode(node), None, UNTIL_DONE)
        .await;
    if !matches!(retired, Some(Ok(_))) {
        return false;
    }
    // The leader completes the removal.
    while !is_removed(client, number) {
        client.rest(100..300).await;
    }
    true
}
