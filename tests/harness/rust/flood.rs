//! Registers fleets of agents, faster than a cluster can take them.

use tokio::task::JoinHandle;

use crate::{
    agent::{Agent, OWNER, register_fleet},
    cluster::Cluster,
};

const FLEET: usize = 64;

/// Registrations that continue until this is dropped.
pub struct Flood(Vec<JoinHandle<()>>);

impl Flood {
    /// Starts `writers` tasks that register agents continuously. `name` prefixes the agents' names,
    /// and must be unique in the cluster.
    #[must_use]
    pub fn begin(cluster: &Cluster, name: &str, writers: usize) -> Self {
        let write = |writer: usize| {
            let operator = cluster.operator();
            let name = name.to_owned();
            tokio::spawn(async move {
                for number in 0.. {
                    let agents = (0..FLEET)
                        .map(|agent| {
                            let path = format!("{name}-{writer}-{number}/{agent}");
                            Agent::unregistered(&path, OWNER).spec()
                        })
                        .collect();
                    // Ignore errors: the overloaded cluster refuses some batches.
                    let _ = register_fleet(&operator, agents).await;
                }
            })
        };
        Self((0..writers).map(write).collect())
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}
