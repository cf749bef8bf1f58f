//! The cluster, and the clients that use it.

use std::{path::Path, sync::Arc};

use chancery_client::{Client, Identity, meta, v1};
use chancery_tests::{
    agent::{AUDIENCE, Agent, OWNER, add_owner, register},
    chancery::succeed,
    cluster::{Cluster, long_retries},
    spans::SHORT,
};
use tokio::task::JoinSet;

use crate::Run;

/// Limits that are small here and large in production, so that an hour shows what a month would: a
/// snapshot every few minutes, segments of records that end and are deleted, and parts of the audit
/// log that are deleted.
const CONFIGURATION: &str = "snapshot_every = 5000\nhistory_mib = 8\n\n[records]\n\
                             segment_bytes = 4194304\nkeep_bytes = 16777216\n";
/// The number of agents that are suspended, resumed and restricted all the time.
const CHURNING_AGENTS: usize = 20;
/// The grant set of the agents that are repeatedly suspended and resumed.
pub const GRANT_SET: &str = "ledgers";
/// The number of registrations at a time.
const AT_A_TIME: usize = 16;

/// An agent with its client and its certificate's digest.
pub struct Caller {
    pub agent: Agent,
    pub client: Client,
    pub certificate: Vec<u8>,
}

/// The cluster and all clients.
pub struct Rig {
    pub cluster: Cluster,
    /// The agents that mint. Each prefers another node.
    pub steady: Vec<Arc<Caller>>,
    pub fickle: Vec<Arc<Caller>>,
    /// The key of a service, `shop`.
    shop: Agent,
    /// The key of an operator that is only an auditor.
    pub auditor: Agent,
}

impl Rig {
    pub async fn set_up(run: &Run) -> Self {
        let mut cluster = Cluster::of(3).await;
        succeed(
            &cluster.path(),
            &[
                &["settings", "set", "--profile", "profile"],
                &SHORT[..],
                &["--epoch", "30s", "--reason", "a long run"],
            ]
            .concat(),
        );
        for position in 0..cluster.nodes.len() {
            let node = &mut cluster.nodes[position];
            assert_eq!(node.stop(), Some(0));
            let text = std::fs::read_to_string(node.configuration()).unwrap();
            std::fs::write(node.configuration(), text + CONFIGURATION).unwrap();
            node.spawn();
            cluster.serving(position).await;
        }
        let operator = cluster.operator();
        add_owner(&operator, OWNER).await;
        put_grant_set(&operator, &["ledger:*"]).await.unwrap();
        let shop = Agent::unregistered("shop", OWNER);
        let auditor = Agent::unregistered("auditor", OWNER);
        enrol(&operator, &shop, &auditor).await;
        let steady = register_all(&cluster, "steady", run.agents, &[]).await;
        let fickle = register_all(&cluster, "fickle", CHURNING_AGENTS, &[GRANT_SET]).await;
        // A node that has applied this change has also applied all registrations.
        let last = put_grant_set(&operator, &["ledger:*", "ledger:read"]).await;
        let last = last.unwrap().committed.unwrap().consistency_token;
        for position in 0..cluster.nodes.len() {
            let operator = operator_at(&cluster, position);
            is_known(&operator, &fickle[0].agent.id, &last)
                .await
                .unwrap();
        }
        Self {
            cluster,
            steady,
            fickle,
            shop,
            auditor,
        }
    }

    /// The service's client at one node.
    pub fn shop_at(&self, position: usize) -> Client {
        self.shop.at(&self.cluster, &[position])
    }

    /// The service's key and certificate.
    pub fn shop(&self) -> Identity {
        self.shop.identity()
    }

    /// Saves the nodes' logs beside the samples.
    pub fn keep_logs(&self, out: &Path) {
        for node in &self.cluster.nodes {
            let name = format!("{}.log", node.name);
            let _ = std::fs::copy(node.log(), out.join(name));
        }
    }
}

/// The indexes of the three nodes, rotated to start at `first` modulo 3.
pub fn beginning_with(first: usize) -> [usize; 3] {
    [first % 3, (first + 1) % 3, (first + 2) % 3]
}

/// A client with the first operator's identity that calls one node, with long retries.
pub fn operator_at(cluster: &Cluster, position: usize) -> Client {
    cluster.client(
        &[position],
        Some(cluster.operator_identity()),
        long_retries(),
    )
}

/// Replaces the scopes of the grant set.
///
/// # Errors
/// Returns the SDK's error if the call fails.
pub async fn put_grant_set(
    operator: &Client,
    scopes: &[&str],
) -> Result<v1::PutGrantSetResponse, chancery_client::Error> {
    let request = v1::PutGrantSetRequest {
        meta: meta("a long run")?,
        name: GRANT_SET.to_owned(),
        grants: vec![v1::Grant {
            audience: "https://ledger.example/*".to_owned(),
            scopes: scopes.iter().map(|scope| (*scope).to_owned()).collect(),
            ..v1::Grant::default()
        }],
        keep_held: false,
    };
    operator.put_grant_set(request).await
}

async fn enrol(operator: &Client, shop: &Agent, auditor: &Agent) {
    let service = v1::AddServiceRequest {
        meta: meta("a long run").unwrap(),
        name: "shop".to_owned(),
        audiences: vec![AUDIENCE.to_owned()],
        public_keys: vec![shop.identity().public_key().to_vec()],
        ..Default::default()
    };
    operator.add_service(service).await.unwrap();
    let auditor = v1::AddOperatorRequest {
        meta: meta("a long run").unwrap(),
        name: "auditor".to_owned(),
        roles: vec![v1::Role::Auditor.into()],
        public_keys: vec![auditor.identity().public_key().to_vec()],
        expires_at: 0,
        owners: Vec::new(),
    };
    operator.add_operator(auditor).await.unwrap();
}

/// Registers many agents, and returns them.
async fn register_all(
    cluster: &Cluster,
    name: &str,
    count: usize,
    grant_sets: &[&str],
) -> Vec<Arc<Caller>> {
    let operator = cluster.operator();
    let mut under_way = JoinSet::new();
    let mut callers = Vec::new();
    for number in 0..count {
        if under_way.len() == AT_A_TIME {
            under_way.join_next().await.unwrap().unwrap();
        }
        let agent = Agent::unregistered(&format!("{name}/{number}"), OWNER);
        let mut spec = agent.spec();
        if !grant_sets.is_empty() {
            spec.grants.clear();
            spec.grant_sets = grant_sets.iter().map(|set| (*set).to_owned()).collect();
        }
        let operator = operator.clone();
        under_way.spawn(async move { register(&operator, spec).await.unwrap() });
        callers.push(Arc::new(caller(cluster, agent, number)));
    }
    under_way.join_all().await;
    callers
}

/// A caller whose preferred node is selected by `number`.
pub fn caller(cluster: &Cluster, agent: Agent, number: usize) -> Caller {
    Caller {
        client: agent.at(cluster, &beginning_with(number)),
        certificate: agent
            .identity()
            .certificate_thumbprint()
            .as_bytes()
            .to_vec(),
        agent,
    }
}

/// Waits until a node's state is at least as new as `min_revision`, and reads the agent `id` there.
///
/// # Errors
/// Returns the SDK's error if the call fails.
pub async fn is_known(
    operator: &Client,
    id: &str,
    min_revision: &str,
) -> Result<v1::GetResponse, chancery_client::Error> {
    let request = v1::GetRequest {
        id: id.to_owned(),
        min_revision: min_revision.to_owned(),
    };
    operator.get_agent(request).await
}
