//! The servers that are counted, and their loads.

use std::{cell::Cell, fs, time::Duration};

use chancery_client::{Client, RetryPolicy};
use chancery_tests::{
    agent::{AUDIENCE, Agent, OWNER, mint, register},
    chancery::succeed,
    cluster::Cluster,
    https::KeepAlive,
    network::Network,
    node::{LaunchOptions, Node},
    service::Service,
    until::until,
};
use futures::{StreamExt as _, stream};
use tokio::sync::Mutex;

use super::{Profile, callgrind::Callgrind};
use crate::{
    check_caller::{CheckCaller, CheckForm},
    minimal::Minimal,
    mint_caller::{MintCaller, Transport},
};

/// How many requests are counted. Half as many warm the server up.
const MINTS: u32 = 256;
const CHECKS: u32 = 256;
const WRITES: u32 = 64;
/// The time for work that follows a response, such as writing the issuance log.
const DEFERRED: Duration = Duration::from_millis(200);
/// How long the background work of idle servers is counted.
const IDLE: Duration = Duration::from_secs(2);
/// The number of threads that serve clients. It is fixed, because idle threads look for work.
const THREADS: &str = "2";

/// Server processes whose work is added up.
#[derive(Default)]
pub struct CountedServers(Vec<Callgrind>);

impl CountedServers {
    /// Starts the minimal server.
    #[must_use]
    pub fn minimal() -> (Self, Minimal) {
        let mut options = LaunchOptions::default();
        options
            .environment
            .insert("TOKIO_WORKER_THREADS", THREADS.into());
        let counters = Callgrind::prepare(&mut options);
        (Self(vec![counters]), Minimal::start(&options))
    }

    /// The cost of a mint by `client`.
    pub async fn mint(
        &mut self,
        client: Client,
        transport: Transport,
        in_flight: usize,
    ) -> Profile {
        let caller = MintCaller::connect(with_long_timeouts(&client), transport).await;
        self.count(MINTS, in_flight, || caller.mint()).await
    }

    /// The cost of a check by `client`.
    pub async fn check(&mut self, client: &Client, token: &str, form: CheckForm) -> Profile {
        let caller = CheckCaller::connect(client, token, form).await;
        self.count(CHECKS, 1, || caller.check()).await
    }

    /// The cost of an introspection on `connection`.
    pub async fn introspect(&mut self, connection: KeepAlive, token: &str) -> Profile {
        let (connection, form) = (&Mutex::new(connection), &format!("token={token}"));
        let is_active = || async move {
            let mut connection = connection.lock().await;
            let (_, body) = connection.post("/oauth/introspect", form).await;
            body.contains("\"active\":true").then_some(())
        };
        // A node may lose its read lease while Callgrind writes its counts.
        let introspect = || until("the token was active", is_active);
        self.count(CHECKS, 1, introspect).await
    }

    fn prepare_node(&mut self, node: &mut Node) {
        let rest = fs::read_to_string(node.configuration()).unwrap();
        let configuration = format!("api_threads = {THREADS}\n{rest}");
        fs::write(node.configuration(), configuration).unwrap();
        self.0.push(Callgrind::prepare(node.place()));
    }

    /// The mean cost of `request`. What idle servers do in the same time is subtracted, because
    /// that depends on the machine's speed.
    async fn count<F: Future<Output = ()>>(
        &mut self,
        requests: u32,
        in_flight: usize,
        request: impl Fn() -> F,
    ) -> Profile {
        let request = &request;
        let repeat =
            |times: u32| stream::iter(0..times).for_each_concurrent(in_flight, move |_| request());
        // Counting starts before the warm-up, during which Valgrind translates the code.
        self.reset().await;
        repeat(requests / 2).await;
        self.reset().await;
        repeat(requests).await;
        tokio::time::sleep(DEFERRED).await;
        let busy = self.take();
        // This waits until the servers have recovered from the pause.
        request().await;
        self.reset().await;
        tokio::time::sleep(IDLE).await;
        let (mut profile, share) = (Profile::default(), 1.0 / f64::from(requests));
        for ((busy, busy_seconds), (idle, idle_seconds)) in busy.into_iter().zip(self.take()) {
            let total = busy.total(|_| true);
            assert!(
                total.figures().iter().all(|it| *it >= 1.0),
                "a counter saw nothing, as with a stripped or static binary: {total:?}"
            );
            profile.add_scaled(&busy, share);
            profile.add_scaled(&idle, -share * busy_seconds / idle_seconds);
        }
        profile
    }

