//! Summarizes the nodes' health in one phrase.

use std::collections::BTreeSet;

use chancery_client::v1::{self, node::Standing};

use super::Asked;
use crate::text::{counted, sentence};

/// A node counts as unreachable once the leader has not heard from it for this long.
pub(crate) const SILENT_MS: u64 = 5_000;

/// The severity of a condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    Well,
    /// The cluster works, but is degraded.
    Warning,
    /// Some or all requests fail.
    Fault,
}

/// The condition of the nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Nodes {
    pub(crate) level: Level,
    /// The summary, without a final full stop.
    pub(crate) what: String,
    /// An explanation of the cluster's condition for the operator; empty if it is healthy.
    pub(crate) next: &'static str,
    /// How many agents are registered; absent while no node answers.
    pub(crate) agents: Option<u64>,
}

impl Level {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Well => "well",
            Self::Warning => "warning",
            Self::Fault => "fault",
        }
    }
}

impl Nodes {
    /// The state before the first poll.
    pub(crate) const fn unknown() -> Self {
        Self {
            level: Level::Well,
            what: String::new(),
            next: "",
            agents: None,
        }
    }

    pub(crate) fn sentence(&self) -> String {
        sentence([self.what.clone()])
    }

    pub(super) fn of(asked: &[Asked]) -> Self {
        let answers: Vec<_> = asked
            .iter()
            .filter_map(|poll| poll.status.as_ref())
            .collect();
        let newest = answers.iter().max_by_key(|status| status.revision);
        let Some(newest) = newest else {
            return Self {
                level: Level::Fault,
                what: "no node answers".to_owned(),
                next: "This page updates automatically when a node responds.",
                agents: None,
            };
        };
        let agents = Some(newest.agents);
        if !answers.iter().any(|status| status.fresh) {
            return Self {
                level: Level::Fault,
                what: "the cluster has no leader".to_owned(),
                next: "No tokens can be minted and nothing can be changed until a majority of the \
                     voters are running and can reach each other. This page then updates \
                     automatically.",
                agents,
            };
        }
        let away = away(asked, newest, &answers);
        let members = newest.nodes.iter().filter(|node| stands(node)).count();
        let names: Vec<_> = away.into_iter().collect();
        let is_led = answers.iter().any(|status| status.leader != 0);
        let (level, what, next) = if !names.is_empty() && is_led {
            (
                Level::Warning,
                format!("no report from {}", names.join(" and ")),
                "The other nodes are serving requests.",
            )
        } else if !is_led {
            (
                Level::Warning,
                "the nodes are electing a leader".to_owned(),
                "Changes are delayed until the election ends, which takes about a second.",
            )
        } else {
            let what = match members {
                0 | 1 => "the node is up".to_owned(),
                _ => format!("all {} are up", counted(members, "node", "nodes")),
            };
            (Level::Well, what, "")
        };
        Self {
            level,
            what,
            next,
            agents,
        }
    }
}

/// The nodes that do not respond, have no read lease, or are unreachable from the leader.
fn away(
    asked: &[Asked],
    newest: &v1::StatusResponse,
    answers: &[&v1::StatusResponse],
) -> BTreeSet<String> {
    let named = |endpoint: &str| {
        let node = newest
            .nodes
            .iter()
            .find(|node| node.api_address == endpoint);
        node.map_or(endpoint, |node| node.name.as_str()).to_owned()
    };
    let silent = asked.iter().filter(|node| {
        let status = node.status.as_ref();
        status.is_none_or(|status| !status.fresh)
    });
    let leader = answers.iter().find(|status| status.leader == status.node);
    // Skip the leader, which gets no heartbeats from itself.
    let others = leader.into_iter().flat_map(|leader| {
        let nodes = leader.nodes.iter();
        nodes.filter(|node| node.number != leader.node)
    });
    let unheard = others.filter(|node| stands(node) && node.heard_ms.unwrap_or(0) > SILENT_MS);
    let silent = silent.map(|node| named(&node.endpoint));
    silent
        .chain(unheard.map(|node| node.name.clone()))
        .collect()
}

fn stands(node: &v1::Node) -> bool {
    matches!(node.standing(), Standing::Voter | Standing::Learner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status of node `number`, whose leader is `leader`. `unheard_ms` is the time since the
    /// leader heard from node 3.
    fn answer(number: u64, leader: u64, fresh: bool, unheard_ms: u64) -> Asked {
        let node = |number| v1::Node {
            number,
            name: format!("n{number}"),
            api_address: format!("10.0.0.{number}:7411"),
            standing: Standing::Voter.into(),
            heard_ms: Some(match number {
                1 => 60_000,
                3 => unheard_ms,
                _ => 10,
            }),
            ..v1::Node::default()
        };
        Asked {
            endpoint: format!("10.0.0.{number}:7411"),
            status: Some(v1::StatusResponse {
                node: number,
                leader,
                fresh,
                nodes: (1..=3).map(node).collect(),
                ..v1::StatusResponse::default()
            }),
        }
    }

    fn silent(number: u64) -> Asked {
        Asked {
            endpoint: format!("10.0.0.{number}:7411"),
            status: None,
        }
    }

    #[test]
    fn the_summary_reports_the_most_severe_node_condition() {
        let said = |asked: &[Asked]| {
            let nodes = Nodes::of(asked);
            (nodes.level, nodes.what)
        };
        let serving = |number| answer(number, 1, true, 10);
        for (asked, level, what) in [
            (
                vec![serving(1), serving(2), serving(3)],
                Level::Well,
                "all 3 nodes are up",
            ),
            (
                vec![serving(1), serving(2), silent(3)],
                Level::Warning,
                "no report from n3",
            ),
            // The unreachable node is not in the operator's profile.
            (
                vec![answer(1, 1, true, 9_000)],
                Level::Warning,
                "no report from n3",
            ),
            (
                vec![serving(1), answer(2, 0, false, 0), silent(3)],
                Level::Warning,
                "no report from n2 and n3",
            ),
            (
                vec![answer(1, 0, true, 0), answer(2, 0, true, 0)],
                Level::Warning,
                "the nodes are electing a leader",
            ),
            (
                vec![answer(1, 0, false, 0), silent(2), silent(3)],
                Level::Fault,
                "the cluster has no leader",
            ),
            (vec![silent(1), silent(2)], Level::Fault, "no node answers"),
        ] {
            assert_eq!(said(&asked), (level, what.to_owned()));
        }
    }
}
