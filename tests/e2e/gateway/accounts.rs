//! Tests a connection whose credential is an OAuth account that several gateways share.
//! `make suite NAME=accounts` also tests signing in to the account, with real servers.

use std::sync::Arc;

use aho_corasick::AhoCorasick;
use axum::{
    Json, Router,
    extract::State,
    response::{IntoResponse, Response},
    routing::post,
};
use chancery_client::v1;
use chancery_connection::{
    PublicSealingKey,
    account::{Binding, Tokens, now_ms},
};
use chancery_tests::{
    agent::Agent,
    cluster::Cluster,
    gateway::{Deployment, Upstream},
    until::until,
};
use futures::future::join_all;
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{
    commands::restore,
    interop::secret_search::{decrypted_backup, files_with},
};

/// Part of every token.
const MARK: &str = "7c1e94b0d35a68f2";
const FILE: &str = r#"
[connection.notes]
provider = "oauth-account"
upstreams = [{ host = "api.test", header = "Authorization: Bearer {}" }]

[connection.notes.settings]
authorization-url = "https://other.test/authorize"
client-id = "chancery"
revocation-url = "https://other.test/revoke"
token-url = "https://other.test/token"
"#;

/// A provider that accepts only the newest access token and the newest refresh token.
#[derive(Default)]
struct Provider {
    grant: Mutex<Grant>,
    /// Responses to refreshes wait while a test holds this.
    gate: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Grant {
    generation: u32,
    requests: u32,
    is_expired: bool,
    is_revoked: bool,
    is_down: bool,
    fails_gets: bool,
    /// A proxy answers 503 after the provider has spent the token.
    loses_responses: bool,
}

fn token_response(generation: u32) -> Value {
    let [access, refresh] = ["access", "refresh"].map(|it| format!("{it}-{generation}-{MARK}"));
    json!({ "access_token": access, "refresh_token": refresh, "expires_in": 3600 })
}

async fn refresh(State(provider): State<Arc<Provider>>, form: String) -> Response {
    let generation = {
        let mut grant = provider.grant.lock();
        match (form.contains("refresh_token="), grant.is_down) {
            (true, _) => grant.requests += 1,
            (false, true) => return StatusCode::BAD_GATEWAY.into_response(),
            (false, false) => return StatusCode::BAD_REQUEST.into_response(),
        }
        if grant.is_revoked || !form.contains(&format!("=refresh-{}-", grant.generation)) {
            grant.is_revoked = true;
            return (StatusCode::BAD_REQUEST, r#"{"error":"invalid_grant"}"#).into_response();
        }
        grant.generation += 1;
        if grant.loses_responses {
            return StatusCode::SERVICE_UNAVAILABLE.into_response();
        }
        grant.is_expired = false;
        grant.generation
    };
    drop(provider.gate.lock().await);
    Json(token_response(generation)).into_response()
}

async fn probe(State(provider): State<Arc<Provider>>) -> StatusCode {
    match provider.grant.lock().fails_gets {
        true => StatusCode::BAD_GATEWAY,
        false => StatusCode::METHOD_NOT_ALLOWED,
    }
}

async fn revoke(State(provider): State<Arc<Provider>>, form: String) {
    let mut grant = provider.grant.lock();
    let is_newest = form.contains(&format!("=refresh-{}-", grant.generation));
    grant.is_revoked |= is_newest;
}

/// Returns the request's body, and every token so far.
async fn api(State(provider): State<Arc<Provider>>, headers: HeaderMap, body: String) -> Response {
    let grant = provider.grant.lock();
    let expected = format!("Bearer access-{}-{MARK}", grant.generation);
    if grant.is_expired || grant.is_revoked || headers["authorization"] != expected {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    let tokens: Vec<_> = (0..=grant.generation).map(token_response).collect();
    Json(json!({ "body": body, "tokens": tokens })).into_response()
}

async fn start(gateways: usize) -> (Deployment, Arc<Provider>, Agent) {
    start_with(gateways, &token_response(0), "").await
}

async fn start_with(
    gateways: usize,
    sign_in: &Value,
    setting: &str,
) -> (Deployment, Arc<Provider>, Agent) {
    let provider = Arc::<Provider>::default();
    let router = Router::new()
        .route("/token", post(refresh).get(probe))
        .route("/revoke", post(revoke))
        .fallback(api);
    let upstream = Upstream::serving(router.with_state(provider.clone()));
    let deployment =
        Deployment::with_upstream(Cluster::of(1).await, upstream, gateways, &["--log=debug"]).await;
    let home = deployment.cluster.path();
    std::fs::write(home.join("notes.toml"), format!("{FILE}{setting}")).unwrap();
    deployment.succeed(&["apply", "--file=notes.toml"]);

    let operator = deployment.cluster.operator();
    let mut listed = operator
        .list_connections(v1::ListConnectionsRequest::default())
        .await
        .unwrap();
    let notes = listed.connections.pop().unwrap();
    let key: PublicSealingKey = std::fs::read_to_string(home.join("g1/sealing-key.pub"))
        .unwrap()
        .parse()
        .unwrap();
    let binding = Binding {
        trust_domain: &listed.trust_domain,
        spec: &notes.spec.clone().unwrap(),
        sign_in: notes.changed_revision,
        generation: 0,
    };
    let tokens = Tokens::parse(
        sign_in.to_string().as_bytes(),
        &Default::default(),
        now_ms(),
    );
    let request = v1::PutConnectionRequest {
        meta: None,
        secret: Some(binding.seal(&key, tokens.unwrap()).unwrap()),
        spec: notes.spec.clone(),
        replaces_revision: notes.changed_revision,
        ..Default::default()
    };
    operator.put_connection(request).await.unwrap();
    deployment.connections_delivered().await;
    let agent = deployment
        .agent("writer", &["connection:notes ANY /"])
        .await;
    (deployment, provider, agent)
}

#[tokio::test]
async fn gateways_share_one_refresh_reveal_no_token_and_revoke_the_newest() {
    let (deployment, provider, agent) = start(2).await;
    let callers = join_all([0, 1].map(|it| deployment.caller(it, &agent, "notes"))).await;
    provider.grant.lock().is_expired = true;
    // The longer body is streamed.
    let bodies = ["short".to_owned(), "x".repeat(100_000)];
    let answers =
        join_all((0..8_usize).map(|it| callers[it % 2].post("/pages", &bodies[it / 4]))).await;
    for (index, answer) in answers.iter().enumerate() {
        assert_eq!(answer.assert_ok().json()["body"], bodies[index / 4]);
        assert!(!answer.body.contains(MARK));
    }
    deployment.succeed(&["apply", "--file=notes.toml"]);
    callers[0].get("/pages").await.assert_ok();
    assert_eq!(provider.grant.lock().requests, 1);

    let mark = AhoCorasick::new([MARK]).unwrap();
    assert!(!mark.is_match(&decrypted_backup(&deployment)));
    assert!(files_with(&mark, &deployment.cluster.path()).is_empty());
    let removed = deployment.json(&["connection", "remove", "notes", "--reason=done"]);
    assert_eq!(removed["revocation"]["result"], "revoked");
    assert!(provider.grant.lock().is_revoked);
}

#[tokio::test]
async fn a_refresh_survives_its_callers_stop_and_a_graceful_shutdown() {
    let (mut deployment, provider, agent) = start(1).await;
    let other = deployment
        .agent("reader", &["connection:notes ANY /"])
        .await;
    let caller = deployment.caller(0, &agent, "notes").await;
    let gate = provider.gate.lock().await;
    provider.grant.lock().is_expired = true;
    let call = tokio::spawn(async move { caller.get("/pages").await });
    until("the token was spent", || {
        std::future::ready((provider.grant.lock().generation == 1).then_some(()))
    })
    .await;
    deployment.succeed(&["stop", "writer", "--reason=a test"]);
    call.abort();
    let (flags, gateway) = (deployment.flags(), &mut deployment.gateways[0]);
    gateway.signal(Signal::TERM);
    until("the gateway waited", || {
        std::future::ready(
            gateway
                .log()
                .contains("waiting for refreshes")
                .then_some(()),
        )
    })
    .await;
    drop(gate);
    assert_eq!(gateway.wait().await, Some(0));
    gateway.start(&flags).await;
    deployment
        .caller(0, &other, "notes")
        .await
        .get("/pages")
        .await
        .assert_ok();
    assert_eq!(provider.grant.lock().requests, 1);
}

#[tokio::test]
async fn a_rejected_refresh_token_is_not_sent_again_and_everything_asks_for_a_sign_in() {
    let (deployment, provider, agent) = start(1).await;
    let caller = deployment.caller(0, &agent, "notes").await;
    provider.grant.lock().is_revoked = true;
    let remedy = "chancery connection login notes";
    for _ in 0..3 {
        let answer = caller.get("/pages").await;
        assert!(
            answer
                .assert_refused(403, "ACCOUNT_SIGN_IN_NEEDED")
                .body
                .contains(remedy)
        );
    }
    let doctor = deployment.run(&["doctor", "--output=json"]);
    assert!(String::from_utf8_lossy(&doctor.stdout).contains(remedy));
    until("the metric was set", || async {
        let metric = deployment.gateways[0].counter("chancery_gateway_account_sign_in_needed");
        (metric.await > 0.0).then_some(())
    })
    .await;
    assert_eq!(provider.grant.lock().requests, 1);
}

fn run(deployment: &Deployment, line: &str) -> Value {
    deployment.json(&Vec::from_iter(line.split(' ')))
}

/// Waits until a field of the account contains `text`.
async fn await_account(deployment: &Deployment, field: &str, text: &str) {
    until("the account changed", || {
        let shown = run(deployment, "connection show notes");
        std::future::ready(
            shown["account"][field]
                .to_string()
                .contains(text)
                .then_some(()),
        )
    })
    .await;
}

#[tokio::test]
async fn a_token_that_was_spent_behind_a_503_is_sent_again_unless_rotation_is_strict() {
    for (setting, requests) in [("", 2), (r#"rotation = "strict""#, 1)] {
        let (deployment, provider, agent) = start_with(1, &token_response(0), setting).await;
        let caller = deployment.caller(0, &agent, "notes").await;
        provider.grant.lock().loses_responses = true;
        provider.grant.lock().is_expired = true;
        caller
            .get("/pages")
            .await
            .assert_refused(403, "ACCOUNT_SIGN_IN_NEEDED");
        assert_eq!(provider.grant.lock().requests, requests);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_token_is_sent_into_an_outage() {
    let (deployment, provider, agent) = start(1).await;
    let caller = deployment.caller(0, &agent, "notes").await;
    // GET requests keep failing after the outage.
    provider.grant.lock().fails_gets = true;
    provider.grant.lock().is_down = true;
    provider.grant.lock().is_expired = true;
    let call = tokio::spawn(async move { caller.get("/pages").await });
    await_account(&deployment, "detail", "502").await;
    assert_eq!(provider.grant.lock().requests, 0);
    provider.grant.lock().is_down = false;
    await_account(&deployment, "generation", "1").await;
    call.abort();
}

#[tokio::test]
async fn an_agent_cannot_end_an_account() {
    let sign_in = json!({ "access_token": token_response(0)["access_token"] });
    let (deployment, provider, agent) = start_with(1, &sign_in, "").await;
    let caller = deployment.caller(0, &agent, "notes").await;
    for path in ["/token", "/revoke", "/Revoke.json", "/authorize"] {
        caller
            .post(path, "")
            .await
            .assert_refused(403, "CREDENTIAL_CALL_REFUSED");
    }
    // There is no refresh token, so only a later success shows that a 401 was provoked.
    provider.grant.lock().is_expired = true;
    caller
        .get("/pages")
        .await
        .assert_refused(403, "ACCOUNT_SIGN_IN_NEEDED");
    provider.grant.lock().is_expired = false;
    caller.get("/pages").await.assert_ok();
    await_account(&deployment, "state", "signed in").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resealing_waits_for_approval_and_keeps_the_newest_tokens() {
    let (d, provider, agent) = start(1).await;
    for admin in ["carol", "dave"] {
        run(&d, &format!("operator key {admin}"));
        run(
            &d,
            &format!("operator add {admin} --role admin --public-key {admin}/identity.pub"),
        );
    }
    run(&d, "settings set --second-person true");
    let key = run(&d, "gateway new-key g1")["id"].clone();
    let reseal = ["gateway", "reseal", "g1", "--to=g1/sealing-key.pub"];
    assert!(!d.run(&reseal).status.success());
    let caller = d.caller(0, &agent, "notes").await;
    provider.grant.lock().is_expired = true;
    caller.get("/pages").await.assert_ok();
    assert_ne!(run(&d, "connection show notes")["sealing_key_id"], key);

    for pending in run(&d, "approve --profile carol").as_array().unwrap() {
        let number = &pending["number"];
        run(&d, &format!("approve {number} --profile carol"));
    }
    d.succeed(&reseal);
    assert_eq!(run(&d, "connection show notes")["sealing_key_id"], key);
    caller.get("/pages").await.assert_ok();
    assert_eq!(provider.grant.lock().requests, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_neither_refreshes_nor_revokes() {
    let (mut d, provider, _) = start(1).await;
    restore(&mut d).await;
    d.succeed(&["apply", "--file=notes.toml"]);
    let shown = run(&d, "connection show notes");
    assert_eq!(shown["account"]["state"], "sign-in needed");
    let removed = run(&d, "connection remove notes --reason=drill");
    assert_eq!(removed["revocation"]["result"], "not revoked");
    let grant = provider.grant.lock();
    assert_eq!((grant.requests, grant.is_revoked), (0, false));
}
