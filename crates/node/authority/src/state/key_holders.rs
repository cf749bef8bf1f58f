//! The index from each registered key to its holder.

use std::collections::BTreeMap;

use chancery_credential::{InstanceNumber, KeyThumbprint, NodeNumber, PrincipalName, SpiffeId};

/// The principal or node that a key belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// An agent; its replicas may share the key.
    Agent(SpiffeId),
    /// An operator.
    Operator(PrincipalName),
    /// A service or a gateway.
    Service(PrincipalName),
    /// A node: its peer key.
    Node(NodeNumber),
    /// An instance of an agent.
    Instance(InstanceNumber),
    /// A person's login key.
    Login(KeyThumbprint),
}

/// The principal or node of each key. There may be millions of agents and many instances, so
/// they have maps of their own, where an entry costs only its key and a pointer or a number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyHolders {
    agents: BTreeMap<KeyThumbprint, SpiffeId>,
    instances: BTreeMap<KeyThumbprint, InstanceNumber>,
    others: BTreeMap<KeyThumbprint, Holder>,
}

impl KeyHolders {
    pub(crate) fn get(&self, key: &KeyThumbprint) -> Option<Holder> {
        let agent = self.agents.get(key).cloned().map(Holder::Agent);
        let instance = || self.instances.get(key).copied().map(Holder::Instance);
        agent
            .or_else(instance)
            .or_else(|| self.others.get(key).cloned())
    }

    /// Replaces the previous holder of the key, if there is one.
    pub(crate) fn insert(&mut self, key: KeyThumbprint, holder: Holder) {
        match holder {
            // The largest map is searched once.
            Holder::Agent(id) => {
                self.instances.remove(&key);
                self.others.remove(&key);
                self.agents.insert(key, id);
            }
            Holder::Instance(number) => {
                self.remove(&key);
                self.instances.insert(key, number);
            }
            other => {
                self.remove(&key);
                self.others.insert(key, other);
            }
        }
    }

    pub(crate) fn remove(&mut self, key: &KeyThumbprint) {
        if self.agents.remove(key).is_none() && self.instances.remove(key).is_none() {
            self.others.remove(key);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.agents.len() + self.instances.len() + self.others.len()
    }

    /// Sets the keys of all agents. A key that occurs twice is left for validation to find.
    pub(crate) fn load_agents(&mut self, mut keys: Vec<(KeyThumbprint, SpiffeId)>) {
        // Comparing numbers is much faster, and leaves the map's own sort next to nothing to do.
        keys.sort_unstable_by_key(|(key, _)| {
            key.as_bytes()
                .first_chunk()
                .copied()
                .map(u64::from_be_bytes)
        });
        self.agents = keys.into_iter().collect();
    }
}
