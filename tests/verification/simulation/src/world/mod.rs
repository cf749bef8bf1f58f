//! The main loop: the network delivers, faults happen, each machine runs for a step, and the oracle
//! checks the result.

mod availability;
mod elections;
mod health;
mod inflict;
mod observe;
mod script;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use chancery_revocation::Freshness;
use chancery_storage::simulated::{self, Crash, Moment};
use parking_lot::Mutex;

pub use self::script::{Checked, Script};
use self::{availability::Availability, elections::Elections, health::Health};
use crate::{
    board::{Board, Phase},
    client::Client,
    clock::BEGIN_MS,
    entropy,
    faults::{Fault, RATES},
    machine::{Machine, Stopped, TRUE_RATE},
    network::Network,
    node, operators,
    oracle::{Counts, EnforcedRevisions, Oracle},
    plan::Plan,
    verifier::{self, VERIFIERS},
};

/// The time limit for creating the cluster, in simulated microseconds.
const MAKING_US: u64 = 120_000_000;
const HEALING_US: u64 = 40_000_000 + CLOCKS_BELIEVED_US;
/// How long it takes until a corrected wall clock is trusted.
const CLOCKS_BELIEVED_US: u64 = 62_000_000;
/// Extra recovery time for runs with wall clock jumps, because a node trusts its corrected clock
/// only after a minute.
const BELIEVING_US: u64 = 70_000_000;
/// The additional time for each node that may still have to be replaced.
const REPLACING_US: u64 = 15_000_000;
/// How often the oracle is told who leads and which nodes are healthy.
pub const OBSERVE_US: u64 = 20_000;
/// The machine number of the one simulated machine on which all clients run.
const CLIENTS: u64 = 0;

/// The messages of panics. Without this list a node's task would end unnoticed.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn record_panics() {
    std::panic::set_hook(Box::new(|panic| PANICS.lock().push(panic.to_string())));
}

/// The result of one simulation run.
pub struct Report {
    pub simulated_us: u64,
    pub counts: Counts,
    pub violations: Vec<String>,
    pub sum: u64,
}

pub struct World {
    plan: Plan,
    random: fastrand::Rng,
    now_us: u64,
    true_us: Arc<AtomicU64>,
    network: Network,
    machines: BTreeMap<u64, Machine>,
    oracle: Arc<Mutex<Oracle>>,
    board: Board,
    next_fault_us: u64,
    /// The active faults, and when they end.
    ends: Vec<(u64, Fault)>,
    ends_at_us: u64,
    proofs: BTreeMap<u64, Freshness>,
    /// The revisions that were reported as enforced before this step.
    enforced_through: EnforcedRevisions,
    observed_us: u64,
    /// How long each draining node stays down afterwards.
    drains: BTreeMap<u64, u64>,
    /// A pending pause, triggered when a leader next has uncommitted entries: its kind and
    /// duration.
    stop_when_sending: Option<(Stopped, u64)>,
    /// Pending power failures that a disk event triggers: the machine, the event, its count so far,
    /// and the downtime.
    ambushes: Vec<(u64, Moment, u64, u64)>,
    health: Health,
    elections: Elections,
    availability: Availability,
    /// Whether a wall clock was stepped, by a [`Fault::Step`].
    has_stepped: bool,
}

impl World {
    pub fn new(plan: Plan, shown: bool) -> Self {
        record_panics();
        entropy::seed(plan.seed);
        entropy::set_time(BEGIN_MS * 1_000);
        simulated::format(plan.seed);
        let mut random = fastrand::Rng::with_seed(plan.seed ^ 0x5eed);
        let mut oracle = Oracle::of(&plan);
        oracle.trace.shown = shown;
        oracle.note(format_args!("{plan:?}"));
        let network = Network::new(random.u64(..), plan.latency_us.clone());
        Self {
            network,
            now_us: 0,
            true_us: Arc::default(),
            machines: BTreeMap::new(),
            oracle: Arc::new(Mutex::new(oracle)),
            board: Board::default(),
            next_fault_us: 0,
            ends: Vec::new(),
            ends_at_us: MAKING_US * plan.pace,
            proofs: BTreeMap::new(),
            enforced_through: EnforcedRevisions::default(),
            observed_us: 0,
            stop_when_sending: None,
            ambushes: Vec::new(),
            drains: BTreeMap::new(),
            health: Health::default(),
            elections: Elections::default(),
            availability: Availability::default(),
            has_stepped: false,
            random,
            plan,
        }
    }

