//! Two clusters whose trust domains accept each other's workloads (SPIFFE Federation).

use std::{
    io::{BufRead as _, BufReader},
    path::Path,
    process::{Command, Output, Stdio},
};

use chancery_testing::{Process, free_port};
use serde_json::Value;

use super::{
    envoy::{AGENT, Envoy, SERVICE, get, service},
    node::{AUDIENCE, Endpoint, Node, tool, until},
    workload_api::{ask, refusal},
};

const HERE: &str = "here.example";
const THERE: &str = "there.example";

/// A command that runs the go-spiffe peer against this workload agent.
fn peer(endpoint: &Endpoint, arguments: &[&str]) -> Command {
    let mut command = Command::new(tool("peer"));
    let socket = format!("unix://{}", endpoint.socket.display());
    command
        .args(arguments)
        .env("SPIFFE_ENDPOINT_SOCKET", socket);
    command
}

/// Starts a go-spiffe server that gets its identity from `endpoint` and accepts clients from
/// `trust_domain`. Returns the process and its URL.
fn serve(endpoint: &Endpoint, trust_domain: &str) -> (Process, String) {
    let mut command = peer(endpoint, &["serve", trust_domain]);
    let mut process = Process::start(command.stdout(Stdio::piped()));
    let mut url = String::new();
    BufReader::new(process.stdout.take().unwrap())
        .read_line(&mut url)
        .unwrap();
    (process, url.trim().to_owned())
}

async fn output(mut command: Command) -> Output {
    let running = tokio::task::spawn_blocking(move || command.output().unwrap());
    running.await.unwrap()
}

/// The answer of a server of another trust domain, or why there is none.
async fn call(endpoint: &Endpoint, trust_domain: &str, url: &str) -> Result<String, String> {
    let output = output(peer(endpoint, &["call", trust_domain, url])).await;
    let said = |bytes| String::from_utf8(bytes).unwrap();
    match output.status.success() {
        true => Ok(said(output.stdout)),
        false => Err(said(output.stderr)),
    }
}

/// Makes `node` federate with `other`, whose bundle endpoint is authenticated by its node's TLS
/// certificate.
fn trust(node: &Node, name: &str, other: &Node) {
    let roots = other.path("cluster/profile/root.pem");
    node.chancery(&format!(
        "trust-domain put {name} --bundle-url https://{}/v1/bundle.json --roots {}",
        other.api(),
        roots.display()
    ));
}

fn shown(node: &Node, name: &str) -> Value {
    let shown = node.chancery(&format!("trust-domain show {name} --output json"));
    serde_json::from_str(&shown).unwrap()
}

/// Waits for a bundle whose fetch time differs from `before`, and returns the new fetch time.
async fn fetched_after(node: &Node, name: &str, before: &Value) -> Value {
    until("another bundle was fetched", async || {
        let at = shown(node, name)["fetched_at"].clone();
        (at.is_string() && at != *before).then_some(at)
    })
    .await
}

