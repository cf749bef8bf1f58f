//! Decides whether the leader should transfer its leadership, and to whom. An unfit leader (see
//! `Unfit`) does so only if a fit voter can win the election (docs/decisions/0028). An unfit node
//! may still be elected, because it may have the only complete log.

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
/// A voter counts as connected if it has both requested a read lease and answered the leader within
/// this time. The time is extended if the settings make lease requests less frequent. By default, a
/// voter sends several each second.
const CONNECTED_WITHIN: Duration = Duration::from_secs(2);

/// Why a node should not lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unfit {
    /// It fails to apply its log entries, so nothing can be revoked.
    Stalled,
    /// The commands that it proposes to maintain the cluster are rejected, so signing keys are not
    /// rotated.
    Quarantined,
    /// It is being removed or demoted.
    Leaving,
    /// Its clock is wrong, so it would give commands wrong timestamps. It also serves no requests.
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

    /// Sets the gauge `chancery_leader_unfit` to the reason why this leader is unfit. Pass `None`
    /// if this node is fit or is not the leader.
    pub(super) fn export(current: Option<Self>) {
        for unfit in Self::ALL {
            let is_current = u8::from(current == Some(unfit));
            metrics::gauge!("chancery_leader_unfit", "reason" => unfit.label()).set(is_current);
        }
    }
}

impl Members {
    /// The reason why this node, the current leader, is unfit to lead; `None` if it is fit.
    pub(super) fn own_unfitness(&self, metrics: &Metrics) -> Option<Unfit> {
        if self.leadership.stalled().is_some() {
            return Some(Unfit::Stalled);
        }
        let unreachable = || self.is_unreachable(metrics).then_some(Unfit::Unreachable);
        self.unfitness_of(self.own).or_else(unreachable)
    }

    /// The reason why `node` is unfit to lead, judging only by its record and its clock; `None` if
    /// both are fine.
    fn unfitness_of(&self, node: NodeNumber) -> Option<Unfit> {
        let record = self.published.state.read().node(node).cloned();
        match record {
            Some(record) if record.quarantined => Some(Unfit::Quarantined),
            Some(record) if !record.stands() || !record.votes => Some(Unfit::Leaving),
            _ => self.is_off(node).then_some(Unfit::WrongClock),
        }
    }

    /// Whether this leader suffers from a one-way network failure: a quorum accepts its heartbeats,
    /// but too few voters can reach it to request read leases. Returns false if the heartbeats fail
    /// too, because Raft then elects another leader by itself.
    fn is_unreachable(&self, metrics: &Metrics) -> bool {
        let within = self.connected_within();
        let connected = voters_of(&self.raft).filter(|voter| self.is_connected(*voter, metrics));
        let connected = BTreeSet::from_iter(connected.map(|voter| voter.0));
        !is_quorum(metrics.membership_config.get_joint_config(), &connected)
            && (metrics.last_quorum_acked).is_some_and(|at| at.elapsed() <= within)
    }

    fn connected_within(&self) -> Duration {
        let settings = self.published.directory.settings();
        let tick = Duration::from_millis(settings.map_or(0, |settings| settings.tick_ms));
        CONNECTED_WITHIN.max(tick * 3)
    }

    /// Whether `node` has both requested a read lease and answered this leader recently.
    pub(super) fn is_connected(&self, node: NodeNumber, metrics: &Metrics) -> bool {
        let (within, now) = (self.connected_within(), self.clocks.boot());
        node == self.own
            || self.skew.heard_within(node, within, now)
                && last_heard_from(metrics, node).is_some_and(|ago| ago <= within)
    }

    /// The voters that could take over: those that have answered this leader recently and are not
    /// unfit. They are sorted by replication lag, lowest first.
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

    /// Picks the next leader: the first candidate that has working connections to and from a
    /// majority of the voters. Each candidate tests its own connections, because it may reach
    /// voters that this node cannot.
    pub(super) async fn successor(&self, metrics: &Metrics) -> Option<NodeNumber> {
        let ask = async |node| {
            let reaches_majority = self.connections.probe(node, &[]).await.reaches_majority;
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
