//! The SDK's verifier and the example service that uses it, with real nodes.

use std::time::Duration;

use axum::body::Body;
use chancery_client::{
    Client, ClientCertificate, Expectations, Minted, Proof, Rejected, Verifier, VerifierConfig,
    meta, v1,
};
use chancery_tests::{
    agent::{AUDIENCE, Agent, OWNER, add_owner, mint, register},
    call,
    cluster::{Cluster, ISSUER},
    service::Service,
    until::until,
};
use http::{Request, StatusCode};
use rustix::process::Signal;
use tower::ServiceExt;
use v1::{
    agent_service_client::AgentServiceClient, revocation_service_client::RevocationServiceClient,
};

#[path = "../../../../crates/client/examples/ledger.rs"]
#[allow(dead_code)]
mod ledger;
#[path = "../../../../crates/client/examples/mcp_server.rs"]
#[allow(dead_code)]
mod mcp_server;

/// How long a verifier may take until it is ready, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// Registers a service, and returns its client of the nodes at `positions`.
async fn service(cluster: &Cluster, name: &str, positions: &[usize]) -> Client {
    Service::register(cluster, name)
        .await
        .at(cluster, positions)
}

async fn verifier(client: &Client) -> Verifier {
    let verifier = Verifier::follow(client, VerifierConfig::default());
    verifier.ready(PATIENCE).await.unwrap();
    verifier
}

fn expected() -> Expectations {
    Expectations::of(AUDIENCE.parse().unwrap())
}

fn proof(agent: &Agent) -> Proof {
    Proof {
        certificate: Some(agent.identity().certificate_thumbprint()),
    }
}

async fn revoke(operator: Client, token: &Minted) {
    let request = v1::RevokeRequest {
        meta: meta("a test").unwrap(),
        credential: Some(v1::revoke_request::Credential::Token(token.token.clone())),
    };
    call!(operator, RevocationServiceClient::revoke, request).unwrap();
}

fn pause(cluster: &Cluster, positions: &[usize]) {
    for position in positions {
        cluster.nodes[*position].signal(Signal::STOP);
    }
}

fn resume(cluster: &Cluster, positions: &[usize]) {
    for position in positions {
        cluster.nodes[*position].signal(Signal::CONT);
    }
}

