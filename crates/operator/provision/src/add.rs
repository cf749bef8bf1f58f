//! Adds a node to a cluster.

use chancery_admin::{
    ClusterAccess, Failure, Kind, Notes,
    membership::{is_member, status},
    profile,
    write::WriteRequest,
};
use chancery_admission::NodeRequest;
use chancery_client::{Client, v1};

use crate::bundle::Draft;

/// Adds a node as a learner, writes its join bundle, and adds its address to the profile's
/// endpoints. Returns the node's number and the commit.
pub async fn add_node(
    cluster: &ClusterAccess,
    draft: &Draft,
    write: &WriteRequest,
    check_only: bool,
    notes: Notes,
) -> Result<(u64, Option<v1::Committed>), Failure> {
    draft.check_path()?;
    let client = cluster.client()?;
    let request = &draft.request;
    let known = status(&client)
        .await
        .map_or_else(|_| Vec::new(), |it| it.nodes);
    note_shared_address(&known, request.peer_address(), notes);
    let added = admit(&client, write, request, check_only).await?;
    let (number, committed) = (added.number, added.committed.clone());
    draft
        .write(&client, added, false)
        .await
        .map_err(not_written)?;
    if let Some(profile) = cluster.profile_of_endpoints() {
        profile::add_endpoint(&profile, request.api_address())?;
    }
    Ok((number, committed))
}

/// Warns if a member already has the new node's peer address.
pub fn note_shared_address(nodes: &[v1::Node], peer_address: &str, notes: Notes) {
    let mut members = nodes.iter().filter(|node| is_member(node));
    if let Some(other) = members.find(|node| node.peer_address == peer_address) {
        notes.note_always(&format!(
            "node {} ({}) already has the same peer address as the new node, {peer_address}; \
             unless the existing node is permanently lost, remove the new node and add it again \
             with different addresses",
            other.number, other.name
        ));
    }
}

pub async fn admit(
    client: &Client,
    write: &WriteRequest,
    request: &NodeRequest,
    check_only: bool,
) -> Result<v1::AddNodeResponse, Failure> {
    let message = v1::AddNodeRequest {
        name: request.name().to_string(),
        api_address: request.api_address().to_owned(),
        peer_address: request.peer_address().to_owned(),
        peer_public_key: request.peer_key().spki().to_vec(),
        check_only,
        ..Default::default()
    };
    write.send(client.send(message)).await
}

/// The error for a node that was added, but whose join bundle was not written. Repeating the
/// command writes it.
pub fn not_written(failure: Failure) -> Failure {
    Failure {
        kind: Kind::Unknown,
        message: format!(
            "the node was added, but its join bundle was not written: {}",
            failure.message
        ),
        ..failure
    }
    .next("fix the problem and run the same command again; it resumes where it stopped")
}
