//! Membership changes on behalf of a caller. A change is checked first, so that only possible
//! changes are recorded; then it is recorded; then it is made. It can be requested again after any
//! of these steps.

use std::{sync::Arc, time::Duration};

use chancery_authority::{Command, NodeRecord, Promotion, Reason, Rejection};
use chancery_consensus::{ChangeError, Consensus, Departure, MembershipChange, Progress};
use chancery_credential::NodeNumber;
use chancery_server_listener::caller::{Caller, reason_of, refuse};
use chancery_server_replica::{
    Replica,
    command::rejected,
    removals::{Blocked, advance},
};
use chancery_wire::{
    peer::{ForwardRequest, forward_request::Call},
    reasons::{self, ReasonCode},
    v1,
};
use prost::Message as _;
use tonic::{Code, Status};

use crate::handover::Handover;

/// How long to wait for a membership change.
const MEMBERSHIP_WAIT: Duration = Duration::from_secs(10);
/// How long a node has to answer the request to drain its OAuth clients.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The caller, command metadata and error prefix of a request to change the membership.
pub(super) struct MembershipRequest<'a> {
    pub caller: &'a Caller,
    pub(crate) meta: Option<v1::CommandMeta>,
    /// The start of the error message for a refused change, which says what was not done.
    pub(super) not_done: &'static str,
}

/// Asks a node to move its OAuth clients to other nodes, and returns how much longer that will take.
/// Returns `None` if there is nothing to wait for: the node has finished, or is down.
pub(super) async fn drain_oauth(consensus: &Consensus, node: NodeNumber) -> Option<Duration> {
    let request = ForwardRequest {
        from: 0,
        call: Some(Call::DrainOauth(true)),
    };
    let answer = consensus.send(node, request, DRAIN_TIMEOUT).await.ok()?;
    let left_ms = u64::decode(answer.response).ok().filter(|it| *it > 0)?;
    Some(Duration::from_millis(left_ms))
}

/// Changes the cluster's membership.
pub(crate) struct Membership {
    pub replica: Replica,
    pub handover: Arc<Handover>,
}

impl Membership {
    /// Makes a node a voter, a learner or the leader. Returns that node: for a transfer that names
    /// none, the one that was chosen.
    pub(super) async fn promotion(
        &self,
        request: MembershipRequest<'_>,
        change: MembershipChange,
        promotion: Promotion,
    ) -> Result<NodeNumber, Status> {
        let MembershipRequest {
            caller,
            meta,
            not_done,
        } = request;
        if let MembershipChange::Promote(node)
        | MembershipChange::Demote(node)
        | MembershipChange::Transfer(Some(node)) = change
        {
            // Checked first: otherwise this would wait for a node that may never vote to catch up.
            self.check_promotion(node, promotion).await?;
        }
        let expected = self.may_change(change, not_done).await?;
        let (node, done) = match (expected, change) {
            (Progress::Possible(node), _) => (node, false),
            (
                _,
                MembershipChange::Promote(node)
                | MembershipChange::Demote(node)
                | MembershipChange::Transfer(Some(node)),
            ) => (node, true),
            (_, _) => (self.leader(not_done)?, true),
        };
        // Renew the read lease, so that the node's record reflects all previously acknowledged
        // commands.
        if done {
            self.replica.prove().await?;
        }
        if done && self.is_recorded(node, promotion) {
            return Ok(node);
        }
        let record = |node| {
            self.replica.command(
                caller,
                meta.clone(),
                Command::PromoteNode { node, promotion },
            )
        };
        let node = match record(node).await {
            // A retry continues with the successor that its first attempt chose.
            Err(status)
                if change == MembershipChange::Transfer(None)
                    && reason_of(&status) == reasons::REQUEST_REUSED =>
            {
                self.replica.prove().await?;
                let chosen = self
                    .replica
                    .consensus
                    .read_state(|state| state.requested_leader());
                let (chosen, _) = chosen.ok_or(status)?;
                record(chosen).await?;
                chosen
            }
            recorded => recorded.map(|_| node)?,
        };
        // An opposite request may have changed the membership since the check. The last command
        // decides what the membership becomes.
        let change = match change {
            MembershipChange::Transfer(None) => MembershipChange::Transfer(Some(node)),
            change => change,
        };
        self.change(change, not_done).await?;
        Ok(node)
    }

    /// Whether the node's record already has this role. If not, it reflects an earlier command that
    /// was never carried out, and a new command must replace it.
    fn is_recorded(&self, node: NodeNumber, promotion: Promotion) -> bool {
        let votes = |record: &Arc<NodeRecord>| record.votes == (promotion != Promotion::Learner);
        (self.replica.consensus).read_state(|state| state.node(node).is_some_and(votes))
    }

