//! A service that supports only JWKS and token status lists can learn of a revocation from any
//! node.

use std::{fs, path::Path, process::Command};

use chancery_client::Client;
use chancery_client::v1::subject::Subject;
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint},
    chancery::{json, succeed},
    cluster::{Cluster, ISSUER},
    delegation::{exchange, mint_request_for},
    https::{self, Answer},
    interop::tool,
    jwks,
    stop::suspend,
    until::until,
};
use jsonwebtoken::dangerous::insecure_decode;
use serde_json::Value;

const PROFILE: [&str; 2] = ["--profile", "profile"];

/// A cluster whose tokens for the tests' audience are in status lists.
async fn listing_cluster(size: usize) -> Cluster {
    let cluster = Cluster::of(size).await;
    let home = cluster.path();
    let put = ["audience", "put", AUDIENCE, "--status-list"];
    succeed(&home, &[&put[..], &PROFILE].concat());
    let said = json(&home, &[&["audience", "list"][..], &PROFILE].concat());
    assert_eq!(said[0]["status_list"], true, "{said}");
    assert_eq!(said[0]["algorithm"], "ES256", "{said}");
    cluster
}

/// Mints at one node, as soon as it has a key that verifiers know.
async fn minted(client: &Client) -> String {
    let minted = until("the node minted", || async { mint(client).await.ok() });
    minted.await.token
}

/// The path of the status list that a token names.
fn path_of(token: &str) -> String {
    let claims = insecure_decode::<Value>(token).unwrap().claims;
    let uri = claims["status"]["status_list"]["uri"].as_str().unwrap();
    uri.strip_prefix(ISSUER).unwrap().to_owned()
}

async fn list_at(cluster: &Cluster, position: usize, path: &str) -> Answer {
    let node = &cluster.nodes[position];
    https::get(&node.api(), &cluster.root(), None, path).await
}

/// The token's status according to PyJWT and zlib, using one node's JWKS and status list.
async fn status(cluster: &Cluster, position: usize, token: &str) -> String {
    let home = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(home.path().join(name), text).unwrap();
    let path = path_of(token);
    let list = until("the node had the list", || async {
        let answer = list_at(cluster, position, &path).await;
        (answer.status == 200).then_some(answer.body)
    });
    write("list", &list.await);
    let node = &cluster.nodes[position];
    write("jwks", &jwks::fetch(&node.api(), &cluster.root()).await.1);
    write("token", token);
    let python = tool("python/bin/python");
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/interop/status.py");
    let mut service = Command::new(python);
    let service = service.arg(script).args(["jwks", "token", "list"]);
    let output = service.current_dir(home.path()).output().unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    let wrong = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{wrong}");
    said.trim().to_owned()
}

fn revoke(cluster: &Cluster, token: &str) {
    let home = cluster.path();
    fs::write(home.join("revoked"), token).unwrap();
    let revoke = ["token", "revoke", "revoked", "--reason", "a test"];
    succeed(&home, &[&revoke[..], &PROFILE].concat());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn every_nodes_status_list_shows_revoked_tokens_their_descendants_and_suspensions() {
    let cluster = listing_cluster(3).await;
    let mut tokens = Vec::new();
    for name in ["good", "suspended", "careless", "assistant"] {
        let agent = Agent::register(&cluster, name).await;
        tokens.push((agent.at(&cluster, &[0]), agent));
    }
    let [good, suspended, careless, assistant] = &tokens[..] else {
        panic!("four agents");
    };
    let fine = minted(&good.0).await;
    let of_suspended = minted(&suspended.0).await;
    let lost = minted(&careless.0).await;
    // A delegated token, which another agent obtains by token exchange.
    let mint_request = mint_request_for(&assistant.1.id);
    let previous = careless.0.mint(mint_request).await.unwrap().token;
    let derived = exchange(&assistant.0, &previous).await.unwrap().token;
    for token in [&fine, &of_suspended, &lost, &derived] {
        assert_eq!(status(&cluster, 1, token).await, "valid");
    }

    let subject = Subject::Agent(suspended.1.id.clone());
    suspend(&cluster.operator(), subject).await;
    revoke(&cluster, &lost);
    revoke(&cluster, &previous);
    for position in [0, 1, 2] {
        for token in [&of_suspended, &lost, &derived] {
            assert_eq!(status(&cluster, position, token).await, "revoked");
        }
        assert_eq!(status(&cluster, position, &fine).await, "valid");
    }

    let path = path_of(&fine);
    let answer = list_at(&cluster, 2, &path).await;
    for header in [
        "content-type: application/statuslist+jwt",
        "access-control-allow-origin: *",
    ] {
        assert!(answer.headers.contains(header), "{}", answer.headers);
    }
    let previous = list_at(&cluster, 2, &format!("{path}?time=1686925000")).await;
    assert_eq!(previous.status, 501, "{}", previous.body);
    for unknown in ["999999-0", "1-999", "x"] {
        let answer = list_at(&cluster, 2, &format!("/oauth/status/{unknown}")).await;
        assert_eq!(answer.status, 404, "{unknown}: {}", answer.body);
    }

    let put = ["audience", "put", AUDIENCE, "--no-status-list"];
    succeed(&cluster.path(), &[&put[..], &PROFILE].concat());
    let plain = minted(&good.0).await;
    let claims = insecure_decode::<Value>(&plain).unwrap().claims;
    assert_eq!(claims.get("status"), None, "{claims}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs third-party programs: make test-extended"]
async fn a_tokens_status_is_served_again_after_its_node_restarts_from_a_crash() {
    let mut cluster = listing_cluster(3).await;
    let (bad, good) = (
        Agent::register(&cluster, "bad").await,
        Agent::register(&cluster, "good").await,
    );
    let (of_bad, fine) = (
        minted(&bad.at(&cluster, &[0])).await,
        minted(&good.at(&cluster, &[0])).await,
    );
    assert_eq!(status(&cluster, 1, &of_bad).await, "valid");
    cluster.nodes[0].kill();
    // Nothing was revoked, so the list still holds.
    assert_eq!(status(&cluster, 1, &of_bad).await, "valid");
    cluster.leader(&[1, 2]).await;
    suspend(&cluster.operator(), Subject::Agent(bad.id.clone())).await;
    // A node that lacks the token's record must fail, rather than report the token as valid.
    let answer = list_at(&cluster, 1, &path_of(&of_bad)).await;
    assert_eq!(answer.status, 503, "{}", answer.body);
    assert!(answer.headers.contains("retry-after"), "{}", answer.headers);

    cluster.start(0).await;
    for position in [0, 1, 2] {
        assert_eq!(status(&cluster, position, &of_bad).await, "revoked");
        assert_eq!(status(&cluster, position, &fine).await, "valid");
    }
    let later = minted(&good.at(&cluster, &[0])).await;
    assert_ne!(path_of(&later), path_of(&fine), "no place is given twice");
    assert_eq!(status(&cluster, 2, &later).await, "valid");
}
