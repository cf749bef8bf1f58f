//! Agent activity reaches every node within seconds, and anomaly detection reports on it.

use std::{
    fs::{self, Permissions},
    net::IpAddr,
    os::unix::fs::PermissionsExt,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use axum::{Router, extract::State, routing::post};
use chancery_client::Identity;
use chancery_tests::{
    agent::{Agent, OWNER, mint, mint_request},
    chancery::{binary, json, succeed},
    cluster::{Cluster, TRUST_DOMAIN},
    enrolment::{keyless_agent, secret},
    https,
    https_server::HttpsServer,
    oauth::TOKEN_FORM,
    until::until,
};
use http::{HeaderMap, StatusCode};
use serde_json::Value;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

fn activity(cluster: &Cluster, position: usize, arguments: &[&str]) -> Value {
    let endpoint = cluster.nodes[position].api();
    let node = ["--profile", "profile", "--endpoint", &endpoint];
    json(
        &cluster.path(),
        &[&["activity"], arguments, &node[..]].concat(),
    )
}

/// An agent mints at two of three nodes. All three report its activity, even after a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_reports_an_agents_cluster_wide_activity() {
    let mut cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "billing").await;
    Agent::register(&cluster, "idle").await;
    for position in [0, 1] {
        let client = agent.at(&cluster, &[position]);
        for _ in 0..5 {
            mint(&client).await.unwrap();
        }
        let mut too_much = mint_request();
        too_much.scopes = vec!["mail:send".to_owned()];
        client.mint(too_much).await.unwrap_err();
    }
    let is_known = |cluster: &Cluster, position| {
        let of_agent = activity(cluster, position, &["billing"]);
        (of_agent["hour"] == 10 && of_agent["refused"] == 2).then_some(of_agent)
    };
    let known = until("the third node knew it", || async { is_known(&cluster, 2) }).await;
    let uses = known["uses"].as_array().unwrap();
    let used = |kind: &str| uses.iter().find(|it| it["kind"] == kind).unwrap();
    assert_eq!(used("grant")["minted"], 10, "{known}");
    assert_eq!(used("key")["held"], true, "{known}");
    assert_eq!(used("network")["name"], "127.0.0.0/24");

    // The cluster is less than an hour old, so no agent can be reported as unused for that long.
    let unused = activity(&cluster, 1, &["--unused", "1h"]);
    assert_eq!(unused, serde_json::json!([]));
    until("the idle agent was unused for long enough", || async {
        let unused = activity(&cluster, 1, &["--unused", "2s"]);
        let idle = format!("spiffe://{TRUST_DOMAIN}/idle");
        let mut agents = unused.as_array().unwrap().iter();
        agents.any(|agent| agent["agent"] == idle).then_some(())
    })
    .await;

    // SIGKILL keeps the node from saving its activity, so it must fetch it from its peers.
    cluster.nodes[2].kill();
    cluster.start(2).await;
    until("the third node had asked the others", || async {
        is_known(&cluster, 2)
    })
    .await;
}

/// Requests an OAuth token from the source IP address `from`. Returns the HTTP status.
async fn token_from(cluster: &Cluster, from: &str, position: usize, key: &Identity) -> u16 {
    let (from, api) = (
        from.parse::<IpAddr>().unwrap(),
        cluster.nodes[position].api(),
    );
    let request = ("/oauth/token", TOKEN_FORM);
    let answer = https::post_from(from, &api, &cluster.root(), Some(key), request).await;
    answer.status
}

/// The description of the anomaly finding for `signal`, if there is one.
fn finding(cluster: &Cluster, signal: &str) -> Option<String> {
    let findings = json(&cluster.path(), &["findings", "--profile", "profile"]);
    let mut findings = findings.as_array().unwrap().iter();
    let found = findings.find(|finding| finding["signal"] == signal)?;
    Some(found["what"].as_str().unwrap().to_owned())
}

