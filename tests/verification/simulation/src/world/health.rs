//! Computes from the active faults since when a majority of voters is running and connected.

use std::collections::BTreeMap;

use super::{OBSERVE_US, World};
use crate::faults::Fault;

/// How long faults spare the same majority, in runs that spare one.
const SPARED_US: u64 = 25_000_000;

/// When the latest outage of each node, and of each direction of a link, ends. The times are in
/// microseconds.
#[derive(Default)]
pub(super) struct Health {
    nodes: BTreeMap<u64, u64>,
    links: BTreeMap<(u64, u64), u64>,
    /// A majority of voters that gets no crashes, pauses, slow disks, or cut or impaired links
    /// among themselves, and when it is next chosen (microseconds). Clock faults and resets still
    /// hit it.
    spared: (Vec<u64>, u64),
}

impl Health {
    pub(super) fn record_node_outage(&mut self, node: u64, until_us: u64) {
        let until = self.nodes.entry(node).or_default();
        *until = until_us.max(*until);
    }

    /// When the last outage of a node ends. A sync that hangs outlasts its fault.
    pub(super) fn last_node_outage_us(&self) -> u64 {
        self.nodes.values().copied().max().unwrap_or(0)
    }

    fn record_link_outage(&mut self, link: (u64, u64), until_us: u64) {
        let until = self.links.entry(link).or_default();
        *until = until_us.max(*until);
    }

    /// Returns the time since which a majority of the voters has been continuously running and
    /// connected to each other. If there are several such majorities, returns the earliest time.
    /// Ignores the nodes in `without`, and returns `u64::MAX` if too few voters remain for a
    /// majority.
    pub(super) fn majority_since(&self, voters: u64, without: &[u64]) -> u64 {
        let sets = (0_u64..1 << voters).map(|set| set << 1);
        let sets = sets.filter(|set| without.iter().all(|node| (set >> node) & 1 == 0));
        let sets = sets.filter(|set| u64::from(set.count_ones()) * 2 > voters);
        sets.map(|set| self.healthy_since(set))
            .min()
            .unwrap_or(u64::MAX)
    }

    /// When the last outage of the nodes in `set`, or of a link between them, ends. Bit `n` of
    /// `set` stands for node `n`.
    fn healthy_since(&self, set: u64) -> u64 {
        let is_in = |node: u64| node < 64 && (set >> node) & 1 == 1;
        let nodes = self.nodes.iter().filter(|(node, _)| is_in(**node));
        let links = self.links.iter();
        let links = links.filter(|((from, to), _)| is_in(*from) && is_in(*to));
        let until = nodes.map(|(_, until)| until);
        let until = until.chain(links.map(|(_, until)| until));
        until.copied().max().unwrap_or(0)
    }
}

impl World {
    /// The nodes that a fault may crash, drain, pause or give a slow disk.
    fn stopped_by(&self, fault: &Fault) -> Vec<u64> {
        match fault {
            Fault::Crash(node, ..)
            | Fault::RestartWithSlowLinks(node, ..)
            | Fault::CrashAtDiskEvent(node, ..)
            | Fault::Drain(node, _)
            | Fault::Stop(node, ..)
            | Fault::SlowDisk(node, ..) => vec![*node],
            // These faults can hit any node, since any may be the leader by then.
            Fault::Blackout(..) | Fault::StopWhileReplicating(..) => self.nodes(),
            _ => Vec::new(),
        }
    }

    /// Whether a fault may happen. Some runs spare a majority, which changes from time to time, so
    /// that long faults hit a minority. The leader is in that minority at first.
    pub(super) fn is_allowed(&mut self, fault: &Fault) -> bool {
        if !self.plan.spares_a_majority {
            return true;
        }
        if self.now_us >= self.health.spared.1 {
            let leader = self.oracle.lock().leader();
            let mut voters: Vec<u64> = (1..=self.plan.voters as u64).collect();
            self.random.shuffle(&mut voters);
            voters.sort_by_key(|node| Some(*node) == leader);
            voters.truncate(self.plan.voters / 2 + 1);
            let until_us = self.now_us + SPARED_US * self.plan.pace;
            self.health.spared = (voters, until_us);
        }
        let is_spared = |node: &u64| self.health.spared.0.contains(node);
        let links = self.links(fault);
        !self.stopped_by(fault).iter().any(is_spared)
            && !links
                .iter()
                .any(|(from, to)| is_spared(from) && is_spared(to))
    }

    /// Records the nodes and links that a fault affects until `until_us`.
    pub(super) fn record_outage(&mut self, fault: &Fault, until_us: u64) {
        // A slow sync may still be running when the disk is fast again.
        let until_us = match fault {
            Fault::SlowDisk(_, us, _) => until_us + us * 3 / 2,
            _ => until_us,
        };
        for node in self.stopped_by(fault) {
            self.health.record_node_outage(node, until_us);
        }
        for link in self.links(fault) {
            self.health.record_link_outage(link, until_us);
        }
    }

    /// Checks that a healthy majority of the voters elects a leader and serves in time. Voters that
    /// are down or draining count as unhealthy. Also tells the oracle (the invariant checker) how
    /// long a majority has been healthy.
    pub(super) fn observe_health(&mut self) {
        let (up, voters) = (self.board.up(), self.plan.voters as u64);
        for node in 1..=voters {
            if !up.contains(&node) || self.board.is_draining(node) {
                self.health
                    .record_node_outage(node, self.now_us + OBSERVE_US);
            }
        }
        let since_us = if self.plan.has_membership {
            u64::MAX
        } else {
            self.health.majority_since(voters, &[])
        };
        self.check_leader_elected(since_us);
        self.check_majority_serves(since_us);
        self.check_quarantined_leader();
        // The limit for suspensions assumes fast disks.
        let since_us = self.plan.slow_sync_us.map_or(since_us, |_| u64::MAX);
        self.oracle.lock().set_healthy_since(since_us);
    }
}
