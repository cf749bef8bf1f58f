//! Lets a scenario control the simulation: the scenario causes each fault itself, and advances time
//! until a condition holds. The simulator still checks its general invariants at every step.

use std::{sync::Arc, time::Duration};

use chancery_consensus::{Consensus, Status};
use chancery_credential::TokenId;
use chancery_storage::simulated::{self, Crash, Image};
use futures::FutureExt as _;
use tokio::task::JoinHandle;

use super::{CLIENTS, World};
use crate::{
    client::Client, clock::MachineClock, faults::Fault, machine::TRUE_RATE, network::Network,
    operators, plan::Plan,
};

/// The result of a step of a scenario. The error says which expectation was not met.
pub type Checked<T = ()> = Result<T, String>;

const CREATION_LIMIT: Duration = Duration::from_secs(60);
/// A downtime that outlasts every scenario, in microseconds.
const FOREVER_US: u64 = 3_600_000_000;

/// A simulated cluster that a scenario controls. It has no random faults and no simulated
/// operators. Its nodes mint and check tokens continuously.
pub struct Script {
    world: World,
    /// Whether a disk was reverted. The general invariants assume one history, so they no longer
    /// apply, and only the scenario's own checks do.
    has_reverted: bool,
}

impl Script {
    pub fn new(plan: Plan, shown: bool) -> Self {
        let mut world = World::new(plan, shown);
        world.begin(|_, _| {});
        Self {
            world,
            has_reverted: false,
        }
    }

    /// Creates the cluster at the newest cluster version, removes the drift from every machine's
    /// clock, and waits until every node mints.
    pub fn create_cluster(&mut self) -> Checked {
        let plan = self.world.plan.clone();
        let creation = self.spawn(|mut client| async move {
            operators::create(&mut client, &plan).await;
            operators::upgrade(&mut client).await;
        });
        self.finish("the cluster is created", CREATION_LIMIT, creation)?;
        for machine in self.world.machines.values_mut() {
            machine.rate = TRUE_RATE;
        }
        self.mint_at(&self.nodes(), CREATION_LIMIT)
    }

    /// Ends the run, and returns the invariants that were violated.
    pub fn violations(mut self) -> Vec<String> {
        if self.has_reverted {
            return Vec::new();
        }
        self.world.observe();
        self.world.check_final_states();
        self.world.report().violations
    }

    /// The simulated time since the run began, unaffected by any node's clock errors.
    pub const fn now(&self) -> Duration {
        Duration::from_micros(self.world.now_us)
    }

    pub fn pass(&mut self, duration: Duration) {
        let end = self.now() + duration;
        while self.now() < end {
            self.world.step();
        }
    }

    /// Advances time until `holds` returns true. Fails if that takes longer than `limit`.
    pub fn until(&mut self, what: &str, limit: Duration, holds: impl Fn(&Self) -> bool) -> Checked {
        let began = self.now();
        while !holds(self) {
            if self.now() - began >= limit {
                return Err(format!("expected within {limit:?}: {what}"));
            }
            self.world.step();
        }
        let took = self.now() - began;
        let mut oracle = self.world.oracle.lock();
        oracle.note(format_args!("after {took:?}: {what}"));
        Ok(())
    }

    /// Advances time by `duration`. Fails if `holds` returns false after any step.
    pub fn throughout(
        &mut self,
        what: &str,
        duration: Duration,
        holds: impl Fn(&Self) -> bool,
    ) -> Checked {
        let end = self.now() + duration;
        while holds(self) {
            if self.now() >= end {
                return Ok(());
            }
            self.world.step();
        }
        Err(format!("expected for {duration:?}: {what}"))
    }

    /// Starts a client's task, which runs as time passes.
    pub fn spawn<F>(&mut self, work: impl FnOnce(Client) -> F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let client = Client {
            board: self.world.board.clone(),
            oracle: self.world.oracle.clone(),
            random: self.world.random.fork(),
            pace: 1,
        };
        let task = self.world.machines[&CLIENTS].within(|| tokio::spawn(work(client)));
        task.expect("the clients' machine never fails")
    }

    /// Advances time until `task` ends, and returns its result. Fails if that takes longer than
    /// `limit`.
    pub fn finish<T>(&mut self, what: &str, limit: Duration, task: JoinHandle<T>) -> Checked<T> {
        self.until(what, limit, |_| task.is_finished())?;
        let result = task.now_or_never().and_then(Result::ok);
        result.ok_or_else(|| format!("a task panicked or was cancelled before {what}"))
    }

