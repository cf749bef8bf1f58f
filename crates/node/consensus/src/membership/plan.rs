//! Whether a change of the membership is allowed, and which step it takes. Pure: it depends only
//! on the membership as the leader sees it, and on the requested change.
//!
//! A change has to leave a quorum of voters that answer: it is decided by a quorum
//! of the voters before it *and* of those after it (joint consensus).

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use chancery_credential::NodeNumber;

/// How many entries a learner may be behind and still be promoted: as a voter it
/// must not hold commits up.
pub(crate) const MAX_LAG: u64 = 256;

/// A change of the membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Add an admitted node as a learner. If the node is a member already, update its record.
    Enrol(NodeNumber),
    /// Give a learner that has caught up a vote.
    Promote(NodeNumber),
    /// Take a voter's vote; it stays as a learner.
    Demote(NodeNumber),
    /// Remove a node from the membership, once a command has asked for its removal.
    Remove(NodeNumber, Departure),
    /// Let this voter lead; `None`: the leader chooses its successor.
    Transfer(Option<NodeNumber>),
}

/// How a node leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// The node is running, and is removed after its last read lease has expired.
    Graceful,
    /// The node is permanently down, and is removed at once.
    Lost,
    /// An attacker may control the node, so it is removed at once.
    Compromised,
}

/// The membership as the leader sees it, while no change is in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MembershipState {
    pub(crate) voters: BTreeSet<NodeNumber>,
    pub(crate) learners: BTreeSet<NodeNumber>,
    /// Members that the leader has heard from since the request came, itself included. One that
    /// it heard from only before that may have stopped, and a change that relied on it would
    /// never complete.
    pub(crate) answering: BTreeSet<NodeNumber>,
    /// Members that the leader has heard from in the last 2 s. They cannot be removed as lost.
    pub(crate) heard: BTreeSet<NodeNumber>,
    /// How many log entries each member is behind the leader, if known.
    pub(crate) lag: BTreeMap<NodeNumber, u64>,
    /// The leader, which is one of the voters.
    pub(crate) leader: NodeNumber,
    /// Members whose graceful removal has begun.
    pub(crate) retiring: BTreeSet<NodeNumber>,
    pub(crate) quarantined: BTreeSet<NodeNumber>,
    /// Members whose record has changed since they were added, for example by another key.
    pub(crate) renewed: BTreeSet<NodeNumber>,
    /// Voters whose wall clocks are skewed. As leaders they would serve nothing and step down.
    pub(crate) off: BTreeSet<NodeNumber>,
    /// The members that are pool replicas. Unlike other nodes, a replica can be removed while it is
    /// unresponsive or while another removal is in progress. Its removal does not block other
    /// removals.
    pub(crate) pooled: BTreeSet<NodeNumber>,
}

/// The Raft operation that the leader performs next for a requested membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MembershipStep {
    /// The membership is as requested already.
    Nothing,
    /// Add it as a learner.
    Enrol(NodeNumber),
    /// Update a member's record.
    Renew(NodeNumber),
    /// Add it to the voters.
    Promote(NodeNumber),
    /// Take it from the voters, and keep it as a learner.
    Demote(NodeNumber),
    /// Remove it from the members, and from the voters if it is one.
    Remove(NodeNumber),
    /// Transfer the leadership to this voter. A leader must do so before it is demoted or removed.
    HandOver(NodeNumber),
}

