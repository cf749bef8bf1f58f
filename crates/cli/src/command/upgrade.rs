//! `chancery cluster upgrade`.

use chancery_admin::{Failure, write::CommittedView};
use chancery_client::v1;
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::WriteArgs,
};

/// The cluster as a whole.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Raise the cluster version, once every node runs the new release
    ///
    /// This enables the new release's features. Afterwards, no node can be downgraded to the
    /// previous release. `chancery node status` shows which cluster version each node supports. If
    /// you do not run this command, the leader raises the version automatically after a day.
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
    /// Cluster version to upgrade to [default: the newest version that all nodes support]
    #[arg(long, value_name = "NUMBER")]
    version: Option<u32>,
    #[command(flatten)]
    write: WriteArgs,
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
    let write = args.write.request()?;
    let request = v1::UpgradeRequest {
        meta: write.meta(),
        version: args.version.unwrap_or(0),
    };
    let upgraded = write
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
