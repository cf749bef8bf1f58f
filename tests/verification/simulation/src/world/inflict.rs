//! Begins and ends faults.

use chancery_storage::simulated::{self, Crash, Moment};

use super::World;
use crate::faults::{Blocked, Fault};

/// How long a node's links are impaired after it is back.
const LIMPS_US: u64 = 2_000_000;

impl World {
    pub(super) fn draw_fault(&mut self) {
        if self.now_us < self.next_fault_us {
            return;
        }
        let pause_us = self.plan.fault_rates.pause_ms * self.plan.pace * 1_000;
        self.next_fault_us = self.now_us + self.random.u64(0..pause_us * 2);
        let nodes = self.nodes();
        let fault_rates = self.plan.fault_rates;
        let leader = self.oracle.lock().leader();
        let verifiers = self.verifiers();
        let hit = self.random.choice(&verifiers).copied();
        let fault = match hit.filter(|_| self.random.u8(0..5) == 0) {
            Some(verifier) => Fault::draw_of_verifier(&mut self.random, verifier, &nodes),
            None => Fault::draw(&mut self.random, &fault_rates, &nodes, leader),
        };
        let Some(fault) = fault.filter(|fault| self.is_allowed(fault)) else {
            return;
        };
        {
            let mut oracle = self.oracle.lock();
            oracle.counts.faults += 1;
            oracle.note(format_args!("{fault:?}"));
        }
        self.inflict(fault);
    }

    pub(super) fn trigger_delayed_faults(&mut self) {
        for node in self.board.drained() {
            let away = self.drains.get(&node).copied().unwrap_or(1_000);
            self.oracle
                .lock()
                .note(format_args!("node {node} has drained"));
            self.crash(node, Crash::Process, away);
        }
        if let Some((what, span)) = self.stop_when_sending
            && let Some(leader) = self
                .nodes()
                .into_iter()
                .find(|it| self.has_sent_entries(*it))
        {
            self.stop_when_sending = None;
            let stop = Fault::Stop(leader, what, span);
            self.oracle
                .lock()
                .note(format_args!("while entries are on their way: {stop:?}"));
            self.inflict(stop);
        }
        let machines = &self.machines;
        let sprung = |(node, moment, came, _): &mut (u64, Moment, u64, u64)| {
            let machine = machines.get(node);
            machine.is_some_and(|machine| simulated::moments(&machine.root, *moment) > *came)
        };
        let sprung: Vec<_> = self.ambushes.extract_if(.., sprung).collect();
        for (node, moment, _, away) in sprung {
            self.oracle
                .lock()
                .note(format_args!("node {node} loses power at {moment:?}"));
            self.crash(node, Crash::Power, away);
        }
    }

    /// Whether a node leads, and has sent entries that are not committed yet, as far as it knows.
    fn has_sent_entries(&self, node: u64) -> bool {
        let (consensus, machine) = (self.board.consensus(node), self.machines.get(&node));
        let machine = machine.filter(|machine| !machine.is_stopped(self.now_us));
        let status = consensus.zip(machine).and_then(|(consensus, machine)| {
            let status = machine.within(|| consensus.status());
            status.filter(|status| status.leader == Some(status.node))
        });
        status.is_some_and(|status| status.last_log > status.committed)
    }

    pub(super) fn inflict(&mut self, fault: Fault) {
        let (now_us, pace) = (self.now_us, self.plan.pace);
        let until = |span: u64| now_us + span * pace;
        let ends_us = match &fault {
            Fault::Crash(node, how, away) => {
                self.crash(*node, *how, *away);
                return;
            }
            Fault::RestartWithSlowLinks(node, away, impairment) => {
                self.crash(*node, Crash::Process, *away);
                for (from, to) in self.links(&fault) {
                    self.network.impair(from, to, impairment.clone());
                }
                until(*away + LIMPS_US)
            }
            Fault::CrashAtDiskEvent(node, moment, away) => {
                if let Some(machine) = self.machines.get(node) {
                    let came = simulated::moments(&machine.root, *moment);
                    self.ambushes.push((*node, *moment, came, *away));
                }
                return;
            }
            Fault::Drain(node, away) => {
                self.board.drain(*node);
                self.drains.insert(*node, *away);
                return;
            }
            Fault::Blackout(how, away) => {
                for node in self.nodes() {
                    let away = self.random.u64(away / 2..away + 1);
                    self.crash(node, *how, away);
                }
                return;
            }
            Fault::StopWhileReplicating(what, span) => {
                self.stop_when_sending = Some((*what, *span));
                return;
            }
            Fault::Stop(node, what, span) => {
                if let Some(machine) = self.machines.get_mut(node) {
                    machine.stop(*what, until(*span));
                    self.network.hold(*node);
                }
                until(*span)
            }
            Fault::Reset(one, other) => {
                self.network.reset(*one, *other);
                return;
            }
            Fault::Rate(node, rate) => {
                if let Some(machine) = self.machines.get_mut(node) {
                    machine.rate = *rate;
                }
                return;
            }
            Fault::SlowDisk(node, us, span) => {
                if let Some(machine) = self.machines.get(node) {
                    simulated::set_flush(&machine.root, us / 2..us + 1);
                }
                until(*span)
            }
            Fault::Wall(node, by, span) => {
                if let Some(machine) = self.machines.get(node) {
                    machine.clock.set_wall(*by);
                }
                until(*span)
            }
            Fault::Step(nodes, by, span) => {
                for node in nodes {
                    if let Some(machine) = self.machines.get(node) {
                        machine.clock.set_wall(*by);
                    }
                }
                self.has_stepped = true;
                now_us + span
            }
            Fault::Narrow(_, _, span) => {
                for (from, to) in self.links(&fault) {
                    self.network.narrow(from, to);
                }
                until(*span)
            }
            Fault::Firewall(_, _, open, span) => {
                for (from, to) in self.links(&fault) {
                    self.network.block(from, to, *open);
                }
                until(*span)
            }
            Fault::Bandwidth(_, kilobits, span) => {
                for (from, to) in self.links(&fault) {
                    self.network.limit_bandwidth(from, to, *kilobits);
                }
                until(*span)
            }
            Fault::Impair(from, to, impairment, span) => {
                self.network.impair(*from, *to, impairment.clone());
                until(*span)
            }
            Fault::Isolate(_, span)
            | Fault::CutOneWay(_, _, span)
            | Fault::Bridge(_, _, _, span)
            | Fault::Split(_, _, span) => {
                for (from, to) in self.links(&fault) {
                    self.network.cut(from, to);
                }
                until(*span)
            }
        };
        self.record_outage(&fault, ends_us);
        self.ends.push((ends_us, fault));
    }

