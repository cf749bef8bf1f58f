//! Rust SDK clients whose only endpoint is a load balancer.

use std::time::{Duration, Instant};

use chancery_client::{Client, Config, Identity, RetryPolicy, Verifier, VerifierConfig};
use chancery_tests::{
    agent::{Agent, mint},
    cluster::Cluster,
    service::Service,
    until::until,
};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::watch,
};

/// Shorter than the 15 seconds after which keepalive pings end a silent connection.
const BEFORE_KEEPALIVE: Duration = Duration::from_secs(12);

/// A TCP load balancer in front of one node.
struct Balancer {
    address: String,
    freezes: watch::Sender<()>,
}

impl Balancer {
    async fn to(node: String) -> Self {
        // Listen on the node's own address, because its certificate is valid for no other.
        let (host, _) = node.rsplit_once(':').unwrap();
        let listener = TcpListener::bind((host, 0)).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let freezes = watch::Sender::new(());
        let announced = freezes.clone();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let mut server = TcpStream::connect(&node).await.unwrap();
                let mut freeze = announced.subscribe();
                tokio::spawn(async move {
                    tokio::select! {
                        biased;
                        _ = freeze.changed() => std::future::pending().await,
                        _ = copy_bidirectional(&mut client, &mut server) => {}
                    }
                });
            }
        });
        Self { address, freezes }
    }

    /// Makes the open connections silent, as if their node had frozen. New connections work.
    fn freeze_connections(&self) {
        self.freezes.send_replace(());
    }

    fn client(&self, cluster: &Cluster, identity: Identity) -> Client {
        let config = Config {
            endpoints: vec![self.address.clone()],
            root: cluster.root(),
            identity: Some(identity),
            retry: RetryPolicy {
                deadline: BEFORE_KEEPALIVE,
                ..RetryPolicy::default()
            },
        };
        Client::new(config).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mint_is_retried_on_a_new_connection_when_the_node_behind_a_balancer_freezes() {
    let cluster = Cluster::of(1).await;
    let balancer = Balancer::to(cluster.nodes[0].api()).await;
    let agent = Agent::register(&cluster, "billing").await;
    let client = balancer.client(&cluster, agent.identity());
    // One mint leaves the client on unary calls. Five in a row move it to a stream.
    for mints in [1, 5] {
        for _ in 0..mints {
            mint(&client).await.unwrap();
        }
        balancer.freeze_connections();
        mint(&client).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_with_a_deadline_shorter_than_one_attempt_leave_a_frozen_connection() {
    let cluster = Cluster::of(1).await;
    let balancer = Balancer::to(cluster.nodes[0].api()).await;
    let agent = Agent::register(&cluster, "billing").await;
    let client = balancer.client(&cluster, agent.identity());
    mint(&client).await.unwrap();

    balancer.freeze_connections();
    let hurried = client.with_retry(RetryPolicy {
        deadline: Duration::from_secs(1),
        ..RetryPolicy::default()
    });
    let minted = until("a mint succeeded", async || mint(&hurried).await.ok());
    tokio::time::timeout(BEFORE_KEEPALIVE, minted)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verifier_subscribes_on_a_new_connection_when_the_node_behind_a_balancer_freezes() {
    let cluster = Cluster::of(1).await;
    let balancer = Balancer::to(cluster.nodes[0].api()).await;
    let service = Service::register(&cluster, "ledger").await;
    let client = balancer.client(&cluster, service.identity());
    let verifier = Verifier::follow(&client, VerifierConfig::default());
    verifier.ready(Duration::from_secs(60)).await.unwrap();

    balancer.freeze_connections();
    let frozen = Instant::now();
    let updated = until("the node confirmed the verifier's view again", async || {
        let elapsed = frozen.elapsed();
        verifier.age().filter(|age| *age < elapsed)
    });
    tokio::time::timeout(BEFORE_KEEPALIVE, updated)
        .await
        .unwrap();
}