    /// Performs the steps of a node's removal that are possible now. Returns whether the removal is
    /// done or must be requested again later.
    pub(super) async fn remove(
        &self,
        request: MembershipRequest<'_>,
        node: NodeNumber,
        how: Departure,
    ) -> Result<Progress, Status> {
        let MembershipRequest {
            caller,
            meta,
            not_done,
        } = request;
        if (self.replica.consensus).read_state(|state| state.is_forgotten(node)) {
            if how == Departure::Compromised {
                let revoke = Command::RevokeNode(node);
                self.replica.command(caller, meta, revoke).await?;
            }
            return Ok(Progress::Done);
        }
        let record = self.node_record(node).await?;
        let change = MembershipChange::Remove(node, how);
        let quarantines = how == Departure::Compromised && !record.quarantined;
        if record.removed_at.is_some() {
            // The node is already removed, but may still hold valid shared signing keys. If the
            // operator reports it as compromised, quarantine it to revoke those keys.
            if quarantines {
                let revoke = Command::RevokeNode(node);
                self.replica.command(caller, meta, revoke).await?;
            }
            return self.change(change, not_done).await;
        }
        // The quarantine comes first, because it must not depend on whether the membership can change.
        let is_own = node == self.replica.consensus.node();
        if quarantines && is_own && self.replica.consensus.status().members.len() > 1 {
            return Err(use_another_node(node));
        }
        if quarantines && !is_own {
            let revoke = Command::RevokeNode(node);
            self.replica.command(caller, meta.clone(), revoke).await?;
        }
        let begun = record.retiring && !quarantines;
        if !begun {
            self.may_change(change, not_done).await?;
        }
        if is_own {
            return Err(use_another_node(node));
        }
        if !begun
            && how == Departure::Graceful
            && let Some(left) = drain_oauth(&self.replica.consensus, node).await
        {
            return Ok(Progress::Waits(left));
        }
        let reason = meta.as_ref().map(|meta| meta.reason.clone());
        let wait = meta
            .as_ref()
            .map_or(v1::Wait::Unspecified, v1::CommandMeta::wait);
        // For the further commands of the same request, each under a request id of its own.
        let next_meta = || {
            Some(v1::CommandMeta {
                wait: wait.into(),
                reason: reason.clone().unwrap_or_default(),
                ..v1::CommandMeta::default()
            })
        };
        if !begun {
            self.transfer_leadership_from(node, caller, next_meta())
                .await?;
            // After `RevokeNode`, `RetireNode` gets a new request ID, even in a retry that finds
            // the node already revoked.
            let meta = match how {
                Departure::Compromised => next_meta(),
                Departure::Graceful | Departure::Lost => meta,
            };
            if !record.retiring {
                self.replica
                    .command(caller, meta, Command::RetireNode(node))
                    .await?;
            }
        }
        let waits_for_logs = how == Departure::Graceful;
        let consensus = &self.replica.consensus;
        match advance(consensus, &*self.handover, &record, how, waits_for_logs).await {
            Ok(Progress::Done) => {
                let key = record.peer_key.thumbprint();
                let removed = self
                    .replica
                    .command(caller, next_meta(), Command::RemoveNode { node, key })
                    .await;
                // The leader may have finished the removal first and erased the node's record. The
                // command then fails, but the removal is done.
                match consensus.read_state(|state| state.is_forgotten(node)) {
                    true => Ok(Progress::Done),
                    false => removed.map(|_| Progress::Done),
                }
            }
            Err(Blocked::Membership(error)) => Err(change_refused(not_done, &error)),
            waiting => {
                // The node may have stopped during its handover.
                if waits_for_logs && !record.is_pooled() {
                    self.may_change(change, not_done).await?;
                }
                waiting.map_err(|why| handover_failed(node, &why.to_string()))
            }
        }
    }

    /// Adds an admitted node to Raft as a learner, or updates Raft's record of an existing member.
    pub(super) async fn enrol(
        &self,
        node: NodeNumber,
        not_done: &'static str,
    ) -> Result<(), Status> {
        let change = MembershipChange::Enrol(node);
        self.change(change, not_done).await.map(drop)
    }

    /// The record of a node.
    pub(super) async fn node_record(&self, node: NodeNumber) -> Result<Arc<NodeRecord>, Status> {
        let find = || (self.replica.consensus).read_state(|state| state.node(node).cloned());
        let record = self.replica.find(find).await?;
        record.ok_or_else(|| rejected(&Rejection::new(Reason::NodeUnknown, node)))
    }

