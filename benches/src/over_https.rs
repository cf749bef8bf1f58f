//! What a token costs a node over HTTPS, as OAuth clients get it, beside the same token over gRPC.

use std::{
    future::Future,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use chancery_client::{Client, v1::token_service_client::TokenServiceClient};
use chancery_tests::{
    agent::{AUDIENCE, Agent, OWNER, add_owner, mint_request, register},
    chancery::succeed,
    cluster::{Cluster, ISSUER},
    https::KeepAlive,
    oauth::{BY_ASSERTION, TOKEN_FORM, assertion, keep_public_key},
};
use futures::future::join_all;

/// The number of connections, each of which sends requests sequentially.
const CONNECTIONS: usize = 8;
const REQUESTS: usize = 400;

/// A node, and an agent that may have tokens.
pub struct OverHttps {
    cluster: Cluster,
    agent: Agent,
}

impl OverHttps {
    /// Starts a node, and registers an agent that can mint over both gRPC and HTTPS.
    pub async fn begin() -> Self {
        let cluster = Cluster::of(1).await;
        // Use the same signature algorithm for gRPC and HTTPS.
        let put = ["audience", "put", AUDIENCE, "--algorithm", "ES256"];
        let profile = ["--profile", "profile"];
        succeed(&cluster.path(), &[&put[..], &profile].concat());
        add_owner(&cluster.operator(), OWNER).await;
        let agent = Agent::unregistered("billing", OWNER);
        // A client assertion provides no key to bind a token to, so allow bearer tokens.
        let mut spec = agent.spec();
        spec.grants.iter_mut().for_each(|grant| grant.bearer = true);
        register(&cluster.operator(), spec).await.unwrap();
        keep_public_key(&cluster.operator(), &agent.identity()).await;
        Self { cluster, agent }
    }

    /// The node's CPU time for a token by a call of gRPC, in microseconds.
    ///
    /// # Panics
    /// When a token is refused.
    pub async fn grpc_us(&self) -> f64 {
        let clients: Vec<Client> = (0..CONNECTIONS)
            .map(|_| self.agent.at(&self.cluster, &[0]))
            .collect();
        let call = async |client: &Client| {
            let channel = client.channel().unwrap();
            let mut service = TokenServiceClient::new(channel);
            for _ in 0..REQUESTS {
                service.mint(mint_request()).await.unwrap();
            }
        };
        self.cost_us(join_all(clients.iter().map(call))).await
    }

    /// The node's CPU time per token over HTTPS with a client certificate, in microseconds.
    ///
    /// # Panics
    /// When a token is refused.
    pub async fn certificate_us(&self) -> f64 {
        let identity = self.agent.identity();
        let forms = vec![vec![TOKEN_FORM.to_owned(); REQUESTS]; CONNECTIONS];
        self.forms_us(Some(&identity), forms).await
    }

    /// The node's CPU time per token over HTTPS with a client assertion, in microseconds.
    ///
    /// # Panics
    /// When a token is refused.
    pub async fn assertion_us(&self) -> f64 {
        let identity = self.agent.identity();
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        // A node refuses assertions of the second in which it started.
        let issued = now.as_secs() + 1;
        let form = || {
            let assertion = assertion(&identity, &self.agent.id, ISSUER, issued);
            format!("{TOKEN_FORM}{BY_ASSERTION}{assertion}")
        };
        let connection = || (0..REQUESTS).map(|_| form()).collect();
        let forms = (0..CONNECTIONS).map(|_| connection()).collect();
        self.forms_us(None, forms).await
    }

    async fn forms_us(
        &self,
        identity: Option<&chancery_client::Identity>,
        forms: Vec<Vec<String>>,
    ) -> f64 {
        let (api, root) = (self.cluster.nodes[0].api(), self.cluster.root());
        let connections = (0..CONNECTIONS).map(|_| KeepAlive::open(&api, &root, identity));
        let connections = join_all(connections).await;
        let post = async |(mut connection, forms): (KeepAlive, Vec<String>)| {
            for form in forms {
                let (status, body) = connection.post("/oauth/token", &form).await;
                assert_eq!(status, 200, "{body}");
            }
        };
        self.cost_us(join_all(connections.into_iter().zip(forms).map(post)))
            .await
    }

    /// Runs `work`, and returns the node's CPU time per request, in microseconds.
    async fn cost_us(&self, work: impl Future) -> f64 {
        let before = self.cpu_time().await;
        work.await;
        let used = self.cpu_time().await - before;
        used.as_secs_f64() * 1e6 / (CONNECTIONS * REQUESTS) as f64
    }

    async fn cpu_time(&self) -> Duration {
        let status = self.cluster.status(0).await.unwrap();
        status.cpu_time.unwrap().try_into().unwrap()
    }
}
