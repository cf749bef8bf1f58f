//! `chancery node readmit`, on the operator's machine: gives new keys to a node that is quarantined
//! or whose removal is incomplete.

use std::path::PathBuf;

use chancery_admin::{Failure, membership::status, write::CommittedView};
use chancery_client::v1;
use chancery_provision::{add::not_written, bundle::Draft};
use clap::Args;
use serde::Serialize;

use super::admission::JoinBundleArgs;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::WriteArgs,
};

/// Arguments of `node readmit`.
#[derive(Debug, Args)]
pub struct ReadmitArgs {
    /// Number of the node, as listed by `chancery node list`
    node: u64,
    #[command(flatten)]
    admission: JoinBundleArgs,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct ReadmitView {
    node: u64,
    name: String,
    peer_key_thumbprint: String,
    server_key_thumbprint: String,
    admission: PathBuf,
    committed: CommittedView,
}

const COLUMNS: [Column; 7] = [
    ("node", "/node"),
    ("name", "/name"),
    ("peer key", "/peer_key_thumbprint"),
    ("server key", "/server_key_thumbprint"),
    ("admission", "/admission"),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

pub async fn run(args: &ReadmitArgs, output: Output) -> Result<(), Failure> {
    let draft = args.admission.draft(&args.cluster, output.notes()).await?;
    draft.check_path()?;
    let client = args.cluster.client()?;
    let nodes = status(&client).await?.nodes;
    check_request(nodes.iter().find(|node| node.number == args.node), &draft)?;
    let write = args.write.request()?;
    let request = v1::ReadmitNodeRequest {
        number: args.node,
        peer_public_key: draft.request.peer_key().spki().to_vec(),
        ..Default::default()
    };
    let readmitted = write.send(client.send(request)).await?;
    let admitted = readmitted
        .admitted
        .ok_or_else(|| Failure::unexpected("admission"))?;
    let committed = CommittedView::of(admitted.committed.clone())?;
    draft
        .write(&client, admitted, true)
        .await
        .map_err(not_written)?;
    output.record(
        &ReadmitView {
            node: args.node,
            name: draft.request.name().to_string(),
            peer_key_thumbprint: draft.request.peer_key().thumbprint().to_string(),
            server_key_thumbprint: draft.request.server_key().thumbprint().to_string(),
            admission: draft.path.clone(),
            committed,
        },
        &COLUMNS,
    )?;
    output.note(&format!(
        "\nnext: on the node, stop the old process and move its `data`, `records` and `calls`\n\
         directories into DIR, the directory with the new keys. The node cannot rejoin without\n\
         `data`, which records its Raft votes. Then {}",
        draft.steps_at_the_node(),
    ));
    Ok(())
}

/// Checks that the request has the name and the addresses of the node: only its keys may
/// change.
fn check_request(node: Option<&v1::Node>, draft: &Draft) -> Result<(), Failure> {
    let Some(node) = node else {
        return Err(Failure::refused("there is no node with that number")
            .next("run `chancery node list` to see the node numbers"));
    };
    let request = &draft.request;
    let requested = [
        request.name().as_str(),
        request.api_address(),
        request.peer_address(),
    ];
    let known = [&*node.name, &*node.api_address, &*node.peer_address];
    if requested == known {
        return Ok(());
    }
    Err(Failure::usage(format_args!(
        "the join request is for {}, but node {} is {}",
        requested.join(", "),
        node.number,
        known.join(", "),
    ))
    .next("create the join request with the node's existing name and addresses"))
}
