//! `chancery cluster upgrade`.

use std::time::Duration;

use chancery_admin::{Failure, membership::is_member, time::DurationArg, write::CommittedView};
use chancery_client::{Client, v1};
use clap::{Args, Subcommand};
use futures::future::join_all;
use serde::Serialize;

use super::migrate::MigrateCommand;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::WriteArgs,
};

/// The timeout for the status of one node.
const TIMEOUT: DurationArg = DurationArg(Duration::from_secs(3));

/// The cluster as a whole.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Raise the cluster version, once every node runs the new release
    ///
    /// This enables the new release's features. Afterwards, no node can be downgraded to the
    /// previous release. `chancery node status` shows which cluster version each node supports. If
    /// you do not run this command, the leader raises the version automatically after a day.
    Upgrade(UpgradeArgs),
    /// Migrate a stopped cluster's data from a release before the previous one
    ///
    /// Stop every node. Run `position` on each node, `write` on one, and `install` on the others.
    /// Then start the nodes. Each step can be repeated. A cluster of one node needs none of this: it
    /// migrates its data when it starts.
    #[command(subcommand)]
    Migrate(MigrateCommand),
}

impl ClusterCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Upgrade(args) => upgrade(args, output).await,
            Self::Migrate(command) => command.run(output),
        }
    }
}

/// Arguments of `cluster upgrade`.
#[derive(Debug, Args)]
pub struct UpgradeArgs {
    /// Cluster version to upgrade to [default: the newest version that any node supports]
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
    /// False if the cluster had this version already.
    changed: bool,
    committed: CommittedView,
}

const COLUMNS: [Column; 3] = [
    ("cluster version", "/cluster_version"),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

async fn upgrade(args: &UpgradeArgs, output: Output) -> Result<(), Failure> {
    let write = args.write.request()?;
    let statuses = statuses(&args.cluster).await?;
    let members = statuses
        .iter()
        .flat_map(|it| &it.nodes)
        .filter(|it| is_member(it));
    // Without a version, a node of the previous release would confirm that release's version.
    let newest = members.filter_map(|it| it.knows_version).max();
    let request = v1::UpgradeRequest {
        version: args.version.or(newest).unwrap_or(0),
        ..Default::default()
    };
    let client = args.cluster.client()?;
    let upgraded = write.send(client.send(request)).await?;
    let mut committed = CommittedView::of(upgraded.committed)?;
    let changed = (statuses.iter()).all(|it| it.cluster_version < upgraded.version);
    if !changed {
        "unchanged".clone_into(&mut committed.reached);
    }
    let view = UpgradeView {
        cluster_version: upgraded.version,
        changed,
        committed,
    };
    output.record(&view, &COLUMNS)
}

/// The statuses of the nodes that answer.
async fn statuses(cluster: &ClusterArgs) -> Result<Vec<v1::StatusResponse>, Failure> {
    let clients = cluster.refreshed().await?.client_per_node(TIMEOUT)?;
    let ask = |client: &Client| client.send(v1::StatusRequest::default()).into_future();
    let answers = join_all(clients.iter().map(|(_, client)| ask(client))).await;
    Ok(answers.into_iter().flatten().collect())
}
