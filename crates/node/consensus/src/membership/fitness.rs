//! Whether a leader should hand over, and to whom. An unfit leader yields, but only if a fit voter
//! can win (docs/decisions/0028). No node is kept from being elected: it may have the only complete
//! log.

use std::{collections::BTreeSet, time::Duration};

use chancery_credential::NodeNumber;
use futures::{StreamExt as _, stream::FuturesOrdered};
use openraft::Instant as _;

use super::Members;
use crate::{
    leadership::is_quorum,
    raft::Metrics,
    skew::OwnClock,
    status::{lag_of, last_heard_from, voters_of},
};

/// How recently the leader must have heard from its successor.
pub(super) const HEARD_WITHIN: Duration = Duration::from_secs(1);
/// How recently a voter must have asked for a read lease and answered the leader, unless the
/// settings make it ask less often. It asks several times a second by default.
const CONNECTED_WITHIN: Duration = Duration::from_secs(2);

/// Why a node should not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unfit {
    /// It fails to apply its log entries, so nothing can be revoked.
    Stalled,
    /// Its maintenance commands are rejected, so no signing key rotates.
    Quarantined,
    /// It is being removed or demoted.
    Leaving,
    /// It would stamp commands with the wrong time, and serves nothing.
    WrongClock,
    /// Most voters cannot connect to it to get read leases. They still receive its heartbeats, so
    /// they elect no other leader.
    Unreachable,
}

impl Unfit {
    const ALL: [Self; 5] = [
        Self::Stalled,
        Self::Quarantined,
        Self::Leaving,
        Self::WrongClock,
        Self::Unreachable,
    ];

    /// The value of the metric's `reason` label.
    const fn label(self) -> &'static str {
        match self {
            Self::Stalled => "stalled",
            Self::Quarantined => "quarantined",
            Self::Leaving => "leaving",
            Self::WrongClock => "wrong_clock",
            Self::Unreachable => "unreachable",
        }
    }

    /// The cause and its remedy, for the log.
    pub(super) const fn description(self) -> &'static str {
        match self {
            Self::Stalled => "this node fails to apply its Raft log entries",
            Self::Quarantined => "this node is quarantined (readmit or remove it)",
            Self::Leaving => "this node is being removed or demoted",
            Self::WrongClock => {
                "this node's clock differs from the clocks of most voters (correct this node's clock)"
            }
            Self::Unreachable => {
                "this node and most voters cannot connect to each other (check their firewalls and \
                 peer addresses)"
            }
        }
    }

    /// Exports why this node leads although it is unfit; `None` if it is fit or does not lead.
    pub(super) fn export(current: Option<Self>) {
        for unfit in Self::ALL {
            let is_current = u8::from(current == Some(unfit));
            metrics::gauge!("chancery_leader_unfit", "reason" => unfit.label()).set(is_current);
        }
    }
}

impl Members {
    /// Why this node, which leads, should not.
    pub(super) fn own_unfitness(&self, metrics: &Metrics) -> Option<Unfit> {
        if self.leadership.stalled().is_some() {
            return Some(Unfit::Stalled);
        }
        let unreachable = || self.is_unreachable(metrics).then_some(Unfit::Unreachable);
        self.unfitness_of(self.own).or_else(unreachable)
    }

    /// Why the record or the clock of `node` make it unfit to lead.
    fn unfitness_of(&self, node: NodeNumber) -> Option<Unfit> {
        let record = self.published.state.read().node(node).cloned();
        match record {
            Some(record) if record.barred => Some(Unfit::Quarantined),
            Some(record) if !record.stands() || !record.votes => Some(Unfit::Leaving),
            _ => self.is_off(node).then_some(Unfit::WrongClock),
        }
    }

    /// Whether a quorum accepts this leader's heartbeats, but no majority also asks it for read
    /// leases. Without that quorum, Raft itself lets the others elect a leader.
    fn is_unreachable(&self, metrics: &Metrics) -> bool {
        let settings = self.published.directory.settings();
        let tick = Duration::from_millis(settings.map_or(0, |settings| settings.tick_ms));
        let (within, now) = (CONNECTED_WITHIN.max(tick * 3), self.clocks.boot());
        let is_connected = |voter: &NodeNumber| {
            *voter == self.own
                || self.skew.heard_within(*voter, within, now)
                    && last_heard_from(metrics, *voter).is_some_and(|ago| ago <= within)
        };
        let connected = voters_of(&self.raft).filter(is_connected);
        let connected = BTreeSet::from_iter(connected.map(|voter| voter.0));
        !is_quorum(metrics.membership_config.get_joint_config(), &connected)
            && (metrics.last_quorum_acked).is_some_and(|at| at.elapsed() <= within)
    }

    /// The other voters that answer this leader and whose records and clocks are fit, the one with
    /// the least lag first.
    pub(super) fn candidates(&self, metrics: &Metrics) -> Vec<NodeNumber> {
        let is_fit = |node: &NodeNumber| {
            *node != self.own
                && last_heard_from(metrics, *node).is_some_and(|ago| ago <= HEARD_WITHIN)
                && lag_of(metrics, *node).is_some()
                && self.unfitness_of(*node).is_none()
        };
        let mut candidates = Vec::from_iter(voters_of(&self.raft).filter(is_fit));
        candidates.sort_by_key(|node| lag_of(metrics, *node));
        candidates
    }

    /// The first candidate that can connect to a majority of the voters, and they to it. Only the
    /// candidate can find that out: the majority may include voters that this node cannot reach.
    pub(super) async fn successor(&self, cause: Unfit, metrics: &Metrics) -> Option<NodeNumber> {
        let ask = async |node| {
            let answer = self.connections.ask_if_reaches_majority(node).await;
            // A voter of an earlier release cannot tell. It is trusted unless connections are failing.
            let reaches_majority = answer.unwrap_or(cause != Unfit::Unreachable);
            reaches_majority.then_some(node)
        };
        let mut answers = FuturesOrdered::from_iter(self.candidates(metrics).into_iter().map(ask));
        loop {
            if let Some(node) = answers.next().await? {
                return Some(node);
            }
        }
    }

    /// Whether the clock of `node` differs from those of most voters.
    pub(super) fn is_off(&self, node: NodeNumber) -> bool {
        let own = OwnClock {
            node: self.own,
            wall_ms: self.clocks.wall_ms(),
            boot: self.clocks.boot(),
        };
        self.skew.is_off(node, own, voters_of(&self.raft))
    }
}
