//! The SDK's example services, run as processes against a real node, and the Rust samples of the
//! guides.

use std::{
    error::Error,
    io::{Read, Write},
    net::TcpStream,
    path::Path,
    process::Command,
    time::Duration,
};

use chancery_client::{
    Client, DpopKey, Verifier, VerifierConfig, WorkloadRoots,
    v1::{self, subject::Subject},
};
use chancery_testing::{Process, free_port};
use chancery_tests::{
    agent::{AUDIENCE, Agent, OWNER, add_owner, mint, mint_request, register},
    chancery::{run, succeed},
    cluster::{Cluster, ISSUER},
    http,
    stop::suspend,
    until::until,
};
use rustix::process::Signal;
use rustls::pki_types::{CertificateDer, pem::PemObject};

/// A running example. It ends when this is dropped.
struct Example {
    _process: Process,
    address: String,
}

impl Example {
    /// Registers a service for `audience`, and starts the example `name` with its address,
    /// `arguments` and the service's profile.
    async fn start(cluster: &Cluster, name: &str, audience: &str, arguments: &[&str]) -> Self {
        let home = cluster.path();
        succeed(&home, &["service", "key", "shop", "--profile", "profile"]);
        let mut add = vec!["service", "add", "shop", "--audience", audience];
        add.extend(["--public-key", "shop/identity.pub", "--profile", "profile"]);
        succeed(&home, &add);
        let address = format!("127.0.0.1:{}", free_port());
        let process = Command::new(chancery_testing::example_binary(name))
            .arg(&address)
            .args(arguments)
            .arg("shop")
            .current_dir(home)
            .spawn()
            .map(Process)
            .unwrap();
        let example = Self {
            _process: process,
            address,
        };
        until("the example listened", || async {
            TcpStream::connect(&example.address).ok()
        })
        .await;
        example
    }

    /// The whole response to a request such as `GET /path`.
    fn send(&self, request: &str, token: Option<&str>) -> String {
        let header = token.map(|token| ("authorization", format!("Bearer {token}")));
        self.send_with(request, header.as_slice())
    }

    /// The whole response to a request with these headers.
    fn send_with(&self, request: &str, headers: &[(&str, String)]) -> String {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        let mut request = format!("{request} HTTP/1.1\r\nhost: shop\r\nconnection: close\r\n");
        for (name, value) in headers {
            request += &format!("{name}: {value}\r\n");
        }
        request += "\r\n";
        stream.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }
}

