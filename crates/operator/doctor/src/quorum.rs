//! Diagnoses the cluster as a whole. Whether it has a quorum decides which remedies work.

use chancery_admin::{Failure, Kind, membership::is_member};
use chancery_client::{Error, v1};
use v1::node::Standing;

use crate::{examination::NodeReport, finding::Finding};

/// The leader refuses to remove a node as lost if it has heard from it this recently.
const HEARD_MS: u64 = 2_000;

const RENEW_EXPIRED: &str = "check this machine's clock; if the time is correct, run \
    `chancery node renew BUNDLE` with the node's previous join bundle, and install the new bundle \
    with `chancery join`";

/// What the nodes that answer know about the cluster.
pub(crate) struct Cluster<'a> {
    pub answers: Vec<&'a v1::StatusResponse>,
    /// According to the node whose state is the most current.
    members: Vec<&'a v1::Node>,
}

impl<'a> Cluster<'a> {
    pub fn of(nodes: &'a [NodeReport]) -> Self {
        let answers = Vec::from_iter(nodes.iter().filter_map(|node| node.status.as_ref()));
        let best = (answers.iter().copied())
            .max_by_key(|it| (it.fresh, it.fresh && it.leader == it.node, it.revision));
        let members = best.into_iter().flat_map(|it| &it.nodes);
        let members = members.filter(|it| is_member(it)).collect();
        Self { answers, members }
    }

    /// A read lease needs a quorum. A leader that has lost its quorum still calls itself the leader.
    pub fn has_quorum(&self) -> bool {
        self.answers.iter().any(|it| it.fresh)
    }

    /// The leader's status, if it answers and has a quorum.
    pub fn leader(&self) -> Option<&'a v1::StatusResponse> {
        let leaders = self
            .answers
            .iter()
            .copied()
            .filter(|it| it.leader == it.node);
        leaders
            .max_by_key(|it| it.term)
            .filter(|_| self.has_quorum())
    }

    pub fn answer_of(&self, node: &v1::Node) -> Option<&'a v1::StatusResponse> {
        self.answers
            .iter()
            .copied()
            .find(|it| it.node == node.number)
    }

    pub fn member(&self, number: u64) -> Option<&'a v1::Node> {
        self.members.iter().copied().find(|it| it.number == number)
    }

    fn with_role(&self, role: Standing) -> impl Iterator<Item = &'a v1::Node> {
        self.members
            .iter()
            .copied()
            .filter(move |it| it.standing() == role)
    }

    /// The finding that explains an outage, or a lack of redundancy.
    pub fn finding(&self) -> Option<Finding> {
        if self.answers.is_empty() {
            return None;
        }
        if !self.has_quorum() {
            return Some(self.outage());
        }
        if self.with_role(Standing::Voter).count() != 2 {
            return None;
        }
        let may_vote = |it: &&v1::Node| {
            stays(it) && !it.check_only && self.answer_of(it).is_some_and(|it| it.fresh)
        };
        let next = match self.with_role(Standing::Learner).find(may_vote) {
            Some(learner) => format!("run `chancery node promote {}`", learner.number),
            None => "add a third voter with `chancery node invite`".to_owned(),
        };
        let what =
            "the cluster has only two voters, so it becomes unavailable if either voter fails";
        Some(Finding::warning(None, what, next))
    }

    /// Returns advice if the number of voters is even and greater than two, because one voter fewer
    /// would tolerate as many failures. This is a note instead of a finding, because nothing is at
    /// risk.
    pub fn spare_voter_note(&self) -> Option<String> {
        let voters = self.with_role(Standing::Voter).count();
        (voters > 2 && voters.is_multiple_of(2)).then(|| {
            format!(
                "the cluster has {voters} voters, which survive no more failures than {} would: \
                 demote one with `chancery node demote NUMBER`, or add another",
                voters - 1
            )
        })
    }

    fn outage(&self) -> Finding {
        const EFFECT: &str = "so it cannot mint, check or change anything";
        let (running, missing): (Vec<_>, Vec<_>) =
            (self.with_role(Standing::Voter)).partition(|it| self.answer_of(it).is_some());
        let voters = running.len() + missing.len();
        if running.len() * 2 > voters {
            return Finding::fault(
                None,
                format!(
                    "a majority of the voters is running, but the cluster has no quorum, {EFFECT}"
                ),
                "if nodes have just started or stopped, wait for the election; otherwise check that \
                 the voters can reach each other's peer addresses, and read their logs",
            );
        }
        let what = format!(
            "the cluster has no quorum, {EFFECT}: it needs {} of {voters} voters, and can reach {}",
            voters / 2 + 1,
            running.len()
        );
        let names = Vec::from_iter(missing.iter().map(|it| it.name.as_str())).join(", ");
        let survivors = self.members.iter().filter(|it| stays(it));
        let survivor = survivors
            .filter_map(|it| Some((self.answer_of(it)?.revision, &it.name)))
            .max();
        let recovery = match survivor {
            Some((_, name)) => {
                format!("stop all nodes and run `chancery recover --dir DIR` on {name}")
            }
            None => "see `chancery restore --help`".to_owned(),
        };
        let next = format!("start or reconnect {names}; if they are permanently lost, {recovery}");
        Finding::fault(None, what, next)
    }

    /// The finding for an address at which no node answers.
    pub fn unreachable(&self, node: &NodeReport) -> Finding {
        // A profile may give an endpoint as a URL.
        let is_at = |it: &&v1::Node| node.endpoint.split('/').any(|part| part == it.api_address);
        let member = self.members.iter().copied().find(is_at);
        let is_heard = |it: &v1::Node| it.heard_ms.is_some_and(|ms| ms < HEARD_MS);
        let next = misconfiguration(node).unwrap_or_else(|| match member {
            None => "start the node; if it was removed or has another address, update `endpoints` \
                     in the profile's client.toml"
                .to_owned(),
            Some(member) if self.has_quorum() && !is_heard(member) => format!(
                "start {}, or fix its DNS record; if it is permanently lost, run `chancery node \
                 remove {} --lost`",
                member.name, member.number
            ),
            Some(member) => format!(
                "start {}, or check that this machine can reach it",
                member.name
            ),
        });
        let what = format!("the node is unreachable: {}", node.error);
        Finding::fault(Some(&node.endpoint), what, next)
    }
}

/// Whether a member is neither revoked nor being removed.
const fn stays(node: &v1::Node) -> bool {
    !node.barred && !node.retiring
}

/// The remedy if something listens at the node's address, but the TLS handshake fails.
fn misconfiguration(node: &NodeReport) -> Option<String> {
    if node.has_expired_certificate() {
        return Some(RENEW_EXPIRED.to_owned());
    }
    let failure = Failure::from(Error::Unknown {
        last: node.error.clone(),
    });
    (failure.kind != Kind::Outage).then_some(failure.next)
}

/// The failure of `doctor` if no node answers.
pub(crate) fn none_reachable(nodes: &[NodeReport]) -> Failure {
    let next = nodes.iter().find_map(misconfiguration).unwrap_or_else(|| {
        "start the nodes, or update `endpoints` in the profile's client.toml if they were \
         replaced; if a majority of the voters have lost their disks, see `chancery recover \
         --help`, or `chancery restore --help` if all have"
            .to_owned()
    });
    Failure::new(Kind::Outage, "no node is reachable").next(next)
}
