//! `chancery node demote`: turns a voter into a learner.

use chancery_admin::{Failure, write::CommittedView};
use chancery_client::api;
use clap::Args;
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::Output,
    write_args::{COMMITTED, WriteArgs},
};

/// Arguments of `node demote`.
#[derive(Debug, Args)]
pub struct DemoteArgs {
    /// Number of the voter, as listed by `chancery node list`
    node: u64,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct DemoteView {
    node: u64,
    committed: CommittedView,
}

pub async fn run(args: &DemoteArgs, output: Output) -> Result<(), Failure> {
    let write = args.write.request()?;
    let request = api::DemoteRequest {
        number: args.node,
        ..Default::default()
    };
    let demoted = write.send(args.cluster.client()?.send(request)).await?;
    let committed = CommittedView::of(demoted.committed)?;
    output.record(
        &DemoteView {
            node: args.node,
            committed,
        },
        &COMMITTED,
    )
}