/// Why a change is refused, and what to do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("node {0} is not a member of the cluster: add it first, with `chancery node add`")]
    NoMember(NodeNumber),
    #[error("node {0} is not a voter, so it cannot become the leader: promote it first")]
    NoVote(NodeNumber),
    #[error(
        "node {0} is the only voter, and the cluster cannot work without a voter: promote another \
         node first"
    )]
    OnlyVoter(NodeNumber),
    #[error("{0}: {remedy}", remedy = .0.remedy())]
    Quorum(VoterCounts),
    #[error("{arithmetic}: first promote another node, or demote node {node}")]
    Renewal {
        node: NodeNumber,
        arithmetic: VoterCounts,
    },
    #[error(
        "the leader has not heard from node {0} in the last 2 s: check that the node is running, \
         and that its peer address is correct"
    )]
    Unheard(NodeNumber),
    #[error(
        "node {node} is {lag} entries behind the leader, and at most {MAX_LAG} are allowed: wait \
         until it has caught up"
    )]
    Behind { node: NodeNumber, lag: u64 },
    #[error(
        "the clock of node {0} differs from the clocks of most voters, so it cannot become the \
         leader: correct its clock, or choose another node"
    )]
    ClockOff(NodeNumber),
    #[error(
        "node {0} does not answer, so it cannot be removed gracefully: start it or, if it will \
         never come back, remove it with --lost"
    )]
    Silent(NodeNumber),
    #[error("node {0} answers, so it is not lost: remove it without --lost, or stop it first")]
    Answers(NodeNumber),
    #[error(
        "node {0} is being removed, and only one node can be removed at a time: finish that \
         removal first, with `chancery node remove {0}`"
    )]
    AnotherLeaves(NodeNumber),
    #[error(
        "node {0} is being removed or was revoked: choose another node, or readmit this one with \
         new keys, using `chancery node readmit`"
    )]
    Leaving(NodeNumber),
    #[error(
        "no other voter is both reachable and up to date, so none could replace node {0} as the \
         leader: first start a voter, or promote another node"
    )]
    NoSuccessor(NodeNumber),
}

impl Refusal {
    /// Whether the reason may disappear in a moment, when a leader that was just elected has
    /// heard from all nodes.
    pub(crate) const fn may_be_premature(&self) -> bool {
        matches!(
            self,
            Self::Quorum(_)
                | Self::Renewal { .. }
                | Self::Unheard(_)
                | Self::Silent(_)
                | Self::NoSuccessor(_)
        )
    }

    /// Whether the reason can disappear without any action.
    pub(crate) const fn is_temporary(&self) -> bool {
        matches!(self, Self::Unheard(_) | Self::Behind { .. })
    }
}

/// The voter counts before and after a change, which explain a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct VoterCounts {
    now: Count,
    /// The change, and the voters after it; `None` if too few voters answer already now.
    then: Option<(VoterChange, Count)>,
}

/// What the change does to the voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VoterChange {
    With(NodeNumber),
    Without(NodeNumber),
    /// It stays a voter, but cannot be reached until it connects with its new key.
    Unheard(NodeNumber),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Count {
    voters: usize,
    answering: usize,
}

impl Count {
    const fn needed(self) -> usize {
        self.voters / 2 + 1
    }

    const fn is_quorum(self) -> bool {
        self.answering >= self.needed()
    }
}

impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { voters, answering } = self;
        let many = |count: usize, one: &'static str, more: &'static str| {
            if count == 1 { one } else { more }
        };
        write!(
            f,
            "{voters} {} of which {answering} {}",
            many(*voters, "voter", "voters"),
            many(*answering, "answers", "answer"),
        )
    }
}

impl VoterCounts {
    /// If too few voters answer already, a promotion does not help: it would need a quorum too.
    const fn remedy(&self) -> &'static str {
        match self.then {
            None => {
                "start the voters that do not answer: without them no change can be made, not even \
                 a promotion or a removal"
            }
            Some(_) => "first start a voter that does not answer, or promote another node",
        }
    }
}

impl fmt::Display for VoterCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (now, needed) = (self.now, |count: Count| {
            let needed = count.needed();
            let verb = if needed == 1 { "is" } else { "are" };
            format!("and {needed} {verb} needed")
        });
        match self.then {
            None => write!(f, "the cluster has {now}, {} for any change", needed(now)),
            Some((change, then)) => {
                let change = match change {
                    VoterChange::With(node) => format!("with node {node}"),
                    VoterChange::Without(node) => format!("without node {node}"),
                    VoterChange::Unheard(node) => {
                        format!("until node {node} reconnects with its new key")
                    }
                };
                write!(
                    f,
                    "the cluster has {now}; {change} it would have {then}, {} for a quorum",
                    needed(then)
                )
            }
        }
    }
}

