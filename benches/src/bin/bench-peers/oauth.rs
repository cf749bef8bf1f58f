//! Compares the OAuth endpoints with Keycloak's, and introspection with the gRPC method `Verify`.

use std::time::{Duration, Instant};

use chancery_benches::{
    keycloak::{Keycloak, TOKEN_PATH},
    load::sample,
    minimal::Minimal,
    ratio::{
        Bound::{AtLeast, AtMost},
        Ratio,
    },
    sample::{Comparison, Meter, Sample},
};
use chancery_client::Identity;
use chancery_tests::{
    agent::AUDIENCE,
    cluster::{Cluster, ISSUER},
    https::KeepAlive,
    node::LaunchOptions,
    oauth::{AssertingClient, TOKEN_FORM, keep_public_key},
    service::Service,
};
use futures::future::join_all;
use serde_json::Value;

use crate::{MINIMAL, OURS, clusters, turns};

const KEYCLOAK: &str = "Keycloak";
const TOKENS: &str = "OAuth tokens, private_key_jwt";
const BY_ASSERTION: &str = "Introspection, private_key_jwt";
const CHECKS: &str = "gRPC Verify, beside introspection";
const BY_CERTIFICATE: &str = "Introspection, mutual TLS";
const BY_CHECK_TOKEN: &str = "Introspection, check token";

/// The number of concurrent connections. Each has one request in flight.
const CONNECTIONS: usize = 8;
/// How long to load Keycloak before measuring it, so that the JVM's JIT compiler can optimize its
/// code.
const WARM_UP: Duration = Duration::from_secs(60);
const INTROSPECT: &str = "/oauth/introspect";
const ACTIVE: &str = "\"active\":true";

/// An HTTP request that a benchmark round sends repeatedly.
struct Load<'a> {
    server: &'a Server,
    path: &'a str,
    form: &'a str,
    client: Client<'a>,
    /// What every response must contain.
    expected: &'a str,
}

