//! Carries out the plan of a membership change on the leader, and gathers the state that the plan
//! is based on.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use chancery_authority::NodeRecord;
use chancery_credential::{NodeNumber, Revision};
use openraft::{
    ChangeMembers, Precondition,
    errors::{ChangeMembershipError, ClientWriteError, RaftError},
};

use super::{
    ChangeError, ChangeRequest, Departure, Members, MembershipChange, PAUSE, Progress,
    departure::DepartureStep,
    plan::{MembershipState, MembershipStep, Refusal, plan},
    requested::check_requested,
};
use crate::{
    peer_record::PeerRecord,
    raft::{Metrics, Types},
    status::{lag_of, last_heard_from, leader_of, metrics_of},
};

/// A node that the leader has heard from within this time is not considered lost.
const HEARD_WITHIN: Duration = Duration::from_secs(2);
/// How long a leader waits before it takes a node to be silent: many heartbeats, each of which a
/// running node answers.
const ANSWER_LIMIT: Duration = Duration::from_secs(1);
/// How long a change waits for the one before it.
const TURN_LIMIT: Duration = Duration::from_secs(5);
/// How long the voters may take to commit both steps of a change.
const WRITE_LIMIT: Duration = Duration::from_secs(8);

impl Members {
    /// Makes a membership change on this node, which must lead, if an admin's command requested it.
    /// With `look_only`, it only checks that the change is possible.
    pub(crate) async fn change_here(&self, asked: ChangeRequest) -> Result<Progress, ChangeError> {
        let ChangeRequest { change, look_only } = asked;
        let turn = tokio::time::timeout(TURN_LIMIT, self.turn.lock()).await;
        let Ok(_turn) = turn else {
            return Err(in_progress());
        };
        if let MembershipChange::Remove(node, how) = change {
            return self.remove(node, how, look_only).await;
        }
        let plan = self.settled_plan(change).await?;
        if !look_only {
            self.check_requested(change, plan).await?;
        }
        self.carry_out(plan, change, look_only).await
    }

    /// Removes a node from the membership if a command asked for that, and returns how long the
    /// node may still serve.
    async fn remove(
        &self,
        node: NodeNumber,
        how: Departure,
        look_only: bool,
    ) -> Result<Progress, ChangeError> {
        let record = self.known(node)?;
        if record.removed_at.is_some() && !self.is_applied_member(node) {
            self.departures.forget(node);
            return Ok(Progress::Done);
        }
        let change = MembershipChange::Remove(node, how);
        let plan = self.settled_plan(change).await?;
        if look_only {
            return self.carry_out(plan, change, true).await;
        }
        self.check_requested(change, plan).await?;
        let bound = self.read_lease_expiry()?;
        let key = self.known(node)?.peer_key.thumbprint();
        let remaining_after = |step| {
            let now = self.clocks.boot();
            bound.saturating_sub(self.departures.since(node, key, step, now))
        };
        // A node that leaves gracefully stays a member until its last lease has expired.
        let left = remaining_after(DepartureStep::Retiring);
        if how == Departure::Graceful && !left.is_zero() && self.is_applied_member(node) {
            return Ok(Progress::Waits(left));
        }
        self.carry_out(plan, change, false).await?;
        if self.is_applied_member(node) {
            return Ok(Progress::Waits(PAUSE));
        }
        let left =
            remaining_after(DepartureStep::NotMember).min(remaining_after(DepartureStep::Retiring));
        if left.is_zero() {
            Ok(Progress::Done)
        } else {
            Ok(Progress::Waits(left))
        }
    }

    /// The lease expiry W: how long after its departure a node may still serve.
    fn read_lease_expiry(&self) -> Result<Duration, ChangeError> {
        let settings = self.published.directory.settings();
        let settings =
            settings.ok_or_else(|| refused("the cluster has not been created yet".into()))?;
        Ok(Duration::from_millis(settings.w_ms()))
    }