/// Checks that a membership change is safe, and returns the next Raft operation for it.
///
/// # Errors
/// [`Refusal`]: nothing may be changed.
pub(crate) fn plan(
    members: &MembershipState,
    change: MembershipChange,
) -> Result<MembershipStep, Refusal> {
    match change {
        MembershipChange::Enrol(node) => members.enrol(node),
        MembershipChange::Promote(node) => members.promote(node),
        MembershipChange::Demote(node) => members.demote(node),
        MembershipChange::Remove(node, how) => members.remove(node, how),
        MembershipChange::Transfer(Some(node)) => members.transfer(node),
        MembershipChange::Transfer(None) => members.hand_over(),
    }
}

impl MembershipState {
    pub(crate) fn is_member(&self, node: NodeNumber) -> bool {
        self.voters.contains(&node) || self.learners.contains(&node)
    }

    fn enrol(&self, node: NodeNumber) -> Result<MembershipStep, Refusal> {
        if self.is_member(node) {
            // For a node that is leaving, this only checks whether it could be readmitted.
            if self.renewed.contains(&node) || self.is_leaving(node) {
                return self.renew(node);
            }
            return Ok(MembershipStep::Nothing);
        }
        self.check_quorum()?;
        Ok(MembershipStep::Enrol(node))
    }

    /// Plans the update of a member's record, such as a new peer key. The key applies once it is
    /// appended, and the node may not reconnect until it is committed, so the other voters must
    /// form a quorum.
    fn renew(&self, node: NodeNumber) -> Result<MembershipStep, Refusal> {
        self.check_quorum()?;
        if self.voters.contains(&node) {
            let now = self.count(&self.voters);
            let answers = usize::from(self.answering.contains(&node));
            let then = Count {
                answering: now.answering - answers,
                ..now
            };
            if !then.is_quorum() {
                let then = Some((VoterChange::Unheard(node), then));
                let arithmetic = VoterCounts { now, then };
                return Err(Refusal::Renewal { node, arithmetic });
            }
        }
        if node == self.leader {
            return self.hand_over();
        }
        Ok(MembershipStep::Renew(node))
    }

    fn promote(&self, node: NodeNumber) -> Result<MembershipStep, Refusal> {
        if !self.is_member(node) {
            return Err(Refusal::NoMember(node));
        }
        if self.voters.contains(&node) {
            return Ok(MembershipStep::Nothing);
        }
        if self.is_leaving(node) {
            return Err(Refusal::Leaving(node));
        }
        self.has_caught_up(node)?;
        self.check_quorum_after(VoterChange::With(node))?;
        Ok(MembershipStep::Promote(node))
    }

    fn demote(&self, node: NodeNumber) -> Result<MembershipStep, Refusal> {
        if !self.is_member(node) {
            return Err(Refusal::NoMember(node));
        }
        if !self.voters.contains(&node) {
            return Ok(MembershipStep::Nothing);
        }
        self.no_other_leaves(node)?;
        self.check_can_lose(node)?;
        if node == self.leader {
            return self.hand_over();
        }
        Ok(MembershipStep::Demote(node))
    }

    fn remove(&self, node: NodeNumber, how: Departure) -> Result<MembershipStep, Refusal> {
        if !self.is_member(node) {
            return Ok(MembershipStep::Nothing);
        }
        let answers = self.answering.contains(&node);
        match how {
            Departure::Graceful if self.pooled.contains(&node) => {}
            Departure::Graceful => {
                self.no_other_leaves(node)?;
                if !answers {
                    return Err(Refusal::Silent(node));
                }
            }
            Departure::Lost if answers || self.heard.contains(&node) => {
                return Err(Refusal::Answers(node));
            }
            // A lost or compromised node is removed without waiting for another to leave.
            Departure::Lost | Departure::Compromised => {}
        }
        if self.voters.contains(&node) {
            self.check_can_lose(node)?;
        } else {
            self.check_quorum()?;
        }
        if node == self.leader {
            return self.hand_over();
        }
        Ok(MembershipStep::Remove(node))
    }

