//! `chancery node add`, on the operator's machine: adds a node to the cluster, and creates its join
//! bundle from its join request.

use std::path::PathBuf;

use chancery_admin::{Failure, write::CommittedView};
use chancery_provision::add::add_node;
use clap::Args;
use serde::Serialize;

use super::admission::JoinBundleArgs;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::WriteArgs,
};

/// Arguments of `node add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    #[command(flatten)]
    admission: JoinBundleArgs,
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
    let draft = args.admission.draft(&args.cluster, output.notes()).await?;

    let (request, write) = (&draft.request, args.write.request()?);
    let added = add_node(
        &args.cluster,
        &draft,
        &write,
        args.check_only,
        output.notes(),
    );
    let (number, committed) = added.await?;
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
