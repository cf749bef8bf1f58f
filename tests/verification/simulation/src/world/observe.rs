//! What the oracle gets to see after each step, and at the end.

use chancery_consensus::Consensus;
use chancery_storage::simulated;

use super::{OBSERVE_US, PANICS, World};

impl World {
    pub(super) fn observe(&mut self) {
        for broken in simulated::lost_writes() {
            self.oracle.lock().violated(broken);
        }
        for panic in PANICS.lock().drain(..) {
            self.oracle.lock().violated(panic);
        }
        for node in self.board.up() {
            if let Some(consensus) = self.board.consensus(node) {
                self.observe_node(node, &consensus);
            }
        }
        self.observe_verifiers();
        if self.now_us >= self.observed_us + OBSERVE_US {
            self.observed_us = self.now_us;
            self.observe_leaders();
            self.observe_health();
        }
    }

    fn observe_node(&mut self, node: u64, consensus: &Consensus) {
        let view = consensus.view();
        if let Some(proof) = view.freshness()
            && self.proofs.insert(node, proof) != Some(proof)
        {
            let mut oracle = self.oracle.lock();
            oracle.proved(node, proof, view.revision());
        }
        if let Some(machine) = self.machines.get(&node)
            && !machine.is_stopped(self.now_us)
            && let Some(Ok(current)) = machine.within(|| view.begin().finish(&*machine.clock))
        {
            let enforced_through = self.enforced_through.on_nodes;
            self.oracle
                .lock()
                .serves(node, current.revision, enforced_through);
        }
    }

    fn observe_leaders(&mut self) {
        for node in self.board.up() {
            if let Some(consensus) = self.board.consensus(node)
                && consensus.leads()
                && let Some(machine) = self.machines.get(&node)
                && let Some(status) = machine.within(|| consensus.status())
                && status.leader == Some(status.node)
            {
                let mut oracle = self.oracle.lock();
                oracle.leads(node, status.term);
                oracle.counts.most_members = status.members.len().max(oracle.counts.most_members);
                drop(oracle);
                if !machine.is_stopped(self.now_us) {
                    self.observe_leader(&status);
                }
            }
        }
    }

    /// Checks that verifiers have applied what was reported as enforced in them, and that no node
    /// has sent them an impossible change.
    fn observe_verifiers(&self) {
        for (number, verifier) in self.board.verifiers() {
            let Some(machine) = self.machines.get(&number) else {
                continue;
            };
            if verifier.broken_feeds() > 0 {
                let what = format!("verifier {number} received an impossible change");
                self.oracle.lock().violated(what);
            }
            if !machine.is_stopped(self.now_us)
                && let Some(Some(standing)) = machine.within(|| verifier.standing())
            {
                let enforced_through = self.enforced_through.in_verifiers;
                let mut oracle = self.oracle.lock();
                oracle.serves(number, standing.revision, enforced_through);
            }
        }
    }

    pub(super) fn violated(&self, what: &str) {
        let mut states = String::new();
        for node in self.board.up() {
            if let Some(consensus) = self.board.consensus(node)
                && let Some(machine) = self.machines.get(&node)
                && let Some(status) = machine.within(|| consensus.status())
            {
                let members: Vec<_> = status
                    .members
                    .iter()
                    .map(|m| format!("{}{}", m.number, if m.voter { "v" } else { "" }))
                    .collect();
                states += &format!(
                    "\n    node {node}: leader {:?} term {} log {} committed {} applied {} members \
                     {members:?} unproved {:?}",
                    status.leader,
                    status.term,
                    status.last_log,
                    status.committed,
                    status.applied,
                    status.unproved
                );
            }
        }
        self.oracle.lock().violated(format!("{what}{states}"));
    }

    /// Checks the state of every node, after everything was healed.
    pub(super) fn check_final_states(&mut self) {
        for node in self.board.up() {
            let Some(consensus) = self.board.consensus(node) else {
                continue;
            };
            let mut oracle = self.oracle.lock();
            consensus.read_state(|state| {
                oracle.replaced(node, state);
                oracle.has_all(node, state);
            });
        }
    }
}
