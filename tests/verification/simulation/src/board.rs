//! State shared by simulated clients and the main loop: the run's phase, the running nodes, and
//! requests to add or drain nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use chancery_client::Verifier;
use chancery_consensus::{Consensus, PeerRecord};
use chancery_credential::{NodeNumber, Revision};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::{cluster::record, node::Job};

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The cluster is being created.
    Making,
    /// The cluster works, and faults happen.
    Trial,
    /// Every fault has ended.
    Healed,
    /// The cluster has shown that it works again.
    Over,
}

pub struct Up {
    pub consensus: Consensus,
    jobs: mpsc::UnboundedSender<Job>,
}

struct BoardState {
    phase: Phase,
    up: BTreeMap<u64, Up>,
    verifiers: BTreeMap<u64, Verifier>,
    /// Machines that are to be added.
    wanted: Vec<u64>,
    /// Machines that are to be deleted.
    scrapped: Vec<u64>,
    /// Whether the simulated operators have finished their work, such as scaling a pool. Setting
    /// this ends the phase in which faults are injected.
    is_trial_done: bool,
    admitted: BTreeSet<u64>,
    admitted_at: u64,
    removed: BTreeSet<u64>,
    installed: BTreeSet<u64>,
    enrolled: BTreeSet<u64>,
    /// Nodes that are draining, and whether they have finished.
    draining: BTreeMap<u64, bool>,
}

#[derive(Clone)]
pub struct Board(Arc<Mutex<BoardState>>);

impl Default for Board {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(BoardState {
            phase: Phase::Making,
            up: BTreeMap::new(),
            verifiers: BTreeMap::new(),
            wanted: Vec::new(),
            scrapped: Vec::new(),
            is_trial_done: false,
            admitted: BTreeSet::from([1]),
            admitted_at: 0,
            removed: BTreeSet::new(),
            installed: BTreeSet::from([1]),
            enrolled: BTreeSet::from([1]),
            draining: BTreeMap::new(),
        })))
    }
}

impl Board {
    pub fn phase(&self) -> Phase {
        self.0.lock().phase
    }

    pub fn is_before_healing(&self) -> bool {
        matches!(self.phase(), Phase::Making | Phase::Trial)
    }

    pub fn enter(&self, phase: Phase) {
        self.0.lock().phase = phase;
    }

    pub fn came_up(&self, node: u64, consensus: Consensus, jobs: mpsc::UnboundedSender<Job>) {
        let previous = self.0.lock().up.insert(node, Up { consensus, jobs });
        drop(previous);
    }

    pub fn went_down(&self, node: u64) {
        let mut state = self.0.lock();
        state.draining.remove(&node);
        let previous = (state.up.remove(&node), state.verifiers.remove(&node));
        drop(state);
        drop(previous);
    }

    pub fn verifies(&self, machine: u64, verifier: Verifier) {
        let previous = self.0.lock().verifiers.insert(machine, verifier);
        drop(previous);
    }

    pub fn verifiers(&self) -> Vec<(u64, Verifier)> {
        let state = self.0.lock();
        let verifiers = state.verifiers.iter();
        verifiers.map(|(at, it)| (*at, it.clone())).collect()
    }

    pub fn mark_removed(&self, node: u64) {
        self.0.lock().removed.insert(node);
    }

    pub fn removed(&self) -> BTreeSet<u64> {
        self.0.lock().removed.clone()
    }

    pub fn admitted(&self, node: u64, at: Revision) {
        let mut state = self.0.lock();
        state.admitted.insert(node);
        state.admitted_at = state.admitted_at.max(at.0);
    }

    /// The contents of a new join bundle: all admitted peers, and the latest admission's revision.
    pub fn admission(&self) -> (Vec<(NodeNumber, PeerRecord)>, Revision) {
        let state = self.0.lock();
        let peers = state
            .admitted
            .iter()
            .map(|node| (NodeNumber(*node), record(*node)));
        (peers.collect(), Revision(state.admitted_at))
    }

    pub fn install(&self, node: u64) {
        let mut state = self.0.lock();
        state.wanted.push(node);
        state.installed.insert(node);
    }

    pub fn take_wanted(&self) -> Vec<u64> {
        std::mem::take(&mut self.0.lock().wanted)
    }

    /// Deletes a machine without warning its process.
    pub fn scrap(&self, node: u64) {
        let mut state = self.0.lock();
        state.scrapped.push(node);
        state.admitted.remove(&node);
        state.installed.remove(&node);
    }

    pub fn take_scrapped(&self) -> Vec<u64> {
        std::mem::take(&mut self.0.lock().scrapped)
    }

    pub fn finish_trial(&self) {
        self.0.lock().is_trial_done = true;
    }

    pub fn is_trial_done(&self) -> bool {
        self.0.lock().is_trial_done
    }

    pub fn was_enrolled(&self, node: u64) {
        self.0.lock().enrolled.insert(node);
    }

    pub fn is_enrolled(&self, node: u64) -> bool {
        self.0.lock().enrolled.contains(&node)
    }

    /// Whether the processes of all nodes run, except for removed ones.
    pub fn all_are_up(&self) -> bool {
        let state = self.0.lock();
        let mut wanted = state.installed.difference(&state.removed);
        wanted.all(|node| state.up.contains_key(node))
    }

    /// Has a node drain and end.
    pub fn drain(&self, node: u64) {
        let mut state = self.0.lock();
        let Some(up) = state.up.get(&node) else {
            return;
        };
        let board = self.clone();
        let job: Job = Box::new(move |consensus| {
            Box::pin(async move {
                consensus.release_leadership_and_leases().await;
                // The server takes some time for the rest of its shutdown.
                tokio::time::sleep(Duration::from_millis(700)).await;
                consensus.shutdown().await;
                board.0.lock().draining.insert(node, true);
            })
        });
        if up.jobs.send(job).is_ok() {
            state.draining.entry(node).or_insert(false);
        }
    }

    pub fn is_draining(&self, node: u64) -> bool {
        self.0.lock().draining.contains_key(&node)
    }

    /// The nodes that have drained.
    pub fn drained(&self) -> Vec<u64> {
        let state = self.0.lock();
        let drained = state.draining.iter().filter(|(_, ended)| **ended);
        drained.map(|(node, _)| *node).collect()
    }

    pub fn up(&self) -> Vec<u64> {
        self.0.lock().up.keys().copied().collect()
    }

    pub fn consensus(&self, node: u64) -> Option<Consensus> {
        self.0.lock().up.get(&node).map(|up| up.consensus.clone())
    }

    /// Has the process of a node do some work. None when it crashed meanwhile, or is not running.
    pub async fn ask<T, F>(
        &self,
        node: u64,
        work: impl FnOnce(Consensus) -> F + Send + 'static,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let job: Job = Box::new(move |consensus| {
            let work = work(consensus);
            Box::pin(async move {
                // The client may have stopped waiting.
                let _ = sender.send(work.await);
            })
        });
        let jobs = self.0.lock().up.get(&node).map(|up| up.jobs.clone())?;
        jobs.send(job).ok()?;
        receiver.await.ok()
    }
}