/// The serial numbers of the CAs by which programs verify workloads of `name`.
async fn authorities(socket: &Path, name: &str) -> Value {
    ask(socket, &["bundles"]).await[name].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn workloads_of_two_trust_domains_accept_each_other_until_one_is_removed() {
    let here = Node::start_in(HERE, free_port()).await;
    let there = Node::start_in(THERE, free_port()).await;
    trust(&here, THERE, &there);
    trust(&there, HERE, &here);
    let grant = format!("{AUDIENCE} ledger:* bearer");
    let billing = here.agent("billing", &[&grant]);
    let web = there.agent("web", &["dns:web.internal certificate ttl=8s"]);
    let at_billing = Endpoint::of(Some(&billing), None).await;
    let at_web = Endpoint::of(Some(&web), None).await;

    let (_server, url) = serve(&at_web, HERE);
    let greeting = until(
        "the server of the other trust domain was accepted",
        async || call(&at_billing, THERE, &url).await.ok(),
    );
    assert_eq!(greeting.await, "hello spiffe://here.example/billing");
    let svid = ask(&at_billing.socket, &["token", AUDIENCE]).await;
    let token = svid["token"].as_str().unwrap();
    let validated = ask(&at_web.socket, &["validate", AUDIENCE, token]).await;
    assert_eq!(validated["id"], "spiffe://here.example/billing");

    // A node does not authenticate a workload of a federated trust domain.
    there.chancery("certificate issue svid --profile web");
    let root = here.path("cluster/profile/root.pem");
    let whoami = format!(
        "whoami --endpoint {} --root {} --identity svid/svid.key",
        here.api(),
        root.display()
    );
    let refused = there.refused(&whoami);
    assert!(refused.contains("UNKNOWN_KEY"), "{refused}");

    // Replace the other cluster's workload root, which removes the old root from its bundle.
    let previous = authorities(&at_billing.socket, THERE).await;
    there.chancery("workload-root renew --ca another-ca --replace");
    until("the new root was known here", async || {
        let present = authorities(&at_billing.socket, THERE).await;
        (present != previous).then_some(())
    })
    .await;
    until("the server was accepted by it", async || {
        call(&at_billing, THERE, &url).await.ok()
    })
    .await;

    // The server has kept one Workload API stream open throughout, so the removal must arrive on
    // that stream.
    there.chancery(&format!("trust-domain remove {HERE}"));
    let refused = until("the client was refused", async || {
        call(&at_billing, THERE, &url).await.err()
    });
    let refused = refused.await;
    assert!(refused.contains("bad certificate"), "{refused}");
    let validate = ["validate", AUDIENCE, token];
    let refused = refusal(&at_web.socket, &validate).await.unwrap();
    assert!(refused.contains("does not know"), "{refused}");
    assert!(call(&at_web, HERE, &url).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn an_https_spiffe_bundle_endpoint_survives_root_rotation() {
    let port = free_port();
    let here = Node::start_in(HERE, port).await;
    let there = Node::start_in(THERE, free_port()).await;
    let id = format!("spiffe://{HERE}/chancery/bundle-endpoint");
    let url = format!("https://127.0.0.1:{port}/v1/bundle.json");
    let first = there.path("bundle.json");
    std::fs::write(&first, here.get("/v1/bundle.json")).unwrap();

    // First check with an independent client, go-spiffe.
    let fetch = || {
        let mut command = Command::new(tool("peer"));
        command.args(["bundle", &id]).arg(&first).arg(&url);
        output(command)
    };
    let fetched = until("go-spiffe had the bundle", async || {
        let output = fetch().await;
        output.status.success().then_some(output.stdout)
    });
    let fetched: Value = serde_json::from_slice(&fetched.await).unwrap();
    assert_eq!(fetched["keys"][0]["use"], "x509-svid");
    here.refused(&format!("allow {id} 'https://ledger.example ledger:read'"));

    there.chancery(&format!(
        "trust-domain put {HERE} --bundle-url {url} --endpoint-id {id} --bundle bundle.json"
    ));
    let first_at = fetched_after(&there, HERE, &Value::Null).await;
    for ca in ["second-ca", "third-ca"] {
        // Only the most recently fetched bundle can authenticate the server.
        here.chancery(&format!("workload-root renew --ca {ca} --replace"));
    }
    fetched_after(&there, HERE, &first_at).await;
    assert_eq!(shown(&there, HERE).get("problem"), None);

    // A server whose SPIFFE ID differs from the configured one is rejected.
    there.chancery(&format!(
        "trust-domain put {HERE} --bundle-url {url} --endpoint-id spiffe://{HERE}/somebody"
    ));
    let problem = until("the wrong server was refused", async || {
        shown(&there, HERE)["problem"].as_str().map(str::to_owned)
    });
    let problem = problem.await;
    assert!(problem.contains("certificate"), "{problem}");
    assert_eq!(shown(&there, HERE)["certificates"], 1, "the last good one");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn envoy_accepts_federated_workloads_but_they_are_not_authorized_as_agents() {
    let here = Node::start_in(HERE, free_port()).await;
    let there = Node::start_in(THERE, free_port()).await;
    trust(&here, THERE, &there);
    trust(&there, HERE, &here);
    let ledger = here.agent("ledger", &[]);
    let verifying = here.service("ledger-service");
    let web = there.agent("web", &[]);
    let at_ledger = Endpoint::of(Some(&ledger), Some(&verifying)).await;
    let at_web = Endpoint::of(Some(&web), None).await;
    for (socket, other) in [(&at_ledger.socket, THERE), (&at_web.socket, HERE)] {
        until("both knew each other", async || {
            let known = authorities(socket, other).await;
            known.is_array().then_some(())
        })
        .await;
    }

    let of_there = SERVICE
        .replace("name: ROOTCA", &format!("name: 'spiffe://{THERE}'"))
        .replace(
            "{ resource: https://ledger.example/v1, scope: ledger:read, tool: ledger }",
            "{ accept: certificate }",
        )
        .replace(
            "max_connection_duration: 300s",
            "max_connection_duration: 1s",
        );
    let of_all = AGENT.replace("name: ROOTCA", "name: ALL").replace(
        "spiffe://dev.internal/ledger",
        &format!("spiffe://{HERE}/ledger"),
    );
    let server = Envoy::start(&of_there, &at_ledger.socket, 8443, (8000, service().await)).await;
    let client = Envoy::start(&of_all, &at_web.socket, 8001, (8443, server.port)).await;
    let status = async || Some(get(&client.url("/"), &[]).await?.status().as_u16());
    // The handshakes succeed, and the workload agent knows no such agent.
    assert_eq!(status().await, Some(403));

    here.chancery(&format!("trust-domain remove {THERE}"));
    until("its certificate was refused", async || {
        (status().await? == 503).then_some(())
    })
    .await;
}