#[derive(Clone, Copy)]
enum Client<'a> {
    Assertion(&'a AssertingClient),
    Certificate(&'a Identity),
    Bearer(&'a str),
}

#[derive(Clone)]
struct Server {
    name: String,
    process: u32,
    address: String,
    root: String,
    /// How many requests each connection sends in a round. Chosen so that a round takes about a
    /// second.
    requests: usize,
    agent: AssertingClient,
    service: AssertingClient,
    /// The paths of the token endpoint and of the introspection endpoint.
    paths: [String; 2],
    token_form: &'static str,
}

#[tokio::main]
pub async fn compare(results: &mut Comparison) -> Vec<Ratio> {
    let (keycloak, clusters) = (Keycloak::start().await, clusters(1).await);
    let (mut servers, mut services) = (Vec::new(), Vec::new());
    for (name, cluster) in &clusters {
        services.push(Service::register(cluster, "ledger").await);
        servers.push(Server::of_node(name, cluster, services.last().unwrap()).await);
    }
    if let Some(keycloak) = &keycloak {
        let (server, began) = (Server::of_keycloak(keycloak), Instant::now());
        while began.elapsed() < WARM_UP {
            server.tokens().measure().await;
            server
                .introspections(&server.token_as_form().await)
                .measure()
                .await;
        }
        servers.push(server);
    } else {
        println!("  Keycloak is skipped: `kc.sh` is not on the PATH");
    }
    for server in turns(servers.len()).map(|turn| &servers[turn]) {
        results.add(TOKENS, &server.name, server.tokens().measure().await);
        let form = server.token_as_form().await;
        results.add(
            BY_ASSERTION,
            &server.name,
            server.introspections(&form).measure().await,
        );
    }
    let has_keycloak = keycloak.is_some();
    // Stop Keycloak, because its background work would disturb the remaining rounds.
    drop(keycloak);
    beside_verify(results, &clusters[0].1, &servers[0], &services[0]).await;

    let ratio = |name, meaning, bound, load, systems| {
        let rounds = results.pairs(load, systems).into_iter();
        Ratio::of(
            name,
            meaning,
            bound,
            rounds.map(|(it, by)| it.cpu_us / by.cpu_us),
        )
    };
    let mut ratios = vec![
        ratio(
            "introspection_mtls_cpu_per_minimal",
            "a node's CPU time for an introspection with mutual TLS / the minimal server's",
            AtMost(1.6),
            CHECKS,
            [BY_CERTIFICATE, MINIMAL],
        ),
        ratio(
            "introspection_mtls_cpu_per_verify",
            "the same / a node's for a unary gRPC `Verify`",
            AtMost(1.1),
            CHECKS,
            [BY_CERTIFICATE, OURS],
        ),
        ratio(
            "introspection_check_token_cpu_per_verify",
            "the same with a check token",
            AtMost(1.1),
            CHECKS,
            [BY_CHECK_TOKEN, OURS],
        ),
    ];
    if has_keycloak {
        ratios.extend([
            ratio(
                "oauth_token_cpu_keycloak_per_chancery",
                "Keycloak's CPU time for an ES256 token with `private_key_jwt` / a node's",
                AtLeast(14.0),
                TOKENS,
                [KEYCLOAK, OURS],
            ),
            ratio(
                "introspection_cpu_keycloak_per_chancery",
                "the same for an introspection, which the node also records",
                AtLeast(23.0),
                BY_ASSERTION,
                [KEYCLOAK, OURS],
            ),
        ]);
    }
    ratios
}

/// Measures three ways to validate the same token: introspection authenticated by mutual TLS,
/// introspection authenticated by a bearer token (a "check token"), and the gRPC method `Verify`.
/// The minimal server gets the same introspections.
async fn beside_verify(
    results: &mut Comparison,
    cluster: &Cluster,
    node: &Server,
    service: &Service,
) {
    let (form, identity) = (node.token_as_form().await, service.identity());
    let verify = format!("verify --connections {CONNECTIONS} --in-flight 1");
    let check_token = check_token(cluster, node).await;
    let running = Minimal::start(&LaunchOptions::default());
    let minimal = Server {
        name: MINIMAL.to_owned(),
        process: running.process(),
        address: running.address.clone(),
        root: running.root.clone(),
        ..node.clone()
    };
    let introspections = [
        (MINIMAL, &minimal, Client::Certificate(&identity)),
        (BY_CERTIFICATE, node, Client::Certificate(&identity)),
        (BY_CHECK_TOKEN, node, Client::Bearer(&check_token)),
    ];
    for turn in turns(introspections.len() + 1) {
        let (name, sample) = match introspections.get(turn) {
            Some(&(name, server, client)) => (
                name,
                Load {
                    client,
                    ..server.introspections(&form)
                }
                .measure()
                .await,
            ),
            None => (OURS, sample(cluster, &verify, Duration::from_secs(1))),
        };
        results.add(CHECKS, name, sample);
    }
}

/// Allows the agent `billing` to introspect tokens for [`AUDIENCE`]. Returns a check token: the
/// bearer token with which the agent authenticates its introspection requests.
async fn check_token(cluster: &Cluster, node: &Server) -> String {
    let put = [
        "audience",
        "put",
        AUDIENCE,
        "--agent",
        "billing",
        "--profile",
        "profile",
    ];
    cluster.build.succeed(&cluster.path(), &put);
    node.token("grant_type=client_credentials&resource=urn:chancery:checks")
        .await
}

impl Server {
    async fn of_node(name: &str, cluster: &Cluster, service: &Service) -> Self {
        let operator = cluster.operator();
        keep_public_key(&operator, &service.identity()).await;
        Self {
            name: name.to_owned(),
            process: cluster.nodes[0].pid().unwrap(),
            address: cluster.nodes[0].api(),
            root: cluster.root(),
            requests: 750,
            agent: AssertingClient::register(&operator, "billing").await,
            service: AssertingClient::new(&service.identity(), "ledger", ISSUER),
            paths: ["/oauth/token", INTROSPECT].map(str::to_owned),
            token_form: TOKEN_FORM,
        }
    }

    fn of_keycloak(keycloak: &Keycloak) -> Self {
        Self {
            name: KEYCLOAK.to_owned(),
            process: keycloak.process(),
            address: keycloak.address.clone(),
            root: keycloak.certificate.clone(),
            requests: 75,
            agent: keycloak.agent.clone(),
            service: keycloak.service.clone(),
            paths: [TOKEN_PATH.to_owned(), format!("{TOKEN_PATH}/introspect")],
            token_form: "grant_type=client_credentials",
        }
    }

    fn tokens(&self) -> Load<'_> {
        Load {
            server: self,
            path: &self.paths[0],
            form: self.token_form,
            client: Client::Assertion(&self.agent),
            // The base64url encoding of `{"alg":"ES256"`, with which every token's header begins.
            expected: "\"eyJhbGciOiJFUzI1Ni",
        }
    }

    fn introspections<'a>(&'a self, form: &'a str) -> Load<'a> {
        Load {
            server: self,
            path: &self.paths[1],
            form,
            client: Client::Assertion(&self.service),
            expected: ACTIVE,
        }
    }

    async fn token(&self, form: &str) -> String {
        let mut connection = KeepAlive::open(&self.address, &self.root, None).await;
        let (status, body) = connection
            .post(&self.paths[0], &self.agent.sign(form))
            .await;
        assert_eq!(status, 200, "{body}");
        let body: Value = serde_json::from_str(&body).unwrap();
        body["access_token"].as_str().unwrap().to_owned()
    }

    /// Gets a new token, and returns the form body of a request to introspect it.
    async fn token_as_form(&self) -> String {
        format!("token={}", self.token(self.token_form).await)
    }
}

impl Load<'_> {
    /// Measures one round of requests. Opening the connections and signing the client assertions
    /// happen first, and are not measured.
    async fn measure(&self) -> Sample {
        let (server, mut prepared) = (self.server, Vec::new());
        let (identity, headers) = match self.client {
            Client::Assertion(_) => (None, String::new()),
            Client::Certificate(identity) => (Some(identity), String::new()),
            Client::Bearer(token) => (None, format!("authorization: Bearer {token}\r\n")),
        };
        for _ in 0..CONNECTIONS {
            let forms = match self.client {
                Client::Assertion(client) => (0..server.requests)
                    .map(|_| client.sign(self.form))
                    .collect(),
                // Without an assertion to verify, a request takes a third of the time, so send
                // three times as many.
                _ => vec![self.form.to_owned(); 3 * server.requests],
            };
            prepared.push((
                KeepAlive::open(&server.address, &server.root, identity).await,
                forms,
            ));
        }
        let meter = Meter::start(&[server.process]);
        let post = async |(mut connection, forms): (KeepAlive, Vec<String>)| {
            let mut latencies = Vec::new();
            for form in forms {
                let sent = Instant::now();
                let (_, body) = connection
                    .try_post((self.path, &headers), &form)
                    .await
                    .unwrap();
                assert!(body.contains(self.expected), "{}: {body}", server.name);
                latencies.push(sent.elapsed());
            }
            latencies
        };
        meter.finish(join_all(prepared.into_iter().map(post)).await.concat())
    }
}
