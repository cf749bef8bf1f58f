//! The load tester behind `chancery bench`: measures throughput, latency and the nodes' resource use.
//!
//! The requests are the same as real clients send: they use TLS, each connection has its own key,
//! and every mint is written to the issuance log. Each run registers temporary agents.

#![forbid(unsafe_code)]

mod fleet;
mod load;
mod load_setup;
mod nodes;
mod pipeline;
mod sender;
mod streamed;
mod tally;

use chancery_admin::{ClusterAccess, Failure, Notes};

use crate::{load_setup::LoadSetup, nodes::Nodes};

pub use self::{
    fleet::{default_fleet_rate, run_fleet},
    load::{LoadSchedule, Measurement, Report},
    sender::Workload,
};

/// Why a load test has no useful result.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("{failed} of {total} connections failed; the first error was: {reason}")]
    Connect {
        failed: usize,
        total: usize,
        reason: String,
    },
    #[error("every request failed; the first failure reason is {reason}")]
    NoResponse { reason: String },
    /// Preparing the cluster or the measurement failed.
    #[error(transparent)]
    Failed(#[from] Failure),
}

impl From<LoadError> for Failure {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Connect { .. } => Self::refused(error).next(
                "check the nodes' logs; a node's open file limit also limits its connections",
            ),
            LoadError::NoResponse { .. } => Self::refused(error),
            LoadError::Failed(failure) => failure,
        }
    }
}

/// Runs a workload on `connections` connections, with `in_flight` concurrent requests on each.
pub async fn run(
    cluster: &ClusterAccess,
    work: Workload,
    connections: u32,
    in_flight: u32,
    plan: &LoadSchedule,
    notes: Notes,
) -> Result<Measurement, LoadError> {
    let setup = LoadSetup::prepare(cluster, plan.whole()).await?;
    let senders = sender::senders(work, &setup, connections, in_flight).await?;
    Ok(load::run(senders, plan, &Nodes::of(cluster)?, notes).await?)
}