/// Waits until the verifier rejects this token, and returns the reason.
async fn await_rejection(verifier: &Verifier, token: &Minted, proof: &Proof) -> Rejected {
    until("the token was rejected", || async {
        let judged = verifier.verify(&token.token, &expected(), proof).await;
        judged.err()
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verifier_accepts_valid_tokens_and_rejects_revoked_ones() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "verified").await;
    let minting = agent.at(&cluster, &[0]);
    let verifier = verifier(&service(&cluster, "shop", &[0]).await).await;
    let proof = proof(&agent);
    let (kept, revoked) = (mint(&minting).await.unwrap(), mint(&minting).await.unwrap());
    for token in [&kept, &revoked] {
        let accepted = verifier.verify(&token.token, &expected(), &proof).await;
        assert_eq!(accepted.unwrap().jti.to_string(), token.token_id);
    }
    let (ledger, nothing) = (expected(), Proof::default());
    let unproved = verifier.verify(&kept.token, &ledger, &nothing).await;
    assert!(matches!(unproved, Err(Rejected::Refused(_))));

    revoke(cluster.operator(), &revoked).await;
    let Rejected::Refused(reason) = await_rejection(&verifier, &revoked, &proof).await else {
        panic!("it was not refused");
    };
    assert_eq!(reason.code(), "TOKEN_REVOKED");
    let accepted = verifier.verify(&kept.token, &expected(), &proof).await;
    accepted.unwrap();

    // A token that was minted after the revocation is accepted at once, because the view catches
    // up.
    let younger = mint(&minting).await.unwrap();
    verifier
        .verify(&younger.token, &expected(), &proof)
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verifier_follows_another_node_when_its_own_hangs_or_accepts_nothing() {
    let cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "verified").await;
    let token = mint(&agent.at(&cluster, &[0, 1, 2])).await.unwrap();
    let everywhere = verifier(&service(&cluster, "everywhere", &[2, 0, 1]).await).await;
    let isolated = verifier(&service(&cluster, "isolated", &[2]).await).await;
    let proof = proof(&agent);

    // The node of both verifiers closes no connection, but answers nothing.
    pause(&cluster, &[2]);
    let stale = await_rejection(&isolated, &token, &proof).await;
    assert_eq!(stale, Rejected::Stale);
    assert_eq!(isolated.age(), None);
    // The other verifier follows another node now, and learns of the revocation there.
    revoke(cluster.operator(), &token).await;
    let reason = await_rejection(&everywhere, &token, &proof).await;
    assert!(matches!(reason, Rejected::Refused(_)), "{reason:?}");

    // Once the node continues, the isolated verifier also learns of the revocation.
    resume(&cluster, &[2]);
    until("the isolated verifier knew of the revocation", || async {
        let judged = isolated.verify(&token.token, &expected(), &proof).await;
        matches!(judged, Err(Rejected::Refused(_))).then_some(())
    })
    .await;
}

/// A node that was held up answers pings at once, and applies what it missed a moment later.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_good_token_is_accepted_while_the_followed_node_lags() {
    let cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "verified").await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let followed = (leader + 1) % 3;
    let minting = agent.at(&cluster, &[leader]);
    let client = service(&cluster, "shop", &[followed]).await;
    let config = VerifierConfig {
        catch_up: PATIENCE,
        ..VerifierConfig::default()
    };
    let verifier = Verifier::follow(&client, config);
    verifier.ready(PATIENCE).await.unwrap();
    let (expected, proof) = (expected(), proof(&agent));
    for round in 0..20 {
        pause(&cluster, &[followed]);
        let revoked = mint(&minting).await.unwrap();
        revoke(cluster.operator_at(leader), &revoked).await;
        let token = mint(&minting).await.unwrap();
        let verifying = verifier.verify(&token.token, &expected, &proof);
        let resuming = async { resume(&cluster, &[followed]) };
        let (judged, ()) = tokio::join!(verifying, resuming);
        judged.unwrap_or_else(|rejected| panic!("round {round}: {rejected}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verifier_becomes_stale_when_its_node_has_no_quorum() {
    let cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "verified").await;
    let token = mint(&agent.at(&cluster, &[2])).await.unwrap();
    let verifier = verifier(&service(&cluster, "shop", &[2]).await).await;
    let proof = proof(&agent);
    verifier
        .verify(&token.token, &expected(), &proof)
        .await
        .unwrap();
    pause(&cluster, &[0, 1]);
    let stale = await_rejection(&verifier, &token, &proof).await;
    assert_eq!(stale, Rejected::Stale);
    resume(&cluster, &[0, 1]);
    until("it accepted again", || async {
        let judged = verifier.verify(&token.token, &expected(), &proof).await;
        judged.ok()
    })
    .await;
}

/// Registers an agent with a grant for bearer tokens, and mints one.
async fn mint_bearer_token(cluster: &Cluster) -> (Agent, Minted) {
    add_owner(&cluster.operator(), OWNER).await;
    let agent = Agent::unregistered("bearer", OWNER);
    let mut spec = agent.spec();
    spec.grants[0].bearer = true;
    register(&cluster.operator(), spec).await.unwrap();
    let request = v1::MintRequest {
        bearer: true,
        ..chancery_tests::agent::wanted()
    };
    let token = agent.at(cluster, &[0]).mint(request).await.unwrap();
    (agent, token)
}

/// The status code of a request to the example service.
async fn status(app: &axum::Router, token: Option<&str>, certificate: bool) -> StatusCode {
    let mut request = Request::get("/balance");
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let mut request = request.body(Body::empty()).unwrap();
    if certificate {
        let other = ClientCertificate::of(b"another");
        request.extensions_mut().insert(other);
    }
    app.clone().oneshot(request).await.unwrap().status()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_example_service_answers_only_authorized_requests() {
    let cluster = Cluster::of(1).await;
    let (agent, token) = mint_bearer_token(&cluster).await;
    let verifier = verifier(&service(&cluster, "ledger", &[0]).await).await;
    let app = ledger::app(verifier.clone()).unwrap();

    assert_eq!(
        status(&app, Some(&token.token), false).await,
        StatusCode::OK
    );
    assert_eq!(status(&app, None, false).await, StatusCode::UNAUTHORIZED);
    let bound = mint(&agent.at(&cluster, &[0])).await.unwrap();
    let answer = status(&app, Some(&bound.token), true).await;
    assert_eq!(answer, StatusCode::UNAUTHORIZED, "it is bound to another");

    // The verifier's node is paused.
    cluster.nodes[0].signal(Signal::STOP);
    until("the service failed closed", || async {
        let answer = status(&app, Some(&token.token), false).await;
        (answer == StatusCode::SERVICE_UNAVAILABLE).then_some(())
    })
    .await;
    cluster.nodes[0].signal(Signal::CONT);
    until("the service served again", || async {
        let answer = status(&app, Some(&token.token), false).await;
        (answer == StatusCode::OK).then_some(())
    })
    .await;

    let subject = v1::subject::Subject::Agent(agent.id.clone());
    let request = v1::SuspendRequest {
        meta: meta("a test").unwrap(),
        subject: Some(v1::Subject {
            subject: Some(subject),
        }),
    };
    call!(cluster.operator(), AgentServiceClient::suspend, request).unwrap();
    until("the suspended agent was refused", || async {
        let answer = status(&app, Some(&token.token), false).await;
        (answer == StatusCode::UNAUTHORIZED).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_of_the_example_mcp_server_is_told_where_tokens_are_to_be_had() {
    let cluster = Cluster::of(1).await;
    let verifier = verifier(&service(&cluster, "tools", &[0]).await).await;
    let app = mcp_server::app(verifier).unwrap();
    let send = async |request| app.clone().oneshot(request).await.unwrap();

    let refused = send(Request::post("/mcp").body(Body::empty()).unwrap()).await;
    assert_eq!(refused.status(), StatusCode::UNAUTHORIZED);
    let challenge = refused.headers()["www-authenticate"].to_str().unwrap();
    let (_, page) = challenge.split_once("resource_metadata=\"").unwrap();
    let (page, _) = page.split_once('"').unwrap();

    let answer = send(Request::get(page).body(Body::empty()).unwrap()).await;
    let metadata = axum::body::to_bytes(answer.into_body(), 1 << 16).await;
    let metadata: serde_json::Value = serde_json::from_slice(&metadata.unwrap()).unwrap();
    assert_eq!(metadata["resource"], "https://tools.example/mcp");
    assert_eq!(metadata["authorization_servers"][0], ISSUER);
}

/// The documentation shows lines of the examples, which are compiled and run.
#[test]
fn the_lines_of_the_documentation_are_those_of_the_examples() {
    let documentation = include_str!("../../../../docs/verifying.md");
    let examples = [
        include_str!("../../../../crates/client/examples/ledger.rs"),
        include_str!("../../../../crates/client/examples/mcp_server.rs"),
    ];
    let lines = |text: &str| -> Vec<String> {
        let trimmed = text.lines().map(|line| line.trim().to_owned());
        trimmed.filter(|line| !line.is_empty()).collect()
    };
    for (shown, example) in documentation.split("```rust\n").skip(1).zip(examples) {
        let (shown, _) = shown.split_once("```").unwrap();
        let (shown, example) = (lines(shown), lines(example));
        assert_eq!(shown.len(), 5, "five lines: {shown:?}");
        for line in shown {
            assert!(example.contains(&line), "the example has no {line:?}");
        }
    }
}
