//! Whether an admin's command asked for a change of the membership. Raft's entries name no caller,
//! so the leader makes only changes that the applied state asks for. The audit log then holds the
//! caller, the reason and the node that served the command.

use chancery_authority::State;
use chancery_credential::{NodeNumber, Revision};

use super::{Departure, MembershipChange, plan::MembershipStep};

/// No command in the applied state asks for the change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NotRequested {
    #[error(
        "node {0} has not been added to the cluster, is being removed, or was revoked: add it \
         first, or add another node instead"
    )]
    Admission(NodeNumber),
    #[error(
        "no admin has requested this promotion or demotion of node {0}: request it with `chancery \
         node promote` or `chancery node demote`"
    )]
    Vote(NodeNumber),
    #[error(
        "no admin has requested a transfer from the current leader to node {0}: request it with \
         `chancery node transfer`"
    )]
    Lead(NodeNumber),
    #[error(
        "no admin's request to remove node {0} is recorded, so the node stays a member: request \
         its removal again, with `chancery node remove`"
    )]
    Removal(NodeNumber),
}

/// Checks that a command asked for the change. `led_since` is the first entry of the leader's
/// term: a request that a node leads is good for one election, and later leaders do not hand over
/// because of it again.
///
/// # Errors
/// [`NotRequested`], with what to do.
pub(super) fn check_requested(
    state: &State,
    led_since: Revision,
    change: MembershipChange,
    plan: MembershipStep,
) -> Result<(), NotRequested> {
    let node = |number| state.node(number).map(|node| &**node);
    let require = |condition: Option<bool>, error| {
        if condition == Some(true) {
            Ok(())
        } else {
            Err(error)
        }
    };
    match (change, plan) {
        (MembershipChange::Remove(number, how), _) => {
            let leaves = |node: &chancery_authority::NodeRecord| {
                node.retiring && (node.quarantined || how != Departure::Compromised)
            };
            require(node(number).map(leaves), NotRequested::Removal(number))
        }
        (_, MembershipStep::Nothing) => Ok(()),
        (MembershipChange::Enrol(number), _) => {
            let stands = node(number).map(chancery_authority::NodeRecord::stands);
            require(stands, NotRequested::Admission(number))
        }
        (MembershipChange::Promote(number), _) => require(
            node(number).map(|node| node.votes),
            NotRequested::Vote(number),
        ),
        (MembershipChange::Demote(number), _) => require(
            node(number).map(|node| !node.votes),
            NotRequested::Vote(number),
        ),
        (MembershipChange::Transfer(_), MembershipStep::HandOver(number)) => {
            let asked = state.requested_leader();
            let asks = asked.is_some_and(|(node, at)| node == number && at > led_since);
            require(Some(asks), NotRequested::Lead(number))
        }
        (MembershipChange::Transfer(to), _) => Err(NotRequested::Lead(to.unwrap_or(NodeNumber(0)))),
    }
}
