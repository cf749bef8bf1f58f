//! Selects the core nodes. Only they do the work that grows with the size of the cluster: they keep
//! agents' activity statistics and spending totals, and store the other nodes' key-encryption keys
//! (decision 0086).

use chancery_credential::NodeNumber;

use crate::state::State;

/// If the cluster has fewer voters than this, its oldest read replicas that mint also become core
/// nodes, up to this total.
const MIN_CORE_NODES: usize = 3;

impl State {
    /// The core nodes, oldest first. None of them is revoked or being removed.
    #[must_use]
    pub fn core_nodes(&self) -> Vec<NodeNumber> {
        let members = || self.permanent_nodes().filter(|node| node.stands());
        let voters = members().filter(|node| node.votes).count();
        let replicas = members().filter(|node| !node.votes && !node.check_only);
        let replicas = replicas.take(MIN_CORE_NODES.saturating_sub(voters));
        let replicas = Vec::from_iter(replicas.map(|node| node.number));
        members()
            .filter(|node| node.votes || replicas.contains(&node.number))
            .map(|node| node.number)
            .collect()
    }

    /// Whether `node` does the work of a core node.
    #[must_use]
    pub fn is_core(&self, node: NodeNumber) -> bool {
        self.core_nodes().contains(&node)
    }
}