/// An attacker mints with a copied key, at a different node than the legitimate program.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn use_of_an_instance_key_by_a_second_client_raises_a_finding() {
    let cluster = Cluster::of(3).await;
    let agent = keyless_agent(&cluster, "billing").await;
    let pod = Agent::unregistered("pod", OWNER);
    let key = pod.identity();
    let program = pod.at(&cluster, &[0]);
    let enrolment = secret(&cluster, &agent).await;
    program.enrol(&enrolment, "a pod").await.unwrap();
    // The legitimate program changes its source address once.
    assert_eq!(token_from(&cluster, "127.0.0.7", 0, &key).await, 200);
    let what = until("the second holder was found", || async {
        assert_eq!(token_from(&cluster, "127.0.0.8", 0, &key).await, 200);
        assert_eq!(token_from(&cluster, "127.0.0.9", 1, &key).await, 200);
        finding(&cluster, "two-places")
    })
    .await;
    assert!(
        what.contains("alternately from 127.0.0.8 and 127.0.0.9"),
        "{what}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn use_of_a_removed_agent_key_raises_a_finding() {
    let cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "billing").await;
    mint(&agent.at(&cluster, &[0])).await.unwrap();
    until("each node knew the key", || async {
        let known = activity(&cluster, 1, &["billing"]);
        (known["hour"] == 1).then_some(())
    })
    .await;
    succeed(
        &cluster.path(),
        &[
            "agent",
            "remove",
            "billing",
            "--reason",
            "a test",
            "--profile",
            "profile",
        ],
    );
    let what = until("the key's holder was found", || async {
        assert_eq!(
            token_from(&cluster, "127.0.0.9", 1, &agent.identity()).await,
            401
        );
        finding(&cluster, "former-key")
    })
    .await;
    assert!(what.contains("from 127.0.0.0/24"), "{what}");
}

/// Passes each webhook delivery's headers and body to the test.
type Deliveries = UnboundedSender<(HeaderMap, String)>;

/// A webhook receiver that fails the first delivery.
async fn receive(
    State((got, taken)): State<(Deliveries, Arc<AtomicBool>)>,
    headers: HeaderMap,
    body: String,
) -> StatusCode {
    if !taken.swap(true, Ordering::Relaxed) {
        return StatusCode::SERVICE_UNAVAILABLE;
    }
    got.send((headers, body)).unwrap();
    StatusCode::NO_CONTENT
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn findings_reach_the_webhook_signed_and_are_retried_after_a_failure() {
    const KEY: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    let cluster = Cluster::of(1).await;
    Agent::register(&cluster, "billing").await;
    let slow = ["slow", "billing", "--for", "1h", "--profile", "profile"];
    succeed(&cluster.path(), &slow);
    let server = HttpsServer::bind().await;
    let url = format!("{}/hook", server.url);
    let (got, mut findings) = unbounded_channel();
    let hook = Router::new().route("/hook", post(receive));
    let serving = server.root.clone();
    let serving = (
        serving,
        server.serve(hook.with_state((got, Arc::default()))),
    );
    let directory = cluster.path();
    fs::write(directory.join("roots.pem"), &serving.0).unwrap();
    fs::write(directory.join("hook.key"), KEY).unwrap();
    fs::set_permissions(directory.join("hook.key"), Permissions::from_mode(0o600)).unwrap();
    let mut follow = Command::new(binary())
        .args([
            "findings",
            "--follow",
            "--profile",
            "profile",
            "--webhook",
            &url,
        ])
        .args(["--webhook-key", "hook.key", "--webhook-roots", "roots.pem"])
        .current_dir(&directory)
        .spawn()
        .unwrap();
    let (headers, body) = findings.recv().await.unwrap();
    let validate = standardwebhooks::Webhook::new(KEY).unwrap();
    validate.verify(body.as_bytes(), &headers).unwrap();
    validate
        .verify(body.replace("billing", "mailing").as_bytes(), &headers)
        .unwrap_err();
    let finding: Value = serde_json::from_str(&body).unwrap();
    assert_eq!(finding["class_uid"], 2004);
    assert!(
        finding["message"]
            .as_str()
            .unwrap()
            .contains("/billing is slowed"),
        "{finding}"
    );
    follow.kill().unwrap();
    follow.wait().unwrap();
    serving.1.abort();
}
