//! `chancery cluster upgrade`.

use chancery_client::v1;
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::{
    cluster::ClusterArgs,
    failure::Failure,
    order::{CommittedView, OrderArgs},
    output::{Column, Output},
};

/// The cluster as a whole.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Raise the cluster version, once every node runs the new build
    ///
    /// The cluster then uses the features that only the new build has, and no node can go back to
    /// the former build. `chancery node status` shows which cluster version each node knows. The
    /// leader does this by itself after a day.
    Upgrade(UpgradeArgs),
}

impl ClusterCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Upgrade(args) => upgrade(args, output).await,
        }
    }
}

/// Arguments of `cluster upgrade`.
#[derive(Debug, Args)]
pub struct UpgradeArgs {
    /// The new cluster version [default: the newest that all nodes know]
    #[arg(long, value_name = "NUMBER")]
    version: Option<u32>,
    #[command(flatten)]
    order: OrderArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct UpgradeView {
    cluster_version: u32,
    committed: CommittedView,
}

const COLUMNS: [Column; 3] = [
    ("cluster version", "/cluster_version"),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

async fn upgrade(args: &UpgradeArgs, output: Output) -> Result<(), Failure> {
    let order = args.order.order()?;
    let request = v1::UpgradeRequest {
        meta: order.meta(),
        version: args.version.unwrap_or(0),
    };
    let upgraded = order
        .send(args.cluster.client()?.upgrade_cluster(request))
        .await?;
    output.record(
        &UpgradeView {
            cluster_version: upgraded.version,
            committed: CommittedView::of(upgraded.committed)?,
        },
        &COLUMNS,
    )
}
