//! `chancery node promote`: promotes a learner to a voter once it has caught up.

use chancery_admin::{Failure, membership::promotion::promote};
use clap::Args;
use serde_json::json;

use super::deadline::WaitArgs;
use crate::{
    cluster_args::ClusterArgs,
    output::Output,
    write_args::{COMMITTED, WriteArgs},
};

/// Arguments of `node promote`.
#[derive(Debug, Args)]
pub struct PromoteArgs {
    /// Number of the learner, as listed by `chancery node list`
    node: u64,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(args: &PromoteArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let mut deadline = args.wait.begin(output);
    let committed = promote(&client, &args.write.options(), args.node, &mut deadline).await?;
    let view = json!({ "node": args.node, "committed": committed });
    output.record(&view, &COMMITTED)
}
