//! A node with many agents, which are written into its database while it is stopped.

use std::time::Duration;

use chancery_authority::{AgentRecord, AgentSpec};
use chancery_consensus::{DirectoryIdentity, prefill};
use chancery_credential::{KeyThumbprint, Revision};
use chancery_tests::{
    agent::{OWNER, add_owner},
    chancery::succeed,
    cluster::{Cluster, TRUST_DOMAIN},
};
use fastrand::Rng;

use crate::resident::resident_bytes;

const GRANT_SET: &str = "base";
/// How long the node may take to start, since it reads all agents first.
const START: Duration = Duration::from_secs(900);

/// A cluster of one node with many agents.
pub struct Crowded {
    /// The cluster.
    pub cluster: Cluster,
}

impl Crowded {
    /// Creates a node with this many agents. Each has an id of 60 bytes and a key of its own; all
    /// have the same owner and the same grant set.
    ///
    /// # Panics
    /// When the node does not serve after its restart.
    pub async fn with(agents: u32) -> Self {
        Self::fill(Cluster::of(1).await, agents).await
    }

    /// Like [`Self::with`], for an existing cluster of one node.
    ///
    /// # Panics
    /// When the node does not serve after its restart.
    pub async fn fill(mut cluster: Cluster, agents: u32) -> Self {
        add_owner(&cluster.operator(), OWNER).await;
        let grant = ["--grant", "https://ledger.example/* ledger:*"];
        let put = [&["grant-set", "put", GRANT_SET][..], &grant].concat();
        succeed(
            &cluster.path(),
            &[&put[..], &["--profile", "profile"]].concat(),
        );
        cluster.nodes[0].stop();
        let data = cluster.nodes[0].directory().join("data");
        let identity = DirectoryIdentity::of_directory(&data).unwrap().unwrap();
        prefill(&data, &identity, crowd(agents)).unwrap();
        cluster.spawn(0);
        let crowded = Self { cluster };
        crowded.serves().await;
        crowded
    }

    async fn serves(&self) {
        let serving = async {
            while !self
                .cluster
                .status(0)
                .await
                .is_ok_and(|status| status.fresh)
            {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::time::timeout(START, serving).await.unwrap();
        self.cluster.serving(0).await;
    }

    /// The resident memory of the node's process, in bytes.
    ///
    /// # Panics
    /// When the node is not running.
    #[must_use]
    pub fn resident_bytes(&self) -> f64 {
        resident_bytes(&self.cluster.nodes[0].pid().unwrap().to_string())
    }
}

fn crowd(agents: u32) -> impl Iterator<Item = AgentRecord> {
    let mut rng = Rng::with_seed(u64::from(agents));
    (0..agents).map(move |number| {
        let mut key = [0; 32];
        for part in key.chunks_mut(8) {
            part.copy_from_slice(&rng.u64(..).to_be_bytes());
        }
        let path = format!("fleet/of-the-warehouse/worker-{number:08}");
        let id = format!("spiffe://{TRUST_DOMAIN}/{path}").parse().unwrap();
        let key = KeyThumbprint::from_bytes(key);
        // Each agent gets its own terms, like one that is read from the database.
        let mut spec = AgentSpec::new(id, OWNER.parse().unwrap(), key);
        spec.terms_mut().grant_sets = [GRANT_SET.parse().unwrap()].into();
        AgentRecord {
            spec,
            registered_at: Revision(1),
            changed_at: Revision(1),
            templates: Box::default(),
        }
    })
}
