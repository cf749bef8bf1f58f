//! `chancery node demote`: turns a voter into a learner.

use chancery_admin::{Failure, write::CommittedView};
use chancery_client::v1;
use clap::Args;
use serde_json::json;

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

pub async fn run(args: &DemoteArgs, output: Output) -> Result<(), Failure> {
    let write = args.write.request()?;
    let request = v1::DemoteRequest {
        number: args.node,
        ..Default::default()
    };
    let demoted = write.send(args.cluster.client()?.send(request)).await?;
    let committed = CommittedView::of(demoted.committed)?;
    let view = json!({ "node": args.node, "committed": committed });
    output.record(&view, &COMMITTED)
}