    /// Refuses a role change that would be rejected regardless of the current membership.
    async fn check_promotion(&self, node: NodeNumber, promotion: Promotion) -> Result<(), Status> {
        let record = self.node_record(node).await?;
        let refused = |reason| Err(rejected(&Rejection::new(reason, node)));
        if record.removed_at.is_some() {
            return refused(Reason::NodeRemoved);
        }
        if record.is_pooled() {
            return refused(Reason::PoolReplica);
        }
        if record.check_only && promotion != Promotion::Learner {
            return refused(Reason::CheckOnlyVoter);
        }
        Ok(())
    }

    /// Transfers leadership away from `node` if it is the leader. A removal does this first,
    /// because the node may stop serving at the next step.
    async fn transfer_leadership_from(
        &self,
        node: NodeNumber,
        caller: &Caller,
        meta: Option<v1::CommandMeta>,
    ) -> Result<(), Status> {
        if self.replica.consensus.status().leader != Some(node) {
            return Ok(());
        }
        let request = MembershipRequest {
            caller,
            meta,
            not_done: "leadership was not transferred",
        };
        let change = MembershipChange::Transfer(None);
        let handed_over = self.promotion(request, change, Promotion::Leader).await;
        handed_over.map(drop).map_err(|status| {
            refuse(
                Code::FailedPrecondition,
                ReasonCode::LEADER_HOLDS_ON,
                format!(
                    "node {node} is the leader, and did not transfer leadership: {}",
                    status.message()
                ),
                "stop that node, or block its peer address, so that another leader is elected; \
                 then send the request again",
            )
        })
    }

    /// Checks that the Raft membership could accept a node's readmission, without changing it.
    pub(super) async fn may_enrol(
        &self,
        node: NodeNumber,
        not_done: &'static str,
    ) -> Result<(), Status> {
        let change = MembershipChange::Enrol(node);
        self.may_change(change, not_done).await.map(drop)
    }

    fn leader(&self, not_done: &'static str) -> Result<NodeNumber, Status> {
        let leader = self.replica.consensus.status().leader;
        leader.ok_or_else(|| change_refused(not_done, &ChangeError::NotLeader(None)))
    }

    async fn may_change(
        &self,
        change: MembershipChange,
        not_done: &'static str,
    ) -> Result<Progress, Status> {
        let progress = self
            .replica
            .consensus
            .may_change_membership(change, MEMBERSHIP_WAIT)
            .await;
        progress.map_err(|error| change_refused(not_done, &error))
    }

    async fn change(
        &self,
        change: MembershipChange,
        not_done: &'static str,
    ) -> Result<Progress, Status> {
        let changed = self
            .replica
            .consensus
            .change_membership(change, MEMBERSHIP_WAIT)
            .await;
        changed.map_err(|error| change_refused(not_done, &error))
    }
}

/// The error that tells a client to send a node's removal to a different node.
fn use_another_node(node: NodeNumber) -> Status {
    refuse(
        Code::Unavailable,
        ReasonCode::ASK_ANOTHER_NODE,
        format!("node {node} cannot complete its own removal"),
        "send the request to another node",
    )
}

fn handover_failed(node: NodeNumber, why: &str) -> Status {
    refuse(
        Code::FailedPrecondition,
        ReasonCode::MEMBERSHIP_REFUSED,
        format!(
            "node {node} has stopped serving, but too few voters can copy its issuance log and \
             call log: {why}"
        ),
        "fix the problem, then send the same request again; or save the logs with `chancery \
         records archive`, stop the node, and remove it with --lost",
    )
}

fn change_refused(not_done: &str, error: &ChangeError) -> Status {
    let (code, reason, remedy) = match error {
        ChangeError::Refused(_) => (
            Code::FailedPrecondition,
            ReasonCode::MEMBERSHIP_REFUSED,
            "fix the problem, then send the same request again",
        ),
        ChangeError::NotYet(_) => (
            Code::FailedPrecondition,
            ReasonCode::CATCHING_UP,
            "send the same request again in a moment",
        ),
        ChangeError::NotLeader(_) => (
            Code::Unavailable,
            ReasonCode::NO_LEADER,
            "send the same request again, to any node",
        ),
        ChangeError::Unknown(_) => (
            Code::Unavailable,
            ReasonCode::OUTCOME_UNKNOWN,
            "send the same request again: the change continues where it stopped",
        ),
    };
    refuse(code, reason, format!("{not_done}: {error}"), remedy)
}
