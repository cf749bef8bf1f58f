//! OAuth clients behind the two load balancers of `examples/load-balancer`.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicUsize, Ordering},
};

use chancery_tests::{
    agent::Agent,
    balancer::Balancer,
    cluster::Cluster,
    https::{self, KeepAlive},
    oauth::{AssertingClient, TOKEN_FORM},
    tls,
    until::until,
};
use tokio::task::{JoinSet, block_in_place};

const CLIENTS: usize = 12;
const TOKEN: &str = "/oauth/token";

/// Clients that request tokens on persistent connections, and never retry.
#[derive(Default)]
struct Load {
    tokens: Arc<AtomicUsize>,
    is_over: Arc<AtomicBool>,
    clients: JoinSet<Vec<String>>,
}

impl Load {
    /// Starts `CLIENTS` clients that request tokens through `balancer`. `host` is the `name:port`
    /// that they ask for, and the server's certificate must have that name.
    async fn start(balancer: &Balancer, host: &str, client: &AssertingClient) -> Self {
        let mut load = Self::default();
        for _ in 0..CLIENTS {
            let (address, host, client) =
                (balancer.address.clone(), host.to_owned(), client.clone());
            let (tokens, is_over) = (load.tokens.clone(), load.is_over.clone());
            let tls = tls::config(&balancer.root, None, &[]);
            load.clients.spawn(async move {
                let (mut failures, mut kept) = (Vec::new(), None);
                while !is_over.load(Ordering::SeqCst) {
                    let request = async {
                        let mut connection = match kept.take() {
                            Some(connection) => connection,
                            None => KeepAlive::connect(&address, &host, tls.clone()).await?,
                        };
                        let answer = connection
                            .try_post((TOKEN, ""), &client.sign(TOKEN_FORM))
                            .await?;
                        kept = Some(connection).filter(|it| !it.is_closing);
                        std::io::Result::Ok(answer)
                    };
                    match request.await {
                        Ok((200, _)) => drop(tokens.fetch_add(1, Ordering::SeqCst)),
                        failure => failures.push(format!("{failure:?}")),
                    }
                }
                failures
            });
        }
        load.progress().await;
        load
    }

    async fn progress(&self) {
        let goal = self.tokens.load(Ordering::SeqCst) + 50 * CLIENTS;
        until("the clients got more tokens", async || {
            (self.tokens.load(Ordering::SeqCst) > goal).then_some(())
        })
        .await;
    }

    async fn failures(self) -> Vec<String> {
        self.progress().await;
        self.is_over.store(true, Ordering::SeqCst);
        self.clients.join_all().await.concat()
    }
}

/// Stops a follower under load, restarts it and kills it. Returns the failures during the kill.
async fn stop_and_kill(cluster: &mut Cluster, balancer: &Balancer, host: &str) -> Vec<String> {
    let client = AssertingClient::register(&cluster.operator(), "billing").await;
    let follower = (cluster.leader(&[0, 1, 2]).await + 1) % 3;
    let load = Load::start(balancer, host, &client).await;
    assert_eq!(block_in_place(|| cluster.nodes[follower].stop()), Some(0));
    load.progress().await;
    cluster.start(follower).await;
    assert_eq!(load.failures().await, [""; 0], "during a restart");

    let load = until("the restarted node had clients again", async || {
        let minted = || {
            cluster.nodes[follower]
                .metrics()
                .sum("chancery_mints_total")
        };
        let (before, load) = (minted(), Load::start(balancer, host, &client).await);
        load.progress().await;
        (minted() > before).then_some(load)
    })
    .await;
    cluster.nodes[follower].kill();
    load.failures().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn behind_haproxy_only_requests_on_a_killed_nodes_connections_fail() {
    let mut cluster = Cluster::of(3).await;
    let balancer = Balancer::haproxy(&cluster).await;
    let host = "chancery.test.example:443";
    let agent = Agent::register(&cluster, "with-certificate").await;
    let tls = tls::config(&balancer.root, Some(&agent.identity()), &[]);
    let mut mutual = KeepAlive::connect(&balancer.address, host, tls)
        .await
        .unwrap();
    assert_eq!(mutual.post(TOKEN, TOKEN_FORM).await.0, 200);
    drop(mutual);

    let failures = stop_and_kill(&mut cluster, &balancer, host).await;
    assert!(failures.len() <= CLIENTS, "{failures:?}");
    assert!(
        failures.iter().all(|it| it.starts_with("Err")),
        "{failures:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn behind_nginx_with_a_public_certificate_no_request_fails() {
    let mut cluster = Cluster::of(3).await;
    let balancer = Balancer::nginx(&cluster).await;
    let (address, root) = (&balancer.address, &balancer.root);
    for path in [
        "/.well-known/jwks.json",
        "/.well-known/openid-configuration",
    ] {
        assert_eq!(https::get(address, root, None, path).await.status, 200);
    }
    // The node must answer this request with "did not authenticate". That shows that a request
    // without credentials does not get the proxy's identity, and that nginx forwards a large
    // `baggage` (tracing) header.
    let baggage = format!("baggage: {}\r\n", "a".repeat(8 * 1024));
    let refused = https::post_with(address, root, None, (TOKEN, &baggage), TOKEN_FORM).await;
    assert!(
        refused.body.contains("did not authenticate"),
        "{}",
        refused.body
    );

    let failures = stop_and_kill(&mut cluster, &balancer, address).await;
    assert_eq!(failures, [""; 0]);
}
