//! The health of the cluster's nodes. Only the leader knows it, so every command reports the leader's
//! answer, whichever node it has asked.

use chancery_client::{Client, v1};

use super::forwarder;

/// Returns the leader's status, given that of any node. Without a reachable leader it returns
/// `status`, in which the health of the nodes is unset.
pub async fn at_leader(client: &Client, status: v1::StatusResponse) -> v1::StatusResponse {
    if status.leader == status.node || !status.fresh {
        return status;
    }
    let request = v1::InspectNodeRequest {
        number: status.leader,
        ..Default::default()
    };
    let inspected = forwarder(client).send(request).await.ok();
    let leaders = inspected.and_then(|inspected| inspected.status);
    leaders
        .filter(|it| it.revision >= status.revision)
        .unwrap_or(status)
}

/// Says how many nodes serve, and how many more may fail. `None` unless `status` is the leader's.
pub fn summary(status: &v1::StatusResponse) -> Option<String> {
    let tolerated = status.tolerated_failures?;
    let members = status.nodes.iter().filter_map(|node| node.serving);
    let (serving, all) = (
        members.clone().filter(|serves| *serves).count(),
        members.count(),
    );
    let margin = match tolerated {
        0 => "no voter can fail".to_owned(),
        1 => "1 voter can fail".to_owned(),
        count => format!("{count} voters can fail"),
    };
    Some(format!(
        "nodes serving: {serving} of {all}; {margin} without an outage"
    ))
}

/// How many of a pool's replicas serve. `None` unless `status` is the leader's.
pub fn serving_replicas(status: &v1::StatusResponse, pool: &str) -> Option<usize> {
    status.tolerated_failures?;
    let serves = |node: &&v1::Node| node.pool == pool && node.serving == Some(true);
    Some(status.nodes.iter().filter(serves).count())
}
