//! Reports whether federated clusters have applied an agent's suspension. Those clusters poll this
//! cluster for suspensions.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chancery_admin::{ClusterAccess, time::DurationArg};
use chancery_client::{Client, v1};
use futures::future::join_all;
use serde::Serialize;
use tokio::time::Instant;

use crate::{output::Output, stop::interrupted};

/// How long one node may take to answer.
pub const TIMEOUT: DurationArg = DurationArg(Duration::from_secs(1));
/// How long to wait for clusters that have asked a moment ago. They ask every second.
const PATIENCE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(200);
/// After that, a cluster does not ask any more.
const A_WHILE: Duration = Duration::from_secs(60);

/// The trust domains of the other clusters, by whether all of their nodes refuse the agent.
#[derive(Debug, Default, Serialize)]
pub struct FederatedStatus {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stopped: Vec<String>,
    /// Each with how long ago it has asked.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub not_yet: Vec<String>,
}

/// What a cluster said last, to any node.
struct LastPoll {
    asked: Duration,
    stopped: bool,
}

impl FederatedStatus {
    /// Waits until the others refuse the agent, as far as they can be expected to do so soon.
    pub async fn of_stop(cluster: &ClusterAccess, agent: &str, output: Output) -> Self {
        tokio::select! {
            found = wait(cluster, agent, output) => found,
            () = interrupted() => Self::default(),
        }
    }

    /// As it is now.
    pub async fn now(cluster: &ClusterAccess, agent: &str) -> Self {
        match cluster.client_per_node(TIMEOUT) {
            Ok(clients) => Self::from(places(&clients, agent).await),
            Err(_) => Self::default(),
        }
    }
}

async fn wait(cluster: &ClusterAccess, agent: &str, output: Output) -> FederatedStatus {
    let Ok(clients) = cluster.client_per_node(TIMEOUT) else {
        return FederatedStatus::default();
    };
    let (begun, mut is_told) = (Instant::now(), false);
    loop {
        let mut places = places(&clients, agent).await;
        // Somebody may have resumed it there since an earlier question.
        for place in places.values_mut() {
            place.stopped &= place.asked < begun.elapsed();
        }
        let expected: Vec<_> = (places.iter())
            .filter(|(_, place)| !place.stopped && place.asked < PATIENCE)
            .map(|(name, _)| name.as_str())
            .collect();
        if expected.is_empty() || begun.elapsed() > PATIENCE {
            return places.into();
        }
        if !std::mem::replace(&mut is_told, true) {
            output.note(&format!(
                "enforced in this cluster; waiting for the suspension to reach the federated \
                 clusters that also accept this agent: {}",
                expected.join(", ")
            ));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// The trust domains whose clusters have asked any of these nodes a moment ago which agents are stopped.
pub async fn asking(clients: &[(String, Client)]) -> BTreeSet<String> {
    let heard = heard(clients).await.into_iter();
    let heard = heard.filter(|(_, asked, _)| *asked < A_WHILE);
    heard.map(|(name, ..)| name).collect()
}

/// The places where the agent is one, too, by their trust domains. Each of them asks one node or several,
/// and its last question counts.
async fn places(clients: &[(String, Client)], agent: &str) -> BTreeMap<String, LastPoll> {
    let mut places: BTreeMap<String, LastPoll> = BTreeMap::new();
    for (name, asked, agents) in heard(clients).await {
        let Some(known) = agents.iter().find(|known| known.agent == agent) else {
            continue;
        };
        if places.get(&name).is_none_or(|place| asked < place.asked) {
            let stopped = known.stopped;
            places.insert(name, LastPoll { asked, stopped });
        }
    }
    places
}

/// What each node has heard from other clusters: their trust domains, how long ago, and about whom.
async fn heard(clients: &[(String, Client)]) -> Vec<(String, Duration, Vec<v1::AgentElsewhere>)> {
    let listing = clients.iter().map(|(_, client)| {
        client
            .list_trust_domains(v1::ListTrustDomainsRequest::default())
            .into_future()
    });
    let answers = join_all(listing).await;
    let listed = answers
        .into_iter()
        .flatten()
        .flat_map(|it| it.trust_domains);
    let heard = listed.filter_map(|status| {
        let asked = Duration::from_millis(status.asked_ms_ago?);
        Some((status.trust_domain?.name, asked, status.agents))
    });
    heard.collect()
}

impl From<BTreeMap<String, LastPoll>> for FederatedStatus {
    fn from(places: BTreeMap<String, LastPoll>) -> Self {
        let mut elsewhere = Self::default();
        for (name, place) in places {
            if place.stopped {
                elsewhere.stopped.push(name);
            } else {
                let ago = humantime::format_duration(Duration::from_secs(place.asked.as_secs()));
                elsewhere
                    .not_yet
                    .push(format!("{name} (last polled {ago} ago)"));
            }
        }
        elsewhere
    }
}