    pub fn run(mut self) -> Report {
        self.begin(|client, plan| drop(tokio::spawn(operators::work(client, plan))));
        let mut phase = self.board.phase();
        while phase != Phase::Over {
            self.step();
            if phase == Phase::Making && self.board.phase() == Phase::Trial {
                self.ends_at_us = self.now_us + self.plan.trial_us;
                self.install_verifiers();
                for node in self.nodes() {
                    self.restore_disk_speed(node);
                }
            }
            if !self.oracle.lock().violations.is_empty() {
                break;
            }
            if self.now_us >= self.ends_at_us || phase == Phase::Trial && self.board.is_trial_done()
            {
                self.next_phase();
            }
            phase = self.board.phase();
        }
        if self.oracle.lock().violations.is_empty() {
            self.check_final_states();
        }
        self.report()
    }

    /// Starts the first node, and the clients' machine. `spawn` starts the clients' tasks.
    fn begin(&mut self, spawn: impl FnOnce(Client, Plan)) {
        self.install(1);
        let mut clients = Machine::new(CLIENTS, 0, TRUE_RATE, self.true_us.clone());
        let client = Client {
            board: self.board.clone(),
            oracle: self.oracle.clone(),
            random: self.random.fork(),
            pace: self.plan.pace,
        };
        let plan = self.plan.clone();
        let seed = self.random.u64(..);
        clients.start(seed, || spawn(client, plan));
        self.machines.insert(CLIENTS, clients);
    }

    /// Adds a machine with an empty directory, and starts its process.
    fn install(&mut self, number: u64) {
        let machine = self.machine(number);
        simulated::set_flush(&machine.root, self.plan.flush_us.clone());
        node::identity(number)
            .create_directory(&machine.root)
            .expect("an empty disk");
        self.machines.insert(number, machine);
        self.start(number);
    }

    /// Deletes a machine. Half of the time this acts as a power failure, which does not close the
    /// machine's connections.
    fn scrap(&mut self, number: u64) {
        let how = if self.random.bool() {
            Crash::Power
        } else {
            Crash::Process
        };
        self.crash(number, how, 0);
        self.machines.remove(&number);
        self.oracle.lock().readings.remove(&number);
    }

    fn install_verifiers(&mut self) {
        for number in (VERIFIERS..).take(self.plan.verifiers.len()) {
            let machine = self.machine(number);
            self.machines.insert(number, machine);
            self.start(number);
        }
    }

    fn machine(&mut self, number: u64) -> Machine {
        let boot_ns = self.random.u64(1_000_000_000..1_000_000_000_000);
        let rate = match self.random.bool() {
            _ if !self.plan.has_extreme_clocks => self.random.u64(RATES),
            true => *RATES.start(),
            false => *RATES.end(),
        };
        let machine = Machine::new(number, boot_ns, rate, self.true_us.clone());
        machine.clock.set_wall(self.random.i64(-300..300));
        machine
    }

    fn start(&mut self, number: u64) {
        self.network.plug_in(number);
        self.oracle.lock().readings.remove(&number);
        if number >= VERIFIERS {
            self.start_verifier(number);
        } else {
            self.start_node(number);
        }
    }

    fn start_verifier(&mut self, number: u64) {
        let (seed, plan) = (self.random.u64(..), &self.plan);
        let mut nodes: Vec<u64> = (1..=plan.voters as u64).collect();
        self.random.shuffle(&mut nodes);
        let Some(machine) = self.machines.get_mut(&number) else {
            return;
        };
        let setup = verifier::Setup {
            number,
            clock: machine.clock.clone(),
            network: self.network.clone(),
            oracle: self.oracle.clone(),
            board: self.board.clone(),
            seed,
            nodes,
            max_age_ms: plan.verifiers[(number - VERIFIERS) as usize],
            pause_us: plan.service_pause_us,
        };
        self.oracle.lock().verifies(number, false);
        machine.start(seed, || drop(tokio::spawn(verifier::run(setup))));
    }

    fn start_node(&mut self, number: u64) {
        let (seed, plan) = (self.random.u64(..), &self.plan);
        let Some(machine) = self.machines.get_mut(&number) else {
            return;
        };
        let setup = node::Setup {
            number,
            root: machine.root.clone(),
            clock: machine.clock.clone(),
            network: self.network.clone(),
            oracle: self.oracle.clone(),
            board: self.board.clone(),
            seed,
            compaction: plan.compaction,
            timing: plan.timing(),
            service_pause_us: plan.service_pause_us,
        };
        self.oracle.lock().returned_us = self.now_us;
        machine.start(seed, || drop(tokio::spawn(node::run(setup))));
    }