    fn transfer(&self, node: NodeNumber) -> Result<MembershipStep, Refusal> {
        if node == self.leader {
            return Ok(MembershipStep::Nothing);
        }
        if !self.voters.contains(&node) {
            return Err(Refusal::NoVote(node));
        }
        if self.is_leaving(node) {
            return Err(Refusal::Leaving(node));
        }
        if self.off.contains(&node) {
            return Err(Refusal::ClockOff(node));
        }
        self.has_caught_up(node)?;
        Ok(MembershipStep::HandOver(node))
    }

    /// Plans a leadership transfer to the eligible voter with the least lag. The lowest node number
    /// wins a tie.
    fn hand_over(&self) -> Result<MembershipStep, Refusal> {
        let fit = |node: &&NodeNumber| {
            **node != self.leader
                && !self.is_leaving(**node)
                && !self.off.contains(*node)
                && self.has_caught_up(**node).is_ok()
        };
        let best = (self.voters.iter().filter(fit)).min_by_key(|node| self.lag.get(node));
        best.map(|node| MembershipStep::HandOver(*node))
            .ok_or(Refusal::NoSuccessor(self.leader))
    }

    fn is_leaving(&self, node: NodeNumber) -> bool {
        self.retiring.contains(&node) || self.quarantined.contains(&node)
    }

    /// Refuses if another node's removal must finish first. Among several retiring nodes the lowest
    /// number may proceed, so that they do not block each other forever.
    fn no_other_leaves(&self, node: NodeNumber) -> Result<(), Refusal> {
        let goes_first = |leaving: &&NodeNumber| **leaving != node;
        let other = self.retiring.difference(&self.pooled).find(goes_first);
        match other {
            Some(other) if !self.retiring.contains(&node) || *other < node => {
                Err(Refusal::AnotherLeaves(*other))
            }
            _ => Ok(()),
        }
    }

    fn has_caught_up(&self, node: NodeNumber) -> Result<(), Refusal> {
        if !self.answering.contains(&node) {
            return Err(Refusal::Unheard(node));
        }
        match self.lag.get(&node) {
            None => Err(Refusal::Unheard(node)),
            Some(lag) if *lag > MAX_LAG => Err(Refusal::Behind { node, lag: *lag }),
            Some(_) => Ok(()),
        }
    }

    /// Checks that the other voters are a quorum without this one.
    fn check_can_lose(&self, node: NodeNumber) -> Result<(), Refusal> {
        if self.voters.len() == 1 {
            return Err(Refusal::OnlyVoter(node));
        }
        self.check_quorum_after(VoterChange::Without(node))
    }

    /// Checks that a quorum of the voters answers.
    fn check_quorum(&self) -> Result<(), Refusal> {
        let now = self.count(&self.voters);
        if now.is_quorum() {
            return Ok(());
        }
        Err(Refusal::Quorum(VoterCounts { now, then: None }))
    }

    fn check_quorum_after(&self, change: VoterChange) -> Result<(), Refusal> {
        self.check_quorum()?;
        let mut voters = self.voters.clone();
        match change {
            VoterChange::With(node) => voters.insert(node),
            VoterChange::Without(node) => voters.remove(&node),
            VoterChange::Unheard(_) => false,
        };
        let then = self.count(&voters);
        if then.is_quorum() {
            return Ok(());
        }
        Err(Refusal::Quorum(VoterCounts {
            now: self.count(&self.voters),
            then: Some((change, then)),
        }))
    }

    fn count(&self, voters: &BTreeSet<NodeNumber>) -> Count {
        Count {
            voters: voters.len(),
            answering: voters.intersection(&self.answering).count(),
        }
    }
}

#[cfg(test)]
mod tests;
