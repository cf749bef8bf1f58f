//! Tests the node's HTTP routes with which a service checks tokens without a workload agent. The
//! conformance suite also tests these routes through each language's client package.

mod reuse;

use chancery_tests::{
    agent::{AUDIENCE, Agent},
    chancery::succeed,
    cluster::Cluster,
    oauth::{TOKEN_FORM, ask, body, token},
    service::Service,
};
use serde_json::{Value, json};

struct Scene {
    cluster: Cluster,
    agent: Agent,
    service: Service,
}

impl Scene {
    async fn new() -> Self {
        let cluster = Cluster::of(1).await;
        let agent = Agent::register(&cluster, "billing").await;
        let service = Service::register(&cluster, "ledger").await;
        Self {
            cluster,
            agent,
            service,
        }
    }

    async fn token(&self, more: &str) -> (u16, Value) {
        let (agent, form) = (self.agent.identity(), format!("{TOKEN_FORM}{more}"));
        token(&self.cluster, Some(&agent), &form).await
    }

    /// Mints a token, and returns a `/v1/verify` request for it, including the thumbprint of the
    /// certificate to which it is bound. `more` has further parameters for the token request.
    async fn question(&self, more: &str) -> Value {
        let token = self.token(more).await.1["access_token"].clone();
        let form = format!("token={}", token.as_str().unwrap());
        let agent = self.agent.identity();
        let claims = body(&ask(&self.cluster, 0, Some(&agent), "/oauth/introspect", &form).await);
        json!({ "resource": AUDIENCE, "token": token, "certificate_sha256": claims["cnf"]["x5t#S256"] })
    }

    /// Posts `question` to a node as the service, and asserts that the HTTP status is 200. Returns
    /// the JSON response. Its `status` and `body` fields hold the actual result, in the form that a
    /// workload agent would return.
    async fn ask(&self, path: &str, question: &Value) -> Value {
        let (service, question) = (self.service.identity(), question.to_string());
        let answer = ask(&self.cluster, 0, Some(&service), path, &question).await;
        assert_eq!(answer.status, 200, "{}", answer.body);
        body(&answer)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_fails_verification_is_reported_to_pollers_and_blocks_new_tokens() {
    let scene = Scene::new().await;
    let question = scene.question("").await;
    let verdict = scene.ask("/v1/verify", &question).await;
    assert_eq!(verdict["status"], 200, "{verdict}");
    assert_eq!(verdict["body"]["own"], json!(["payments"]));
    let poll = json!({ "resource": AUDIENCE, "token": question["token"], "revision": verdict["revision"] });
    let ended = scene.ask("/v1/ended", &poll).await;
    assert_eq!(ended["body"], json!({ "ended": null }));

    let stop = ["stop", &scene.agent.id, "--profile", "profile"];
    succeed(&scene.cluster.path(), &stop);
    let verdict = scene.ask("/v1/verify", &question).await;
    assert_eq!(verdict["status"], 401, "{verdict}");
    let ended = scene.ask("/v1/ended", &poll).await;
    assert_eq!(ended["body"], json!({ "ended": "AGENT_REVOKED" }));
    let (_, refusal) = scene.token("").await;
    assert_eq!(refusal["reason"], "AGENT_SUSPENDED");
    assert_eq!(refusal["stopped"], true);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_client_that_serves_the_audience_may_check_its_tokens() {
    let scene = Scene::new().await;
    let audiences = vec!["https://other.example".to_owned()];
    let other = Service::register_for(&scene.cluster, "other", audiences).await;
    let token = &scene.question("").await["token"];
    let calls =
        json!([{ "resource": AUDIENCE, "token": token, "calls": [{ "outcome": "accepted" }] }]);
    let (other, agent) = (other.identity(), scene.agent.identity());
    for (path, question) in [
        (
            "/v1/verify",
            json!({ "resource": AUDIENCE, "token": token }),
        ),
        ("/v1/ended", json!({ "resource": AUDIENCE, "token": token })),
        ("/v1/calls", json!({ "tokens": calls })),
        (
            "/v1/throttle",
            json!({ "resource": AUDIENCE, "token": token, "count": 1 }),
        ),
    ] {
        let text = question.to_string();
        for client in [Some(&other), Some(&agent), None] {
            let answer = ask(&scene.cluster, 0, client, path, &text).await;
            let expected = client.map_or("invalid_client", |_| "OTHER_AUDIENCE");
            assert!(answer.status >= 400, "{path}: {}", answer.body);
            assert!(answer.body.contains(expected), "{path}: {}", answer.body);
        }
        scene.ask(path, &question).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tool_parameters_in_a_token_request_limit_the_tools_and_arguments_that_it_allows() {
    let scene = Scene::new().await;
    let mut question = scene.question("&tool=pay(amount<=5)&tool=search").await;
    for (tool, amount, status) in [
        ("pay", 5, 200),
        ("pay", 6, 403),
        ("search", 6, 200),
        ("mail", 1, 403),
    ] {
        question["tool"] = json!(tool);
        question["arguments"] = json!({ "amount": amount });
        let verdict = scene.ask("/v1/verify", &question).await;
        assert_eq!(verdict["status"], status, "{tool} {amount}: {verdict}");
    }
    for invalid in ["&tool=", "&tool=pay(", "&tool=a&authorization_details=[]"] {
        assert_eq!(scene.token(invalid).await.0, 400, "{invalid}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verify_request_with_an_unsupported_field_or_query_parameter_is_refused() {
    let scene = Scene::new().await;
    let question = scene.question("").await;
    let in_query = scene.ask("/v1/verify?scope=ledger:write", &question).await;
    assert_eq!(in_query["status"], 422, "{in_query}");
    for (name, value) in [("scopes", json!("ledger:write")), ("follow", json!(true))] {
        let mut question = question.clone();
        question[name] = value;
        assert_eq!(scene.ask("/v1/verify", &question).await["status"], 422);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oversized_dpop_header_is_reported_as_the_callers_error_not_the_services() {
    let scene = Scene::new().await;
    let mut question = scene.question("").await;
    question["dpop"] = json!("\"".repeat(34_000));
    assert_eq!(scene.ask("/v1/verify", &question).await["status"], 400);
}
