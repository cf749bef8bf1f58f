//! A cluster's nodes, and the steps that change their roles.

pub mod deadline;
pub mod dependents;
pub mod handover;
pub mod health;
pub mod promotion;
pub mod removal;

use std::time::Duration;

use chancery_client::{Client, RetryPolicy, v1};

/// The number of permanent nodes in the cluster, without the removed ones.
pub async fn members(client: &Client) -> Result<usize, chancery_client::Error> {
    let nodes = status(client).await?.nodes;
    let counts =
        |node: &&v1::Node| node.standing() != v1::node::Standing::Removed && node.pool.is_empty();
    Ok(nodes.iter().filter(counts).count())
}

/// A client for requests that a node forwards to another member, which take longer to fail.
pub fn forwarder(client: &Client) -> Client {
    client.with_retry(RetryPolicy {
        try_timeout: Duration::from_secs(5),
        deadline: Duration::from_secs(6),
        ..RetryPolicy::default()
    })
}

pub async fn status(client: &Client) -> Result<v1::StatusResponse, chancery_client::Error> {
    client.send(v1::StatusRequest::default()).await
}

/// Whether the node is a voter or a learner, and not a pool replica.
pub fn is_member(node: &v1::Node) -> bool {
    use v1::node::Standing;
    matches!(node.standing(), Standing::Voter | Standing::Learner) && node.pool.is_empty()
}

/// Advice on raising the cluster version, if the leader reports a member that supports a newer one.
pub fn upgrade_note(present: u32, nodes: &[v1::Node]) -> Option<String> {
    let members = nodes
        .iter()
        .filter(|node| is_member(node) || node.knows_version.is_some() && !node.pool.is_empty());
    let mut knows = members.map(|node| (node.number, node.knows_version));
    let newest = knows.clone().filter_map(|(_, knows)| knows).max()?;
    if newest <= present {
        return None;
    }
    let behind = knows.find(|(_, knows)| knows.is_none_or(|knows| knows < newest));
    Some(match behind {
        Some((node, _)) => format!(
            "the cluster version is {present}, and cannot be raised to {newest} until node {node} \
             is running a release that supports that version"
        ),
        None => format!(
            "the cluster version is {present}, and every node supports version {newest}. Raise it \
             with `chancery cluster upgrade`, or the leader will raise it after a day. After that, \
             nodes cannot be downgraded to a release without that version"
        ),
    })
}

/// The cluster's replica pools.
pub async fn pools(client: &Client) -> Result<Vec<v1::Pool>, chancery_client::Error> {
    Ok(client.send(v1::ListPoolsRequest::default()).await?.pools)
}
