//! The SPIFFE Workload API.

use std::{path::Path, process::Output, sync::Arc, time::Duration};

use chancery_client::SystemClock;
use serde_json::{Value, json};
use tokio::process::Command;

use super::node::{AUDIENCE, Endpoint, Node, tool, until, who};

const SCRIPT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/tests/spiffe_and_envoy/workload_api.py"
);

async fn python(socket: &Path, question: &[&str]) -> Output {
    let mut command = Command::new(tool("python/bin/python"));
    command.arg(SCRIPT).arg(socket).args(question);
    command.output().await.unwrap()
}

/// Runs a query with the Python client, and returns its result. It must succeed.
pub async fn ask(socket: &Path, question: &[&str]) -> Value {
    let output = python(socket, question).await;
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{question:?}: {said}");
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Runs a query with the Python client, and returns its error if it fails.
pub async fn refusal(socket: &Path, question: &[&str]) -> Option<String> {
    let output = python(socket, question).await;
    (!output.status.success()).then(|| String::from_utf8(output.stderr).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn programs_authenticate_with_svids_that_are_renewed_before_expiry() {
    let node = Node::start().await;
    let grant = "dns:billing.internal certificate ttl=8s";
    let agent = node.agent("billing", &[grant, "dns:* certificate"]);
    let endpoint = Endpoint::of(Some(&agent), None).await;

    let certificate = ask(&endpoint.socket, &["certificate"]).await;
    let expected = json!({
        "id": "spiffe://dev.internal/billing",
        "names": ["billing.internal"],
        "key_fits": true,
    });
    assert_eq!(certificate, expected);
    let keys = ask(&endpoint.socket, &["keys"]).await;
    let keys = keys.as_object().unwrap();
    assert!(!keys.is_empty() && keys.values().all(|is_p256| *is_p256 == true));

    let greeted = Command::new(tool("go-spiffe"))
        .env(
            "SPIFFE_ENDPOINT_SOCKET",
            format!("unix://{}", endpoint.socket.display()),
        )
        .output()
        .await
        .unwrap();
    let said = String::from_utf8_lossy(&greeted.stdout);
    assert_eq!(said, "hello spiffe://dev.internal/billing\n");

    let serials = ask(&endpoint.socket, &["renewals", "2"]).await;
    let serials = serials.as_array().unwrap();
    assert_eq!(serials.len(), 3);
    assert!(serials[0] != serials[1] && serials[1] != serials[2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn a_program_that_asks_before_the_cluster_answers_waits_and_gets_its_certificate() {
    let node = Node::start().await;
    let agent = node.agent("billing", &[]);
    let present = Arc::new(who(&agent).await);
    let endpoint = Endpoint::of(None, None).await;
    node.stop();

    let began = SystemClock::boot();
    let refused = refusal(&endpoint.socket, &["certificate"]).await.unwrap();
    assert!(refused.contains("no identity yet"), "{refused}");
    let waited = SystemClock::boot().since(began).unwrap();
    assert!(waited > Duration::from_secs(9), "it did not wait");

    let (socket, asked) = (endpoint.socket.clone(), ["certificate"]);
    let asking = tokio::spawn(async move { ask(&socket, &asked).await });
    node.restart().await;
    endpoint.agent.send_replace(Some(present));
    assert_eq!(asking.await.unwrap()["key_fits"], true);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn a_suspended_agent_gets_no_certificate_but_a_replacement_agent_does() {
    let node = Node::start().await;
    let agent = node.agent("billing", &["dns:billing.internal certificate ttl=8s"]);
    let endpoint = Endpoint::of(Some(&agent), None).await;
    ask(&endpoint.socket, &["certificate"]).await;

    node.chancery("suspend agent spiffe://dev.internal/billing --reason trial");
    let refused = until("the suspension was noticed", async || {
        refusal(&endpoint.socket, &["certificate"]).await
    });
    let refused = refused.await;
    assert!(refused.contains("AGENT_SUSPENDED"), "{refused}");

    let other = node.agent("reports", &[]);
    endpoint
        .agent
        .send_replace(Some(Arc::new(who(&other).await)));
    let certificate = until("the other agent was certified", async || {
        let output = python(&endpoint.socket, &["certificate"]).await;
        serde_json::from_slice::<Value>(&output.stdout).ok()
    });
    assert_eq!(certificate.await["id"], "spiffe://dev.internal/reports");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn a_jwt_svid_is_valid_only_for_its_audience_and_until_its_agent_is_suspended() {
    let node = Node::start().await;
    let agent = node.agent("billing", &["https://ledger.example/* ledger:* bearer"]);
    let service = node.service("ledger");
    let endpoint = Endpoint::of(Some(&agent), Some(&service)).await;

    // Python's library verifies it by the bundle, too.
    let svid = ask(&endpoint.socket, &["token", AUDIENCE]).await;
    assert_eq!(svid["id"], "spiffe://dev.internal/billing");
    let token = svid["token"].as_str().unwrap();
    let validated = ask(&endpoint.socket, &["validate", AUDIENCE, token]).await;
    assert_eq!(validated["id"], svid["id"]);
    let elsewhere = ["validate", "https://ledger.example/v2", token];
    assert!(refusal(&endpoint.socket, &elsewhere).await.is_some());

    node.chancery("suspend agent spiffe://dev.internal/billing --until verifiers --reason trial");
    let refused = refusal(&endpoint.socket, &["validate", AUDIENCE, token]).await;
    assert!(refused.unwrap().contains("not accepted"));
}
