//! The federated clusters that have asked this node which agents are suspended.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use chancery_credential::TrustDomain;
use chancery_revocation::BootTime;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::Statement;

/// The last poll from one federated cluster.
#[derive(Clone, Debug)]
pub struct LastPoll {
    pub at: BootTime,
    /// This cluster's agents that are enrolled in the federated cluster, and whether each is
    /// suspended there.
    pub agents: BTreeMap<String, bool>,
}

/// The federated clusters that have polled this process. Unreachable clusters stay listed.
#[derive(Debug, Default)]
pub struct FederatedClusters {
    heard: Mutex<BTreeMap<TrustDomain, LastPoll>>,
    /// Notified when a federated cluster signs with a key that its cached bundle lacks.
    pub has_new_key: Arc<Notify>,
}

impl FederatedClusters {
    /// Records a poll. Only registered trust domains can poll, which bounds the memory.
    pub fn hear(&self, from: TrustDomain, question: &Statement, at: BootTime) {
        let stopped: BTreeSet<_> = question.stopped.iter().collect();
        let agents = question.agents.iter();
        let agents = agents.map(|agent| (agent.clone(), stopped.contains(agent)));
        let heard = LastPoll {
            at,
            agents: agents.collect(),
        };
        self.heard.lock().insert(from, heard);
    }

    pub fn last_poll(&self, other: &TrustDomain) -> Option<LastPoll> {
        self.heard.lock().get(other).cloned()
    }
}
