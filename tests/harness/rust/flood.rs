//! Registers fleets of agents, faster than a cluster can take them.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use chancery_client::{Client, v1};
use rcgen::{KeyPair, PublicKeyData as _};
use tokio::runtime::{Builder, Runtime};

use crate::{
    agent::{Agent, OWNER, register_fleet},
    cluster::Cluster,
    until::until,
};

const FLEET: usize = 64;

/// Registrations that continue until this is dropped.
pub struct Flood {
    /// A separate runtime for the tasks that register agents. They are always busy, so on the
    /// test's own runtime they would make the test's requests time out before reaching a node.
    runtime: Option<Runtime>,
    /// The number of fleets (batches of agents) that the cluster has accepted.
    registered: Arc<AtomicUsize>,
}

impl Flood {
    /// Starts `writers` tasks that register agents continuously. `name` prefixes the agents' names,
    /// and must be unique in the cluster.
    #[must_use]
    pub fn begin(cluster: &Cluster, name: &str, writers: usize) -> Self {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(2).enable_all().build().unwrap();
        let registered = Arc::<AtomicUsize>::default();
        for writer in 0..writers {
            // Enter the writers' runtime, because a client's connections run on the runtime in
            // which it is created.
            let _entered = runtime.enter();
            let prefix = format!("{name}-{writer}");
            runtime.spawn(write(cluster.operator(), prefix, registered.clone()));
        }
        Self {
            runtime: Some(runtime),
            registered,
        }
    }

    /// Waits until the cluster has registered `fleets` batches of agents. There is no overall
    /// timeout.
    ///
    /// # Panics
    /// When the cluster accepts no batch for a minute.
    pub async fn until_registered(&self, fleets: usize) {
        for count in 1..=fleets {
            until("the flood registered another fleet", || async {
                (self.registered.load(Ordering::Relaxed) >= count).then_some(())
            })
            .await;
        }
    }
}

async fn write(operator: Client, prefix: String, registered: Arc<AtomicUsize>) {
    let template = Agent::unregistered(&prefix, OWNER).spec();
    for fleet in 0..u64::MAX {
        // Generate a key for each agent, but no certificate. Certificates take so long to generate
        // that these tasks could not overload the cluster.
        let agent = |agent| v1::AgentSpec {
            id: format!("{}-{fleet}/{agent}", template.id),
            public_keys: vec![
                KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                    .unwrap()
                    .subject_public_key_info(),
            ],
            ..template.clone()
        };
        let agents = (0..FLEET).map(agent).collect();
        // Ignore errors, because the overloaded cluster refuses some fleets.
        if register_fleet(&operator, agents).await.is_ok() {
            registered.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}
