//! A stopped node's position in the Raft log, and the choice of the node whose data a cluster keeps.

use std::{cmp::Reverse, collections::BTreeSet, fmt, str::FromStr};

use chancery_credential::{ClusterId, NodeNumber};

use crate::raft::Membership;

/// How far a stopped node's log reaches. Like a vote, a position is a promise: the node then takes
/// part only in a migration that used this position.
///
/// As text, it is a list of numbers with dots between them, of which the last is a checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogPosition {
    pub(super) cluster_id: ClusterId,
    /// The node that the position belongs to.
    pub node: NodeNumber,
    /// The term, leader and index of the last entry. Raft orders logs by these.
    pub(super) last: [u64; 3],
    /// The nodes that the migration leaves out.
    pub omitted: BTreeSet<NodeNumber>,
}

impl LogPosition {
    /// The index of the last entry in the node's log.
    #[must_use]
    pub const fn revision(&self) -> u64 {
        self.last[2]
    }

    /// The position with the longest log, which has every acknowledged write if the positions are
    /// those of a majority. Among equal logs, the node with the lowest number is chosen.
    #[must_use]
    pub fn source(positions: &[Self]) -> Option<&Self> {
        (positions.iter()).max_by_key(|position| (position.last, Reverse(position.node)))
    }

    /// Checks that the node at this position may migrate for the cluster. `membership` is the latest
    /// in its log.
    pub(super) fn check_source(&self, all: &[Self], membership: &Membership) -> Result<(), String> {
        let mut given = BTreeSet::new();
        for other in all {
            let node = other.node;
            if other.cluster_id != self.cluster_id {
                return Err(format!(
                    "the position of node {node} is from another cluster, whose ID is {}",
                    other.cluster_id
                ));
            }
            if !given.insert(node) {
                return Err(format!(
                    "there are two positions of node {node}; give only its latest"
                ));
            }
            if other.omitted != self.omitted {
                return Err(format!(
                    "nodes {node} and {} leave out different nodes; run `chancery cluster migrate \
                     position` on every node with the same --without options",
                    self.node
                ));
            }
        }
        if !all.contains(self) {
            return Err(format!("this node's own position, {self}, is missing"));
        }
        if let Some(source) = Self::source(all).filter(|source| *source != self) {
            return Err(format!(
                "node {} has the data that the cluster must keep; run this command on that node",
                source.node
            ));
        }
        let members = members(membership);
        if let Some(node) = given.difference(&members).next() {
            return Err(format!(
                "node {node} was removed from the cluster; leave its position out"
            ));
        }
        if let Some(node) = (&members - &self.omitted).difference(&given).next() {
            return Err(format!(
                "the position of node {node} is missing. If that node is lost, run `chancery \
                 cluster migrate position --without {node}` on each of the others"
            ));
        }
        check_majority(membership, &self.omitted)
    }
}

pub(super) fn members(membership: &Membership) -> BTreeSet<NodeNumber> {
    membership
        .nodes()
        .map(|(node, _)| NodeNumber(*node))
        .collect()
}

/// Checks that a majority of the voters remains, of both sets during a change of the membership.
pub(super) fn check_majority(
    membership: &Membership,
    omitted: &BTreeSet<NodeNumber>,
) -> Result<(), String> {
    for voters in membership.get_joint_config() {
        let left = voters
            .iter()
            .filter(|it| !omitted.contains(&NodeNumber(**it)));
        let (left, all) = (left.count(), voters.len());
        if left * 2 <= all {
            return Err(format!(
                "{left} of {all} voters are no majority, so they may lack acknowledged changes. If \
                 the others are lost for good, see `chancery recover --help`"
            ));
        }
    }
    Ok(())
}

impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ClusterId { generation, random } = self.cluster_id;
        let fixed = [self.node.0, generation, random];
        let numbers =
            (fixed.into_iter().chain(self.last)).chain(self.omitted.iter().map(|it| it.0));
        let text = String::from_iter(numbers.map(|number| format!("{number}.")));
        write!(f, "{text}{}", crc32c::crc32c(text.as_bytes()))
    }
}

impl FromStr for LogPosition {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const INVALID: &str = "this is not a position, or was not copied completely; copy the \
                               output of `chancery cluster migrate position`";
        let numbers: Result<Vec<u64>, _> = text.split('.').map(str::parse).collect();
        let numbers = numbers.map_err(|_| INVALID)?;
        let [
            node,
            generation,
            random,
            term,
            leader,
            index,
            ref omitted @ ..,
            _,
        ] = *numbers
        else {
            return Err(INVALID);
        };
        let position = Self {
            cluster_id: ClusterId { generation, random },
            node: NodeNumber(node),
            last: [term, leader, index],
            omitted: omitted.iter().copied().map(NodeNumber).collect(),
        };
        (position.to_string() == text)
            .then_some(position)
            .ok_or(INVALID)
    }
}
