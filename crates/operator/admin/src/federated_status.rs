//! Reports whether federated clusters have applied an agent's suspension. Those clusters poll this
//! cluster for suspensions.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chancery_client::{Client, v1};
use futures::future::join_all;
use serde::Serialize;
use tokio::time::Instant;

use crate::{ClusterAccess, Notes, stop::interrupted, time::DurationArg};

/// How long one node may take to answer.
pub const TIMEOUT: DurationArg = DurationArg(Duration::from_secs(1));
/// How long to wait for federated clusters that polled recently. They poll every second.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);
/// A federated cluster that has not polled for this long is considered inactive.
const INACTIVE_AFTER: Duration = Duration::from_secs(60);

/// The federated trust domains, grouped by whether all their nodes enforce the agent's suspension.
#[derive(Debug, Default, Serialize)]
pub struct FederatedStatus {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stopped: Vec<String>,
    /// The trust domains that do not enforce the suspension yet, each with the age of its last
    /// poll.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_yet: Vec<String>,
}

/// A federated cluster's most recent poll of any node.
struct LastPoll {
    asked: Duration,
    stopped: bool,
}

impl FederatedStatus {
    /// Waits briefly until the actively polling federated clusters enforce the agent's suspension.
    pub async fn of_stop(cluster: &ClusterAccess, agent: &str, notes: Notes) -> Self {
        tokio::select! {
            found = wait(cluster, agent, notes) => found,
            () = interrupted() => Self::default(),
        }
    }

    /// The agent's current status in the federated clusters, without waiting.
    pub async fn now(cluster: &ClusterAccess, agent: &str) -> Self {
        match cluster.client_per_node(TIMEOUT) {
            Ok(clients) => Self::from(last_polls(&clients, agent).await),
            Err(_) => Self::default(),
        }
    }
}

async fn wait(cluster: &ClusterAccess, agent: &str, notes: Notes) -> FederatedStatus {
    let Ok(clients) = cluster.client_per_node(TIMEOUT) else {
        return FederatedStatus::default();
    };
    let (begun, mut is_told) = (Instant::now(), false);
    loop {
        let mut last_polls = last_polls(&clients, agent).await;
        // Ignore polls from before this command, because the agent may have been resumed there
        // since.
        for poll in last_polls.values_mut() {
            poll.stopped &= poll.asked < begun.elapsed();
        }
        let expected: Vec<_> = (last_polls.iter())
            .filter(|(_, poll)| !poll.stopped && poll.asked < WAIT_TIMEOUT)
            .map(|(name, _)| name.as_str())
            .collect();
        if expected.is_empty() || begun.elapsed() > WAIT_TIMEOUT {
            return last_polls.into();
        }
        if !std::mem::replace(&mut is_told, true) {
            notes.note(&format!(
                "enforced in this cluster; waiting for the suspension to reach the federated \
                 clusters that also accept this agent: {}",
                expected.join(", ")
            ));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The trust domains whose clusters recently polled any of these nodes for suspensions.
pub async fn asking(clients: &[(String, Client)]) -> BTreeSet<String> {
    let received_polls = received_polls(clients).await.into_iter();
    let received_polls = received_polls.filter(|(_, asked, _)| *asked < INACTIVE_AFTER);
    received_polls.map(|(name, ..)| name).collect()
}

/// The latest poll, across all nodes, of each federated cluster that accepts this agent, by trust
/// domain.
async fn last_polls(clients: &[(String, Client)], agent: &str) -> BTreeMap<String, LastPoll> {
    let mut last_polls: BTreeMap<String, LastPoll> = BTreeMap::new();
    for (name, asked, agents) in received_polls(clients).await {
        let Some(known) = agents.iter().find(|known| known.agent == agent) else {
            continue;
        };
        if last_polls.get(&name).is_none_or(|poll| asked < poll.asked) {
            let stopped = known.stopped;
            last_polls.insert(name, LastPoll { asked, stopped });
        }
    }
    last_polls
}

/// The polls that each node has received from federated clusters: trust domain, age and agents.
async fn received_polls(
    clients: &[(String, Client)],
) -> Vec<(String, Duration, Vec<v1::AgentElsewhere>)> {
    let listing = clients.iter().map(|(_, client)| {
        client
            .send(v1::ListTrustDomainsRequest::default())
            .into_future()
    });
    let answers = join_all(listing).await;
    let listed = answers
        .into_iter()
        .flatten()
        .flat_map(|it| it.trust_domains);
    let received_polls = listed.filter_map(|status| {
        let asked = Duration::from_millis(status.asked_ms_ago?);
        Some((status.trust_domain?.name, asked, status.agents))
    });
    received_polls.collect()
}

impl From<BTreeMap<String, LastPoll>> for FederatedStatus {
    fn from(last_polls: BTreeMap<String, LastPoll>) -> Self {
        let mut elsewhere = Self::default();
        for (name, poll) in last_polls {
            if poll.stopped {
                elsewhere.stopped.push(name);
            } else {
                let ago = DurationArg(Duration::from_secs(poll.asked.as_secs()));
                elsewhere
                    .not_yet
                    .push(format!("{name} (last polled {ago} ago)"));
            }
        }
        elsewhere
    }
}