    fn step(&mut self) {
        let now_us = self.now_us;
        self.true_us.store(now_us, Ordering::Relaxed);
        entropy::set_time(BEGIN_MS * 1_000 + now_us);
        self.end_faults();
        let sent = self.network.deliver(now_us);
        {
            let mut oracle = self.oracle.lock();
            oracle.true_us = now_us;
            self.enforced_through = oracle.enforced_through();
            oracle.trace.count(sent);
        }
        for wanted in self.board.take_wanted() {
            self.install(wanted);
            if self.board.phase() != Phase::Making {
                self.restore_disk_speed(wanted);
            }
        }
        for scrapped in self.board.take_scrapped() {
            self.scrap(scrapped);
        }
        if self.board.phase() == Phase::Trial {
            self.draw_fault();
        }
        self.restart();
        let mut order: Vec<u64> = self.machines.keys().copied().collect();
        self.random.shuffle(&mut order);
        for number in order {
            let Some(machine) = self.machines.get_mut(&number) else {
                continue;
            };
            if let Some(shown_ns) = machine.shown_ns() {
                let mut oracle = self.oracle.lock();
                let readings = oracle.readings.entry(number).or_default();
                readings.note(shown_ns, now_us);
            }
            machine.step(self.plan.step_us, now_us);
        }
        self.trigger_delayed_faults();
        self.observe();
        self.now_us += self.plan.step_us;
    }

    fn nodes(&self) -> Vec<u64> {
        let removed = self.board.removed();
        let nodes = self.machines.keys().copied();
        nodes
            .filter(|node| (CLIENTS + 1..VERIFIERS).contains(node) && !removed.contains(node))
            .collect()
    }

    fn verifiers(&self) -> Vec<u64> {
        self.machines.range(VERIFIERS..).map(|(n, _)| *n).collect()
    }

    fn restart(&mut self) {
        let now_us = self.now_us;
        let removed = self.board.removed();
        let due: Vec<u64> = self
            .machines
            .iter()
            .filter(|(node, _)| !removed.contains(node))
            .filter(|(_, machine)| machine.restart_at_us.is_some_and(|at| at <= now_us))
            .map(|(node, _)| *node)
            .collect();
        for node in due {
            self.oracle.lock().note(format_args!("node {node} starts"));
            self.start(node);
        }
    }

    fn next_phase(&mut self) {
        match self.board.phase() {
            Phase::Making => self.violated("the cluster was not created in time"),
            Phase::Trial if self.plan.churn.is_some() && !self.board.is_trial_done() => {
                self.violated("the replicas did not join in time")
            }
            Phase::Trial => self.heal(),
            Phase::Healed => self.violated("there is no progress although everything was healed"),
            Phase::Over => {}
        }
    }

    fn heal(&mut self) {
        self.oracle.lock().note(format_args!("healed"));
        for (_, fault) in std::mem::take(&mut self.ends) {
            match fault {
                Fault::SlowDisk(node, ..) => self.restore_disk_speed(node),
                Fault::Wall(node, ..) => self.correct_clock(node),
                Fault::Step(nodes, ..) => nodes.into_iter().for_each(|it| self.correct_clock(it)),
                _ => {}
            }
        }
        let leader = self.oracle.lock().leader();
        if let Some(leader) = leader.filter(|_| self.plan.slow_sync_us.is_some()) {
            // Every run with slow disks needs at least one election.
            self.crash(leader, Crash::Process, 0);
        }
        self.elections.healed_us = Some(self.now_us.max(self.health.last_node_outage_us()));
        self.ambushes.clear();
        self.stop_when_sending = None;
        self.network.heal_all_links();
        for machine in self.machines.values_mut() {
            machine.resume();
            machine.restart_at_us = machine.restart_at_us.map(|_| self.now_us);
        }
        self.board.enter(Phase::Healed);
        self.ends_at_us = self.now_us + HEALING_US * self.plan.pace;
        if self.plan.replaces_all {
            self.ends_at_us += REPLACING_US * self.plan.pace * self.plan.voters as u64;
        }
        if self.has_stepped {
            self.ends_at_us += BELIEVING_US;
        }
    }

    fn report(mut self) -> Report {
        for node in self.nodes() {
            self.board.went_down(node);
        }
        for machine in self.machines.values_mut() {
            machine.crash(Crash::Process, 0);
        }
        entropy::set_time(0);
        let oracle = self.oracle.lock();
        Report {
            simulated_us: self.now_us,
            counts: oracle.counts,
            violations: oracle.violations.clone(),
            sum: oracle.trace.sum(),
        }
    }
}
