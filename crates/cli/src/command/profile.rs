//! `chancery profile`: the cluster that a profile belongs to.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use chancery_client::ClusterId;
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::{
    cluster::ClusterArgs,
    failure::{Failure, Kind},
    other_clusters::probe,
    output::{Column, Output},
    profile,
};

/// The pause before nodes are asked again, if none has answered.
const PAUSE: Duration = Duration::from_millis(200);

/// Profiles.
#[derive(Debug, Subcommand)]
pub enum ProfileCommand {
    /// Pin the profile to the cluster that its nodes belong to
    ///
    /// Commands through a pinned profile are refused by every other cluster, including a restored copy.
    /// `init`, `login` and `operator key` make pinned profiles. After a restore or a recovery, each operator
    /// runs this with `--endpoint` for every node of the new cluster; these replace the profile's nodes.
    Pin(PinArgs),
}

/// Arguments of `profile pin`.
#[derive(Debug, Args)]
pub struct PinArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct PinView {
    profile: PathBuf,
    cluster_id: ClusterId,
    /// The cluster that it was pinned to, if that was another one.
    previous_cluster_id: Option<ClusterId>,
    endpoints: Vec<String>,
}

const COLUMNS: [Column; 4] = [
    ("profile", "/profile"),
    ("cluster ID", "/cluster_id"),
    ("previous cluster ID", "/previous_cluster_id"),
    ("endpoints", "/endpoints"),
];

impl ProfileCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        let Self::Pin(args) = self;
        pin(&args.cluster, output).await
    }
}

async fn pin(cluster: &ClusterArgs, output: Output) -> Result<(), Failure> {
    let directory = cluster.profile();
    let directory = directory
        .ok_or_else(|| Failure::usage("no profile is named").next("give --profile DIR"))?;
    if cluster.root_file()? != profile::load(&directory)?.root {
        return Err(Failure::usage("a profile keeps its root certificate")
            .next("leave out --root; `chancery operator key` makes a profile for another root"));
    }
    let before = profile::read_pin(&directory)?.map(|pin| pin.cluster_id);
    let endpoints = cluster.endpoints()?;
    let cluster_id = only_cluster(cluster, &endpoints).await?;
    let previous_cluster_id = before.filter(|before| *before != cluster_id);
    if let Some(before) = previous_cluster_id
        && cluster.profile_of_endpoints().is_some()
    {
        return Err(Failure::usage(format_args!(
            "the profile was made for cluster {before}, and its nodes belong to {cluster_id}; \
             nothing was changed"
        ))
        .next("if that cluster has replaced yours, name its nodes with --endpoint"));
    }
    profile::repoint(&directory, cluster_id, &endpoints, &[])?;
    let view = PinView {
        profile: directory,
        cluster_id,
        previous_cluster_id,
        endpoints,
    };
    output.record(&view, &COLUMNS)
}

/// The cluster that all nodes that answer belong to.
async fn only_cluster(cluster: &ClusterArgs, endpoints: &[String]) -> Result<ClusterId, Failure> {
    let began = Instant::now();
    let mut nodes = probe(cluster, endpoints).await?;
    while nodes.is_empty() && began.elapsed() < cluster.timeout().0 {
        tokio::time::sleep(PAUSE).await;
        nodes = probe(cluster, endpoints).await?;
    }
    let Some(first) = nodes.first() else {
        let mut failure = Failure::local("no node answers; nothing was changed");
        failure.kind = Kind::Outage;
        return Err(failure.next("`chancery node status` says why; --endpoint names other nodes"));
    };
    match nodes.iter().find(|it| it.cluster_id != first.cluster_id) {
        None => Ok(first.cluster_id),
        Some(other) => Err(Failure::usage(format_args!(
            "{} belongs to cluster {}, and {} to {}; nothing was changed",
            first.endpoint, first.cluster_id, other.endpoint, other.cluster_id
        ))
        .next("name the nodes of one cluster with --endpoint")),
    }
}

/// A cluster that `restore` or `recover` has made.
pub struct Successor {
    pub cluster_id: ClusterId,
    /// The address of its only node.
    pub endpoint: String,
    /// The addresses of the other nodes of the cluster that it comes from, as far as they are known.
    pub previous: Vec<String>,
}

/// What `restore` or `recover` did with the operator's profile.
#[derive(Serialize)]
pub struct ProfileOutcome {
    directory: PathBuf,
    /// Whether it points to the new cluster.
    repointed: bool,
    summary: String,
}

impl Successor {
    /// Points a profile at this cluster, unless one of the profile's nodes still answers: the
    /// cluster is then a trial copy. The new node exists already, so a failure is only reported.
    pub async fn offer_to(&self, directory: &Path, endpoints: &[String]) -> ProfileOutcome {
        let repointed = self.repoint(directory, endpoints).await;
        let shown = directory.display();
        ProfileOutcome {
            directory: directory.to_owned(),
            repointed: repointed.is_ok(),
            summary: match repointed {
                Ok(()) => format!(
                    "`{shown}` is changed, and points to the new cluster at {}",
                    endpoints.join(", ")
                ),
                Err(failure) => format!("`{shown}` is unchanged: {}", failure.message),
            },
        }
    }

    async fn repoint(&self, directory: &Path, endpoints: &[String]) -> Result<(), Failure> {
        let cluster = ClusterArgs::for_profile(directory, crate::elsewhere::TIMEOUT);
        if let Some(node) = probe(&cluster, &cluster.endpoints()?).await?.first() {
            return Err(Failure::refused(format_args!(
                "its cluster still answers at {}",
                node.endpoint
            )));
        }
        profile::repoint(directory, self.cluster_id, endpoints, &self.previous)
    }

    /// How to point other profiles at this cluster.
    pub fn advice(&self) -> String {
        format!(
            "Operators' profiles of the previous cluster are refused by the new one. Once the node runs, point \
             each of them\n(for a drill, a copy of one) at it:\n  \
             chancery profile pin --profile DIR --endpoint {}",
            self.endpoint
        )
    }
}
