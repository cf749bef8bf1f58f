//! `chancery node add`, on the operator's machine: adds a node to the cluster, and creates its join
//! bundle from its join request.

use std::path::PathBuf;

use chancery_admin::{
    Failure, Kind, profile,
    write::{CommittedView, WriteRequest},
};
use chancery_admission::NodeRequest;
use chancery_client::{Client, api};
use chancery_credential::{ConsistencyToken, Revision};
use clap::Args;
use serde::Serialize;

use super::admission::AdmissionArgs;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::WriteArgs,
};

/// Arguments of `node add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    #[command(flatten)]
    admission: AdmissionArgs,
    /// Add a check-only node, which checks tokens but never mints or votes
    #[arg(long)]
    check_only: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct AddView {
    node: u64,
    name: String,
    api_address: String,
    peer_address: String,
    peer_key_thumbprint: String,
    server_key_thumbprint: String,
    admission: PathBuf,
    committed: CommittedView,
}

const COLUMNS: [Column; 9] = [
    ("node", "/node"),
    ("name", "/name"),
    ("api address", "/api_address"),
    ("peer address", "/peer_address"),
    ("peer key", "/peer_key_thumbprint"),
    ("server key", "/server_key_thumbprint"),
    ("admission", "/admission"),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

pub async fn run(args: &AddArgs, output: Output) -> Result<(), Failure> {
    let draft = args.admission.draft(&args.cluster)?;
    draft.check_path()?;
    let client = args.cluster.client()?;
    let write = args.write.request()?;

    let request = &draft.request;
    let known = status(&client)
        .await
        .map_or_else(|_| Vec::new(), |it| it.nodes);
    note_shared_address(&known, request.peer_address(), output);
    let added = admit(&client, &write, request, args.check_only).await?;
    let (number, committed) = (added.number, added.committed.clone());
    draft
        .write(&client, added, false)
        .await
        .map_err(not_written)?;
    if let Some(profile) = args.cluster.profile_of_endpoints() {
        profile::add_endpoint(&profile, request.api_address())?;
    }
    output.record(
        &AddView {
            node: number,
            name: request.name().to_string(),
            api_address: request.api_address().to_owned(),
            peer_address: request.peer_address().to_owned(),
            peer_key_thumbprint: request.peer_key().thumbprint().to_string(),
            server_key_thumbprint: request.server_key().thumbprint().to_string(),
            admission: draft.path.clone(),
            committed: CommittedView::of(committed)?,
        },
        &COLUMNS,
    )?;
    let last = if args.check_only {
        String::new()
    } else {
        format!(
            "\nThen run this command here; it waits until the node has caught up:\n  chancery \
             node promote {number}"
        )
    };
    output.note(&format!("\nnext: {}{last}", draft.steps_at_the_node()));
    Ok(())
}

/// Warns if a member already has the new node's peer address.
pub(super) fn note_shared_address(nodes: &[api::Node], peer_address: &str, output: Output) {
    let mut members = nodes.iter().filter(|node| is_member(node));
    if let Some(other) = members.find(|node| node.peer_address == peer_address) {
        output.note_always(&format!(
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
) -> Result<api::AddNodeResponse, Failure> {
    let message = api::AddNodeRequest {
        meta: write.meta(),
        name: request.name().to_string(),
        api_address: request.api_address().to_owned(),
        peer_address: request.peer_address().to_owned(),
        peer_public_key: request.peer_key().spki().to_vec(),
        check_only,
        ..Default::default()
    };
    write.send(client.send(message)).await
}

pub(super) async fn status(client: &Client) -> Result<api::StatusResponse, chancery_client::Error> {
    client.send(api::StatusRequest::default()).await
}

/// Whether the node is a voter or a learner.
pub fn is_member(node: &api::Node) -> bool {
    use api::node::Standing;
    matches!(node.standing(), Standing::Voter | Standing::Learner)
}

/// Extracts the revision from a response's consistency token.
pub(super) fn as_of(consistency_token: Option<&String>) -> Result<Revision, Failure> {
    consistency_token
        .and_then(|token| token.parse::<ConsistencyToken>().ok())
        .map(|token| token.revision)
        .ok_or_else(|| Failure::unexpected("consistency token"))
}

/// The error for a node that was added, but whose join bundle was not written. Repeating the
/// command writes it.
pub(super) fn not_written(failure: Failure) -> Failure {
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
