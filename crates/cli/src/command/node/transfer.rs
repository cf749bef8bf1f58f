//! `chancery node transfer`: makes another voter the leader.

use chancery_admin::{Failure, write::CommittedView};
use chancery_client::v1;
use clap::Args;
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::WriteArgs,
};

/// Arguments of `node transfer`.
#[derive(Debug, Args)]
pub struct TransferArgs {
    /// Number of the voter to make the leader [default: chosen by the cluster]
    node: Option<u64>,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct TransferView {
    /// The new leader; absent when it is not known yet.
    leader: Option<u64>,
    committed: CommittedView,
}

const COLUMNS: [Column; 3] = [
    ("leader", "/leader"),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

pub async fn run(args: &TransferArgs, output: Output) -> Result<(), Failure> {
    let write = args.write.request()?;
    let request = v1::TransferRequest {
        number: args.node.unwrap_or(0),
        ..Default::default()
    };
    let transferred = write.send(args.cluster.client()?.send(request)).await?;
    let leader = (transferred.leader != 0).then_some(transferred.leader);
    output.record(
        &TransferView {
            leader,
            committed: CommittedView::of(transferred.committed)?,
        },
        &COLUMNS,
    )?;
    if args.node.is_some() && leader != args.node {
        output.note(
            "\nleadership went to a different node than the one you named; run the same command \
             again",
        );
    }
    Ok(())
}