    async fn reset(&mut self) {
        tokio::time::sleep(DEFERRED).await;
        self.0.iter_mut().for_each(Callgrind::reset);
    }

    fn take(&mut self) -> Vec<(Profile, f64)> {
        self.0.iter_mut().map(Callgrind::take).collect()
    }
}

/// A cluster with one voter. More voters would hold elections, because Callgrind delays heartbeats.
pub struct CountedCluster {
    cluster: Cluster,
    servers: CountedServers,
    agent: Agent,
    registered: Cell<u32>,
}

impl CountedCluster {
    /// Starts the leader and this many learners, and registers an agent.
    pub async fn start(learners: usize) -> Self {
        let mut servers = CountedServers::default();
        let (network, settings) = (Network::loopback(), ["--jwks-max-age", "1s"]);
        let mut cluster =
            Cluster::create_on(network, &settings, |it| servers.prepare_node(it)).await;
        for _ in 0..learners {
            cluster.join_as(|it| servers.prepare_node(it)).await;
        }
        let agent = Agent::register(&cluster, "billing").await;
        let put =
            format!("audience put {AUDIENCE} --algorithm ES256 --profile profile --timeout 60s");
        succeed(&cluster.path(), &Vec::from_iter(put.split(' ')));
        Self {
            cluster,
            servers,
            agent,
            registered: Cell::new(0),
        }
    }

    /// The cost of an ES256 token.
    pub async fn mint(&mut self, transport: Transport, in_flight: usize) -> Profile {
        let client = self.agent.at(&self.cluster, &[0]);
        self.servers.mint(client, transport, in_flight).await
    }

    /// A valid token.
    pub async fn token(&self) -> String {
        let client = with_long_timeouts(&self.agent.at(&self.cluster, &[0]));
        mint(&client).await.unwrap().token
    }

    /// The cost of checking the claims of `token`.
    pub async fn check(&mut self, token: &str, form: CheckForm) -> Profile {
        (self.servers)
            .check(&self.cluster.operator(), token, form)
            .await
    }

    /// The cost of introspecting `token` with mutual TLS.
    pub async fn introspect(&mut self, token: &str) -> Profile {
        let identity = Service::register(&self.cluster, "ledger").await.identity();
        // The token is bound to a certificate.
        let update = "service update ledger --checks binding --profile profile --timeout 60s";
        succeed(&self.cluster.path(), &Vec::from_iter(update.split(' ')));
        let (address, root) = (self.cluster.nodes[0].api(), self.cluster.root());
        let connection = KeepAlive::open(&address, &root, Some(&identity)).await;
        self.servers.introspect(connection, token).await
    }

    /// The cost to all nodes of a durable registration through the last node.
    pub async fn write(&mut self, in_flight: usize) -> Profile {
        let last = self.cluster.nodes.len() - 1;
        let operator = with_long_timeouts(&self.cluster.operator_at(last));
        let registered = &self.registered;
        let write = || async {
            let number = registered.replace(registered.get() + 1);
            let agent = Agent::unregistered(&format!("worker-{number}"), OWNER);
            register(&operator, agent.spec()).await.unwrap();
        };
        self.servers.count(WRITES, in_flight, write).await
    }
}

/// A client that does not mistake a server under Callgrind for a failed one.
fn with_long_timeouts(client: &Client) -> Client {
    client.with_retry(RetryPolicy {
        deadline: Duration::from_secs(60),
        try_timeout: Duration::from_secs(30),
        ..RetryPolicy::default()
    })
}
