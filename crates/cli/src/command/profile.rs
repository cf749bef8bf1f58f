//! `chancery profile`: pins a profile to a cluster.

use std::{
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use chancery_admin::{ClusterAccess, Failure, Kind, other_clusters::probe, profile};
use chancery_client::ClusterId;
use clap::Subcommand;
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    node_user::act_as_owner,
    output::{Column, Output},
};

/// The pause before nodes are asked again, if none has answered.
const PAUSE: Duration = Duration::from_millis(200);

/// Profiles.
#[derive(Debug, Subcommand)]
pub enum ProfileCommand {
    /// Pin the profile to the cluster that its nodes belong to
    ///
    /// Every other cluster, including a restored copy, refuses commands that use a pinned profile.
    /// Profiles created by `init`, `login` and `operator key` are already pinned.
    ///
    /// After a restore or a recovery, each operator runs this command with one `--endpoint` for
    /// each node of the new cluster. These addresses replace the addresses in the profile.
    Pin(ClusterArgs),
}

#[derive(Serialize)]
struct PinView {
    profile: PathBuf,
    cluster_id: ClusterId,
    /// The cluster ID that the profile was pinned to before, if it differs.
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
        let Self::Pin(cluster) = self;
        pin(cluster, output).await
    }
}

async fn pin(cluster: &ClusterAccess, output: Output) -> Result<(), Failure> {
    let directory = cluster.profile();
    let directory = directory
        .ok_or_else(|| Failure::usage("no profile was specified").next("give --profile DIR"))?;
    if cluster.root_file()? != profile::load(&directory)?.root {
        return Err(
            Failure::usage("`profile pin` cannot change a profile's root certificate").next(
                "omit --root; to create a profile for another root certificate, use `chancery \
                 operator key`",
            ),
        );
    }
    let before = profile::read_pin(&directory)?.map(|pin| pin.cluster_id);
    let endpoints = cluster.endpoints()?;
    let cluster_id = only_cluster(cluster, &endpoints).await?;
    let previous_cluster_id = before.filter(|before| *before != cluster_id);
    if let Some(before) = previous_cluster_id
        && cluster.profile_of_endpoints().is_some()
    {
        return Err(Failure::usage(format_args!(
            "the profile is pinned to cluster {before}, but its nodes belong to cluster \
             {cluster_id}; nothing was changed"
        ))
        .next("if the new cluster has replaced yours, list its nodes with --endpoint"));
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

/// The cluster ID of the reachable nodes. Fails if they disagree, or if none is reachable.
async fn only_cluster(cluster: &ClusterAccess, endpoints: &[String]) -> Result<ClusterId, Failure> {
    let began = Instant::now();
    let mut nodes = probe(cluster, endpoints).await?;
    while nodes.is_empty() && began.elapsed() < cluster.timeout().0 {
        tokio::time::sleep(PAUSE).await;
        nodes = probe(cluster, endpoints).await?;
    }
    let Some(first) = nodes.first() else {
        let mut failure = Failure::local("no node is reachable; nothing was changed");
        failure.kind = Kind::Outage;
        return Err(failure
            .next("run `chancery node status` to see why, or choose other nodes with --endpoint"));
    };
    match nodes.iter().find(|it| it.cluster_id != first.cluster_id) {
        None => Ok(first.cluster_id),
        Some(other) => Err(Failure::usage(format_args!(
            "{} belongs to cluster {}, but {} belongs to cluster {}; nothing was changed",
            first.endpoint, first.cluster_id, other.endpoint, other.cluster_id
        ))
        .next("list the nodes of a single cluster with --endpoint")),
    }
}

/// A cluster that `restore` or `recover` has made.
pub struct Successor {
    pub cluster_id: ClusterId,
    /// The API address of the new cluster's only node.
    pub endpoint: String,
    /// The known addresses of the previous cluster's other nodes.
    pub previous: Vec<String>,
}

/// What `restore` or `recover` did with the operator's profile.
#[derive(Serialize)]
pub struct ProfileOutcome {
    directory: PathBuf,
    /// Whether the profile now points to the new cluster.
    repointed: bool,
    summary: String,
}

impl Successor {
    /// Points a profile at this cluster, unless one of the profile's nodes still answers: the
    /// cluster is then a trial copy. The new node exists already, so a failure is only reported.
    pub async fn offer_to(&self, directory: &Path, endpoints: &[String]) -> ProfileOutcome {
        let _profile_owner = act_as_owner(directory);
        let repointed = self.repoint(directory, endpoints).await;
        let shown = directory.display();
        ProfileOutcome {
            directory: directory.to_owned(),
            repointed: repointed.is_ok(),
            summary: match repointed {
                Ok(()) => format!(
                    "`{shown}` was updated to point to the new cluster at {}",
                    endpoints.join(", ")
                ),
                Err(failure) => format!("`{shown}` is unchanged: {}", failure.message),
            },
        }
    }

    async fn repoint(&self, directory: &Path, endpoints: &[String]) -> Result<(), Failure> {
        let cluster =
            ClusterAccess::for_profile(directory, chancery_admin::federated_status::TIMEOUT);
        if let Some(node) = probe(&cluster, &cluster.endpoints()?).await?.first() {
            return Err(Failure::refused(format_args!(
                "the profile's previous cluster is still running at {}",
                node.endpoint
            )));
        }
        profile::repoint(directory, self.cluster_id, endpoints, &self.previous)
    }

    /// How to point other profiles at this cluster.
    pub fn advice(&self) -> String {
        format!(
            "The new cluster refuses operator profiles that are pinned to the previous cluster. \
             Once the node is\n\
             running, update each profile (for a restore drill, update only a copy):\n  chancery \
             profile pin --profile DIR --endpoint {}",
            self.endpoint
        )
    }
}