fn status(response: &str) -> u16 {
    response.split(' ').nth(1).unwrap().parse().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_example_service_answers_only_authorized_requests() {
    let cluster = Cluster::of(1).await;
    add_owner(&cluster.operator(), OWNER).await;
    let agent = Agent::unregistered("bearer", OWNER);
    let mut spec = agent.spec();
    spec.grants[0].bearer = true;
    register(&cluster.operator(), spec).await.unwrap();
    let client = agent.at(&cluster, &[0]);
    let request = v1::MintRequest {
        bearer: true,
        ..mint_request()
    };
    let token = client.mint(request).await.unwrap().token;
    let node = &cluster.nodes[0];
    let ledger = Example::start(&cluster, "ledger", AUDIENCE, &[&node.api()]).await;
    let balance = |token: Option<&str>| status(&ledger.send("GET /balance", token));
    let await_status = async |what: &str, expected: u16| {
        until(what, || async {
            (balance(Some(&token)) == expected).then_some(())
        })
        .await;
    };

    assert_eq!(balance(Some(&token)), 200);
    assert_eq!(balance(None), 401);
    let bound = mint(&client).await.unwrap().token;
    assert_eq!(balance(Some(&bound)), 401, "its certificate is missing");

    node.signal(Signal::STOP);
    await_status("the service failed closed", 503).await;
    node.signal(Signal::CONT);
    await_status("the service served again", 200).await;

    suspend(&cluster.operator(), Subject::Agent(agent.id.clone())).await;
    await_status("the suspended agent was refused", 401).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_example_mcp_server_points_clients_to_the_authorization_server() {
    let cluster = Cluster::of(1).await;
    let resource = "https://tools.example/mcp";
    let server = Example::start(&cluster, "mcp_server", resource, &[]).await;

    let refused = server.send("POST /mcp", None);
    assert_eq!(status(&refused), 401);
    let mut headers = refused.lines();
    let challenge = headers.find_map(|line| line.strip_prefix("www-authenticate: "));
    let origin = "resource_metadata=\"https://tools.example";
    let (_, path) = challenge.unwrap().split_once(origin).unwrap();
    let (path, _) = path.split_once('"').unwrap();

    let (_, metadata) = http::get(&server.address, path).unwrap();
    let metadata: serde_json::Value = serde_json::from_str(&metadata).unwrap();
    assert_eq!(metadata["resource"], resource);
    assert_eq!(metadata["authorization_servers"][0], ISSUER);
}

/// Mints a DPoP-bound token and builds its request headers, as in `docs/guides/delegate.md`.
async fn dpop_headers(client: &Client) -> Result<[(&'static str, String); 2], Box<dyn Error>> {
    let key = DpopKey::generate()?;
    let request = v1::MintRequest {
        audience: "https://ledger.example/v1".to_owned(),
        scopes: vec!["ledger:read".to_owned()],
        ..Default::default()
    };
    let token = client.mint_bound_to(&key, request).await?.token;
    let proof = key.proof("GET", "https://ledger.example/balance", Some(&token), None);
    let headers = [("authorization", format!("DPoP {token}")), ("dpop", proof)];
    Ok(headers)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_example_service_accepts_the_dpop_proof_of_the_guide_once() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "billing").await;
    let ledger = Example::start(&cluster, "ledger", AUDIENCE, &[&cluster.nodes[0].api()]).await;

    let headers = dpop_headers(&agent.at(&cluster, &[0])).await.unwrap();
    assert_eq!(status(&ledger.send_with("GET /balance", &headers)), 200);
    assert_eq!(status(&ledger.send_with("GET /balance", &headers)), 401);
}

/// Suspends an agent and waits for all verifiers, as in `docs/rust.md`.
async fn suspend_agent(profile: &Path, id: &str) -> Result<(), Box<dyn Error>> {
    let client = Client::from_profile(profile)?;
    let agent = v1::subject::Subject::Agent(id.to_owned());
    let request = v1::SuspendRequest {
        subject: Some(v1::Subject {
            subject: Some(agent),
        }),
        ..Default::default()
    };
    let command = client.suspend(request).reason("leaked key");
    command.wait(v1::Wait::Verifiers).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sample_of_the_guide_suspends_an_agent() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "billing").await;

    let profile = cluster.path().join("profile");
    suspend_agent(&profile, &agent.id).await.unwrap();
    let refused = mint(&agent.at(&cluster, &[0])).await.unwrap_err();
    assert_eq!(refused.reason(), Some("AGENT_SUSPENDED"), "{refused}");
}

/// Verifies a certificate chain and returns its agent's id, as in `docs/rust.md`.
async fn certified_agent_id(
    verifier: &Verifier,
    chain: &[CertificateDer<'_>],
    root_pem: &str,
) -> Result<String, Box<dyn Error>> {
    let roots = WorkloadRoots::from_pem(root_pem)?;
    let agent = verifier.verify_certificate(chain, &roots).await?;
    let id = agent.claims.sub.to_string();
    Ok(id)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_sample_of_the_guide_verifies_a_certificate() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "billing").await;
    let client = agent.at(&cluster, &[0]);
    let certified = until("the node certified the agent", || async {
        // Retried, because renewal skips a node that has not yet submitted its issuing CA key.
        let renew = ["workload-root", "renew", "--ca=ca", "--profile=profile"];
        let _ = run(&cluster.path(), &renew);
        client.certify(&[]).await.ok()
    })
    .await;
    let chain: Vec<_> = CertificateDer::pem_slice_iter(certified.chain.as_bytes())
        .collect::<Result<_, _>>()
        .unwrap();
    let verifier = Verifier::follow(&cluster.operator(), VerifierConfig::default());
    verifier.ready(Duration::from_secs(30)).await.unwrap();

    let id = certified_agent_id(&verifier, &chain, &certified.root).await;
    assert_eq!(id.unwrap(), agent.id);
}