    /// The directions of links that a fault affects.
    pub(super) fn links(&self, fault: &Fault) -> Vec<(u64, u64)> {
        let between = |some: &[u64], others: &[u64]| -> Vec<(u64, u64)> {
            let pairs = some
                .iter()
                .flat_map(|one| others.iter().map(move |other| (*one, *other)));
            pairs.flat_map(|(a, b)| [(a, b), (b, a)]).collect()
        };
        match fault {
            Fault::Isolate(node, _)
            | Fault::Bandwidth(node, ..)
            | Fault::Firewall(node, Blocked::Both, ..) => {
                let others: Vec<u64> = self.nodes().into_iter().filter(|n| n != node).collect();
                between(&[*node], &others)
            }
            Fault::RestartWithSlowLinks(node, ..)
            | Fault::Firewall(node, Blocked::Incoming, ..) => {
                let others = self.nodes().into_iter().filter(|other| other != node);
                others.map(|other| (other, *node)).collect()
            }
            Fault::Firewall(node, Blocked::Outgoing, ..) => {
                let others = self.nodes().into_iter().filter(|other| other != node);
                others.map(|other| (*node, other)).collect()
            }
            Fault::CutOneWay(from, to, _) | Fault::Impair(from, to, ..) => vec![(*from, *to)],
            Fault::Narrow(node, others, _) => others.iter().map(|to| (*node, *to)).collect(),
            Fault::Bridge(half, _, rest, _) | Fault::Split(half, rest, _) => between(half, rest),
            _ => Vec::new(),
        }
    }

    pub(super) fn end_faults(&mut self) {
        let now_us = self.now_us;
        let over = |(ends_us, _): &mut (u64, Fault)| *ends_us <= now_us;
        let over: Vec<(u64, Fault)> = self.ends.extract_if(.., over).collect();
        for (_, fault) in over {
            match &fault {
                Fault::SlowDisk(node, ..) => self.restore_disk_speed(*node),
                Fault::Wall(node, ..) => self.correct_clock(*node),
                Fault::Step(nodes, ..) => nodes.iter().for_each(|node| self.correct_clock(*node)),
                Fault::Narrow(..) => {
                    for (from, to) in self.links(&fault) {
                        self.network.widen(from, to);
                    }
                }
                Fault::Firewall(..) => {
                    for (from, to) in self.links(&fault) {
                        self.network.unblock(from, to);
                    }
                }
                Fault::Bandwidth(..) => {
                    for (from, to) in self.links(&fault) {
                        self.network.restore_bandwidth(from, to);
                    }
                }
                Fault::Impair(from, to, ..) => self.network.relieve(*from, *to),
                Fault::Stop(node, ..) => self.resume_links(*node),
                Fault::RestartWithSlowLinks(..) => {
                    for (from, to) in self.links(&fault) {
                        self.network.relieve(from, to);
                    }
                }
                _ => {
                    for (from, to) in self.links(&fault) {
                        self.network.heal_link(from, to);
                    }
                }
            }
        }
    }

    /// Releases held data, unless the machine was stopped again for longer.
    fn resume_links(&self, node: u64) {
        let machine = self.machines.get(&node);
        if machine.is_none_or(|machine| !machine.is_stopped(self.now_us)) {
            self.network.release(node);
        }
    }

    pub(super) fn restore_disk_speed(&mut self, node: u64) {
        if let Some(machine) = self.machines.get(&node) {
            simulated::set_flush(&machine.root, self.plan.flush_us_of(node));
        }
    }

    pub(super) fn correct_clock(&mut self, node: u64) {
        let offset_ms = self.random.i64(-300..300);
        if let Some(machine) = self.machines.get(&node) {
            machine.clock.set_wall(offset_ms);
        }
    }

    pub(super) fn crash(&mut self, node: u64, how: Crash, away_us: u64) {
        let boots_at_ns = self.random.u64(1_000_000_000..60_000_000_000);
        let Some(machine) = self.machines.get_mut(&node) else {
            return;
        };
        if !machine.is_running() {
            return;
        }
        self.board.went_down(node);
        self.health.record_node_outage(node, self.now_us);
        self.proofs.remove(&node);
        self.network.release(node);
        self.network.crash(node, how == Crash::Power);
        machine.crash(how, boots_at_ns);
        machine.restart_at_us = Some(self.now_us + away_us * self.plan.pace);
    }
}
