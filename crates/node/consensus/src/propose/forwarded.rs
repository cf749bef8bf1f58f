//! Commands that peers forward to the leader, and the checks of their authorization.

use std::{pin::pin, time::Duration};

use chancery_authority::{Actor, Command, Meta, Who};
use chancery_credential::NodeNumber;

use super::{AttemptError, Proposer, RequestFlags, request::Encoded};
use crate::{
    outcome::{Outcome, ProposeError},
    status::leader_of,
};

/// A command that a peer forwarded, because it takes this node for the leader.
pub(crate) struct Forwarded {
    /// The number that the peer's key proved.
    pub(crate) from: NodeNumber,
    pub(crate) command: Command,
    pub(crate) meta: Meta,
    /// Whether the client marked this command as a retry of an earlier request.
    pub(crate) retried: bool,
    /// Whether its caller waits until it is enforced.
    pub(crate) awaited: bool,
}

impl Proposer {
    /// Appends a command that a peer forwarded. It is never forwarded again.
    pub(crate) async fn accept(
        &self,
        forwarded: Forwarded,
        within: Duration,
    ) -> Result<Outcome, ProposeError> {
        let Forwarded {
            from,
            command,
            mut meta,
            retried,
            awaited,
        } = forwarded;
        let flags = RequestFlags { retried, awaited };
        self.may_forward(from)?;
        check_forwarded_actor(from, &meta.actor)?;
        self.check_node_command(from, &command, &meta.actor)?;
        meta.via = from;
        let encoded = Encoded::new(command, meta)?;
        let appending = pin!(self.append(&encoded, flags, within));
        match self.timed(within, appending).await {
            Ok(outcome) => Ok(outcome),
            Err(AttemptError::Failed(error)) => Err(error),
            Err(AttemptError::Retry(reason)) => {
                let leader = leader_of(&self.raft).filter(|leader| *leader != self.own);
                Err(ProposeError::Unavailable { reason, leader })
            }
        }
    }

    /// Checks that a node may forward commands. The applied state must list it, and it must be
    /// neither removed nor revoked.
    pub(crate) fn may_forward(&self, from: NodeNumber) -> Result<(), ProposeError> {
        let state = self.published.state.read();
        let refused = |why: String| Err(ProposeError::Refused(why));
        match state.node(from) {
            None => refused(format!(
                "node {from} has not been added to the cluster, so it cannot forward commands"
            )),
            Some(node) if node.removed_at.is_some() => refused(format!(
                "node {from} was removed, so it cannot forward commands; use another node"
            )),
            Some(node) if node.quarantined => refused(format!(
                "node {from} was revoked, so it cannot forward commands until an admin readmits \
                 it; use another node"
            )),
            Some(_) => Ok(()),
        }
    }

    /// Refuses a forwarded command that only the leader may send, or that retires another node's
    /// signing key. With the leader's maintenance commands, a follower could revoke other nodes'
    /// tokens early, or stop other nodes.
    fn check_node_command(
        &self,
        from: NodeNumber,
        command: &Command,
        actor: &Actor,
    ) -> Result<(), ProposeError> {
        let leader_only = || {
            Err(ProposeError::Refused(format!(
                "only the leader may send this command, and node {from} is not the leader"
            )))
        };
        let who = command.operation().rule().who;
        match (actor, command) {
            (Actor::Node(_), Command::RetireSigningKey(number)) => {
                let state = self.published.state.read();
                match state.signing_key(*number) {
                    Some(signing_key) if signing_key.node == from => Ok(()),
                    Some(signing_key) if state.may_retire_es256_key(actor, signing_key) => Ok(()),
                    _ => leader_only(),
                }
            }
            // Accept this command from any node, and not only from the leader. When it is applied,
            // the state machine checks that the sender may release shared signing keys.
            (Actor::Node(_), Command::ReleaseSigningKey(_)) => Ok(()),
            // Allow a node to begin its own removal. `apply` later checks that the node is a pool
            // replica.
            (Actor::Node(_), Command::RetireNode(node)) if *node == from => Ok(()),
            (Actor::Node(_), _) if who.has(Who::NODE) => Ok(()),
            (Actor::Node(_), _) => leader_only(),
            _ if who == Who::LEADER => leader_only(),
            _ => Ok(()),
        }
    }
}

/// Checks the actor of a forwarded command. A node may not act in the name of another, and a
/// cluster is not created through another node.
fn check_forwarded_actor(from: NodeNumber, actor: &Actor) -> Result<(), ProposeError> {
    let refused = |why: String| Err(ProposeError::Refused(why));
    match actor {
        Actor::Node(number) if *number != from => {
            refused(format!("node {from} cannot act on behalf of node {number}"))
        }
        Actor::Bootstrap => refused("a cluster can be created only on its first node".into()),
        _ => Ok(()),
    }
}
