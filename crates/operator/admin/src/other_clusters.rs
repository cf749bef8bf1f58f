//! Finds nodes of other clusters that share this cluster's root CA: a restored copy at a listed
//! address, or nodes from before a restore or recovery that were started again. Those nodes do not
//! know this cluster's suspensions, and still serve any client that calls them.

use std::{collections::BTreeSet, time::Duration};

use chancery_client::{
    Channel, ClusterId, headers,
    v1::{
        self, cluster_service_client::ClusterServiceClient, node::Standing,
        principal_service_client::PrincipalServiceClient,
    },
};
use futures::future::join_all;
use serde::Serialize;

use crate::{ClusterAccess, Failure};

/// How long a node may take to answer. It is asked once.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A node that answered a probe, with the ID of the cluster that it belongs to.
#[derive(Debug, Clone, Serialize)]
pub struct ProbedNode {
    pub endpoint: String,
    pub cluster_id: ClusterId,
    /// Whether it holds a read lease, and so mints and accepts tokens.
    pub serving: bool,
    /// The API addresses of the nodes that this node's cluster has removed, including by a restore.
    #[serde(skip)]
    removed: Vec<String>,
}

/// The nodes at these addresses that answer, whichever cluster they belong to.
pub async fn probe(
    cluster: &ClusterAccess,
    endpoints: impl IntoIterator<Item = &String>,
) -> Result<Vec<ProbedNode>, Failure> {
    let mut probes = Vec::new();
    for endpoint in endpoints {
        let channel = cluster.client_for(endpoint)?.channel();
        probes.push(async move {
            let answer = tokio::time::timeout(TIMEOUT, ask(endpoint, channel?));
            answer.await.ok()?
        });
    }
    Ok(join_all(probes).await.into_iter().flatten().collect())
}

async fn ask(endpoint: &str, channel: Channel) -> Option<ProbedNode> {
    let mut nodes = ClusterServiceClient::new(channel.clone());
    if let Ok(status) = nodes.status(v1::StatusRequest::default()).await {
        let status = status.into_inner();
        let removed = (status.nodes.into_iter()).filter(|it| it.standing() == Standing::Removed);
        return Some(ProbedNode {
            endpoint: endpoint.to_owned(),
            cluster_id: ClusterId::of_consistency_token(&status.consistency_token)?,
            serving: status.fresh,
            removed: removed.map(|node| node.api_address).collect(),
        });
    }
    // The node may not know the caller's key. This call is open to anyone, and needs a read lease.
    let mut principals = PrincipalServiceClient::new(channel);
    let answer = principals
        .list_sign_ins(v1::ListSignInsRequest::default())
        .await;
    let metadata = match &answer {
        Ok(response) => response.metadata(),
        Err(status) => status.metadata(),
    };
    let token = metadata.get(headers::CONSISTENCY_TOKEN)?.to_str().ok()?;
    Some(ProbedNode {
        endpoint: endpoint.to_owned(),
        cluster_id: ClusterId::of_consistency_token(token)?,
        serving: answer.is_ok(),
        removed: Vec::new(),
    })
}

/// Finds nodes whose cluster ID is not `own`, which defaults to the profile's pin or else the
/// newest reachable cluster. At addresses that the profile no longer lists, only older clusters are
/// reported, because a restore drill may use them.
pub async fn find(
    cluster: &ClusterAccess,
    own: Option<ClusterId>,
) -> Result<Vec<ProbedNode>, Failure> {
    let (listed, pin) = (cluster.endpoints()?, cluster.pin()?);
    let previous = pin.iter().flat_map(|pin| &pin.previous_endpoints);
    let known: BTreeSet<&String> = listed.iter().chain(previous).collect();
    let mut nodes = probe(cluster, known.iter().copied()).await?;
    let pinned = pin.as_ref().map(|pin| pin.cluster_id);
    let newest = nodes.iter().map(|node| node.cluster_id).max();
    let Some(own) = own.or(pinned).or(newest) else {
        return Ok(Vec::new());
    };
    if own.is_restored() {
        let members = nodes.iter().filter(|node| node.cluster_id == own);
        let removed = members.flat_map(|node| &node.removed);
        let removed: BTreeSet<&String> = removed.filter(|it| !known.contains(it)).collect();
        let more = probe(cluster, removed).await?;
        nodes.extend(more);
    }
    nodes.retain(|node| {
        node.cluster_id < own || (node.cluster_id != own && listed.contains(&node.endpoint))
    });
    Ok(nodes)
}

/// The addresses of nodes, for a message.
pub fn addresses(nodes: &[ProbedNode]) -> String {
    let addresses: Vec<&str> = nodes.iter().map(|node| node.endpoint.as_str()).collect();
    addresses.join(", ")
}