    /// Whether the node is a member by what is committed and applied here. Raft itself uses a
    /// membership from when it is appended.
    fn is_applied_member(&self, node: NodeNumber) -> bool {
        let position = self.published.position.read();
        position.membership.get_node(&node.0).is_some()
    }

    /// Checks that a command requested the change, against a state that includes all earlier
    /// commits.
    async fn check_requested(
        &self,
        change: MembershipChange,
        plan: MembershipStep,
    ) -> Result<(), ChangeError> {
        self.catch_up().await?;
        let term_began = self.published.position.read().term_began;
        let led_since = Revision(term_began.map_or(0, |began| began.index));
        let state = self.published.state.read();
        check_requested(&state, led_since, change, plan).map_err(|error| refused(error.to_string()))
    }

    async fn catch_up(&self) -> Result<(), ChangeError> {
        let read = self.leadership.read_index(ANSWER_LIMIT).await;
        let read = read.map_err(|_| ChangeError::NotLeader(leader_of(&self.raft)))?;
        let decided = Revision(read.index);
        if self.published.reach(decided, ANSWER_LIMIT).await {
            Ok(())
        } else {
            Err(ChangeError::NotLeader(leader_of(&self.raft)))
        }
    }

    /// Makes the plan once the membership is committed and every node has had time to answer.
    async fn settled_plan(&self, change: MembershipChange) -> Result<MembershipStep, ChangeError> {
        self.complete_joint_change().await?;
        let began = self.clocks.boot();
        loop {
            let waited = self.clocks.boot().since(began).unwrap_or_default();
            let lost = matches!(change, MembershipChange::Remove(_, Departure::Lost));
            let refusal = match plan(&self.membership_state(waited)?, change) {
                // A leader that was just elected has not heard from any node yet, so it waits for
                // a while before it takes one to be lost.
                Ok(MembershipStep::Remove(_)) if lost && waited < ANSWER_LIMIT => in_progress(),
                Ok(plan) if self.is_decided() => return Ok(plan),
                Ok(_) => in_progress(),
                Err(refusal) if refusal.may_be_premature() && self.is_leader_changing() => {
                    ChangeError::NotLeader(None)
                }
                Err(refusal) if refusal.may_be_premature() => refusal.into(),
                Err(refusal) => return Err(refusal.into()),
            };
            if waited >= ANSWER_LIMIT {
                return Err(refusal);
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Whether Raft's effective membership, which takes effect when it is appended, has been
    /// applied here.
    pub(super) fn is_decided(&self) -> bool {
        let metrics = metrics_of(&self.raft);
        let position = self.published.position.read();
        metrics.membership_config.log_id() == position.membership.log_id()
    }

    /// The membership as this node sees it, if it leads. Nodes that it has heard from within
    /// `waited` count as answering.
    fn membership_state(&self, waited: Duration) -> Result<MembershipState, ChangeError> {
        let metrics = metrics_of(&self.raft);
        let leader = metrics.current_leader.map(NodeNumber);
        if leader != Some(self.own) || metrics.replication.is_none() {
            return Err(ChangeError::NotLeader(leader));
        }
        let membership = &metrics.membership_config;
        let voters: BTreeSet<NodeNumber> = membership.voter_ids().map(NodeNumber).collect();
        let members: BTreeSet<NodeNumber> = membership
            .nodes()
            .map(|(number, _)| NodeNumber(*number))
            .collect();
        let state = self.published.state.read();
        let those = |is: fn(&NodeRecord) -> bool| -> BTreeSet<NodeNumber> {
            let is = |number: &&NodeNumber| state.node(**number).is_some_and(|node| is(node));
            members.iter().filter(is).copied().collect()
        };
        Ok(MembershipState {
            learners: members.difference(&voters).copied().collect(),
            answering: self.heard_within(&metrics, &members, waited.min(HEARD_WITHIN)),
            heard: self.heard_within(&metrics, &members, HEARD_WITHIN),
            lag: (members.iter())
                .filter_map(|number| Some((*number, lag_of(&metrics, *number)?)))
                .collect(),
            leader: self.own,
            renewed: (membership.nodes())
                .filter(|(number, member)| {
                    let node = state.node(NodeNumber(**number));
                    node.is_some_and(|node| record_of(node) != **member)
                })
                .map(|(number, _)| NodeNumber(*number))
                .collect(),
            retiring: those(|node| node.retiring),
            quarantined: those(|node| node.quarantined),
            pooled: those(NodeRecord::is_pooled),
            off: voters
                .iter()
                .copied()
                .filter(|node| self.is_off(*node))
                .collect(),
            voters,
        })
    }

    fn heard_within(
        &self,
        metrics: &Metrics,
        members: &BTreeSet<NodeNumber>,
        span: Duration,
    ) -> BTreeSet<NodeNumber> {
        let now = self.clocks.boot();
        // A request for a read lease also shows that a node is running.
        let heard = |node: &NodeNumber| {
            *node == self.own
                || last_heard_from(metrics, *node).is_some_and(|ago| ago <= span)
                || self.skew.heard_within(*node, span, now)
        };
        members.iter().copied().filter(heard).collect()
    }

    async fn carry_out(
        &self,
        plan: MembershipStep,
        change: MembershipChange,
        look_only: bool,
    ) -> Result<Progress, ChangeError> {
        if look_only {
            return Ok(expected(plan, change));
        }
        let one = |node: NodeNumber| BTreeSet::from([node.0]);
        match plan {
            MembershipStep::Nothing => {}
            MembershipStep::Enrol(node) => {
                let record = BTreeMap::from([(node.0, record_of(&*self.admitted(node)?))]);
                self.write(ChangeMembers::AddNodes(record), true).await?;
                self.departures.forget(node);
            }
            MembershipStep::Renew(node) => {
                let record = BTreeMap::from([(node.0, record_of(&*self.admitted(node)?))]);
                self.write(ChangeMembers::SetNodes(record), true).await?;
                self.departures.forget(node);
            }
            MembershipStep::Promote(node) => {
                if self.admitted(node)?.check_only {
                    return Err(refused(format!(
                        "node {node} is a check-only node, so it cannot become a voter: promote \
                         another node"
                    )));
                }
                self.write(ChangeMembers::AddVoterIds(one(node)), true)
                    .await?;
            }
            MembershipStep::Demote(node) => {
                self.write(ChangeMembers::RemoveVoters(one(node)), true)
                    .await?;
            }
            MembershipStep::Remove(node) => self.remove_member(node).await?,
            MembershipStep::HandOver(node) => {
                self.hand_over(node).await?;
                if !matches!(change, MembershipChange::Transfer(_)) {
                    return Err(ChangeError::NotLeader(leader_of(&self.raft)));
                }
            }
        }
        Ok(Progress::Done)
    }

    /// Removes a node from the membership. A voter loses its vote and its record in a single
    /// change.
    async fn remove_member(&self, node: NodeNumber) -> Result<(), ChangeError> {
        let votes = metrics_of(&self.raft)
            .membership_config
            .voter_ids()
            .any(|voter| voter == node.0);
        let one = BTreeSet::from([node.0]);
        if votes {
            self.write(ChangeMembers::RemoveVoters(one), false).await
        } else {
            self.write(ChangeMembers::RemoveNodes(one), true).await
        }
    }

    /// Changes the membership, unless it has changed since it was looked at.
    pub(super) async fn write(
        &self,
        change: ChangeMembers<u64, PeerRecord>,
        retain: bool,
    ) -> Result<(), ChangeError> {
        let unchanged = Precondition::LastMembershipLogId {
            last_membership_log_id: *metrics_of(&self.raft).membership_config.log_id(),
        };
        let changing = self.raft.change_membership_if(change, retain, [unchanged]);
        let Ok(changed) = tokio::time::timeout(WRITE_LIMIT, changing).await else {
            return Err(ChangeError::Unknown(
                "the change is in the leader's Raft log, but too few voters accepted it in time: \
                 use `chancery node status` to check that they are running and can reach each \
                 other"
                    .into(),
            ));
        };
        let written = Some(changed.map_err(read_error)?.log_id);
        // openraft responds shortly before its metrics show the change, and the next plan is based
        // on the metrics, so wait for them. The change is committed even if this wait fails.
        let is_shown = |metrics: &Metrics| *metrics.membership_config.log_id() >= written;
        let _ = (self.raft.wait(Some(ANSWER_LIMIT)))
            .metrics(is_shown, "a change of the membership")
            .await;
        Ok(())
    }

    /// Returns a node's record, or an error if the node is unknown, being removed or revoked.
    fn admitted(&self, number: NodeNumber) -> Result<Arc<NodeRecord>, ChangeError> {
        let node = self.known(number)?;
        if node.stands() {
            return Ok(node);
        }
        Err(refused(format!(
            "node {number} is being removed or was revoked: add another node instead"
        )))
    }

    fn known(&self, number: NodeNumber) -> Result<Arc<NodeRecord>, ChangeError> {
        let state = self.published.state.read();
        let node = state.node(number).cloned();
        node.ok_or_else(|| {
            refused(format!(
                "node {number} has not been added to the cluster: add it first"
            ))
        })
    }
}

fn record_of(node: &NodeRecord) -> PeerRecord {
    PeerRecord {
        name: node.name.clone(),
        peer_address: node.peer_address.clone(),
        api_address: node.api_address.clone(),
        peer_public_key: node.peer_key.spki().to_vec(),
    }
}

/// The answer to a request that only checks whether a change is possible.
const fn expected(plan: MembershipStep, change: MembershipChange) -> Progress {
    let node = match (plan, change) {
        (MembershipStep::Nothing, _) => return Progress::Done,
        // For a leader that leaves, the answer names that leader and not its successor.
        (_, MembershipChange::Demote(node) | MembershipChange::Remove(node, _))
        | (
            MembershipStep::HandOver(node)
            | MembershipStep::Enrol(node)
            | MembershipStep::Renew(node)
            | MembershipStep::Promote(node)
            | MembershipStep::Demote(node)
            | MembershipStep::Remove(node),
            _,
        ) => node,
    };
    Progress::Possible(node)
}

fn in_progress() -> ChangeError {
    ChangeError::NotYet("another membership change is in progress: try again".into())
}

fn refused(why: String) -> ChangeError {
    ChangeError::Refused(why)
}

impl From<Refusal> for ChangeError {
    fn from(refusal: Refusal) -> Self {
        let why = refusal.to_string();
        if refusal.is_temporary() {
            Self::NotYet(why)
        } else {
            Self::Refused(why)
        }
    }
}

fn read_error(error: RaftError<Types, ClientWriteError<Types>>) -> ChangeError {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(elsewhere)) => {
            ChangeError::NotLeader(elsewhere.leader_id.map(NodeNumber))
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::InProgress(_),
        )) => in_progress(),
        // A new leader cannot change the membership until it has committed an entry of its own.
        // Return `NotLeader`, so that the request is retried.
        RaftError::APIError(ClientWriteError::ChangeMembershipError(
            ChangeMembershipError::UncommittedLeaderLog(_),
        )) => ChangeError::NotLeader(None),
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => {
            ChangeError::Refused(format!(
                "the membership cannot be changed at the moment ({error}): try again"
            ))
        }
        RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => ChangeError::NotYet(
            "another request changed the membership at the same time: review the membership, then \
             try again"
                .into(),
        ),
        error => ChangeError::Unknown(error.to_string()),
    }
}