    /// Runs `work` in the process of `node`, and returns its result.
    pub fn at<F>(
        &mut self,
        node: u64,
        limit: Duration,
        work: impl FnOnce(Consensus, Arc<MachineClock>) -> F,
    ) -> Checked<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let spawn = |consensus: &Consensus, clock: &Arc<MachineClock>| {
            tokio::spawn(work(consensus.clone(), clock.clone()))
        };
        let task = self.inspect(node, spawn);
        let task = task.ok_or_else(|| format!("node {node} is down"))?;
        self.finish(&format!("node {node} responds"), limit, task)
    }

    /// Reads from the process of `node` without passing time; `None` if it is down.
    pub fn inspect<T>(
        &self,
        node: u64,
        read: impl FnOnce(&Consensus, &Arc<MachineClock>) -> T,
    ) -> Option<T> {
        let consensus = self.world.board.consensus(node)?;
        let machine = self.world.machines.get(&node)?;
        machine.within(|| read(&consensus, &machine.clock))
    }

    /// The nodes that are running.
    pub fn nodes(&self) -> Vec<u64> {
        self.world.board.up()
    }

    /// The running nodes that are not in `nodes`.
    pub fn others(&self, nodes: &[u64]) -> Vec<u64> {
        let mut others = self.nodes();
        others.retain(|node| !nodes.contains(node));
        others
    }

    pub fn status(&self, node: u64) -> Option<Status> {
        self.inspect(node, |consensus, _| consensus.status())
    }

    /// Whether `node` would answer a request now, which needs a valid read lease.
    pub fn serves(&self, node: u64) -> bool {
        let serves = self.inspect(node, |consensus, clock| {
            consensus.view().begin().finish(&**clock).is_ok()
        });
        serves == Some(true)
    }

    /// Waits until one of `nodes` leads and serves, and returns it.
    pub fn leader(&mut self, nodes: &[u64], limit: Duration) -> Checked<u64> {
        let find = |script: &Self| {
            nodes.iter().copied().find(|node| {
                let leader = script.status(*node).and_then(|status| status.leader);
                leader.is_some_and(|leader| leader.0 == *node) && script.serves(*node)
            })
        };
        let what = format!("one of {nodes:?} leads");
        self.until(&what, limit, |script| find(script).is_some())?;
        find(self).ok_or(what)
    }

    /// Whether `node` has minted a token that was requested at `since` or later.
    pub fn has_minted(&self, node: u64, since: Duration) -> bool {
        let minted_us = self.world.oracle.lock().minted_us.get(&node).copied();
        minted_us.is_some_and(|us| Duration::from_micros(us) >= since)
    }

    /// Waits until each of `nodes` has minted another token.
    pub fn mint_at(&mut self, nodes: &[u64], limit: Duration) -> Checked {
        let since = self.now();
        self.until(&format!("nodes {nodes:?} mint"), limit, |script| {
            nodes.iter().all(|node| script.has_minted(*node, since))
        })
    }

    /// The token that was minted last.
    pub fn newest_token(&self) -> Option<TokenId> {
        let oracle = self.world.oracle.lock();
        oracle.tokens.back().map(|minted| minted.claims.jti)
    }

    pub const fn network(&self) -> &Network {
        &self.world.network
    }

    /// Cuts both directions of every link between `nodes` and the other nodes.
    pub fn cut_off(&self, nodes: &[u64]) {
        for other in self.others(nodes) {
            for node in nodes {
                self.network().cut(*node, other);
                self.network().cut(other, *node);
            }
        }
    }

    /// Restores every cut link. Slow links stay slow.
    pub fn reconnect(&self) {
        for from in self.nodes() {
            for to in self.others(&[from]) {
                self.network().heal_link(from, to);
            }
        }
    }

    /// Injects `fault`. The invariant checks tolerate the outage that it causes, as they do for a
    /// randomly chosen fault.
    pub fn inflict(&mut self, fault: Fault) {
        self.world.inflict(fault);
    }

    /// Starts the process of a node that was killed.
    pub fn restart(&mut self, node: u64) {
        self.world.start(node);
    }

    /// Kills the process of `node`, and does not start it again.
    pub fn kill(&mut self, node: u64) {
        self.world.crash(node, Crash::Process, FOREVER_US);
    }

    /// Takes a snapshot of the disk of `node`.
    pub fn image(&self, node: u64) -> Image {
        simulated::image(&self.world.machines[&node].root)
    }

    /// Kills the process of `node`, and returns its disk to `image`.
    pub fn revert(&mut self, node: u64, image: Image) {
        self.has_reverted = true;
        self.kill(node);
        simulated::revert(image);
    }

    /// A random number that depends on the seed.
    pub fn draw(&mut self, range: std::ops::Range<u64>) -> u64 {
        self.world.random.u64(range)
    }

    /// Makes every later disk sync on `nodes` take `duration`.
    pub fn slow_disks(&mut self, nodes: &[u64], duration: Duration) {
        let us = duration.as_micros() as u64;
        // Record the slowest sync in the plan, so that the invariant checks allow more time for
        // elections.
        self.world.plan.slow_sync_us = self.world.plan.slow_sync_us.max(Some(us));
        // A simulated sync is reported a quarter of the latency after the write.
        let latency_us = us * 4 / 5;
        for node in nodes {
            simulated::set_flush(&self.world.machines[node].root, latency_us..latency_us + 1);
        }
    }

    /// Makes all disks fast again. A sync that has begun still takes its time.
    pub fn restore_disks(&self) {
        for machine in self.world.machines.values() {
            simulated::set_flush(&machine.root, self.world.plan.flush_us.clone());
        }
    }

    /// Sets the wall clock of `node` this far ahead of true time.
    pub fn set_wall_clock(&self, node: u64, ahead_ms: i64) {
        self.world.machines[&node].clock.set_wall(ahead_ms);
    }
}
