//! A connection's kind decides its operations and its budgets, whatever its error format is.

use chancery_client::v1;
use chancery_tests::gateway::Deployment;

use super::registry::assert_refused;

const PLAIN: [&str; 3] = [
    "--preset=openai-compatible",
    "--host=api.test",
    "--error-format=plain",
];

#[tokio::test]
async fn a_plain_error_format_removes_neither_the_operations_nor_a_money_budget() {
    let deployment = Deployment::start(&[]).await;
    deployment
        .add_connection("llm", "a made-up key", &PLAIN)
        .await;
    let agent = deployment
        .agent("a", &["connection:llm tool=generate(model=small)"])
        .await;
    deployment.succeed(&["budget", "set", "a", "5", "usd/day"]);
    let caller = deployment.caller(0, &agent, "llm").await;
    let generate = async |model: &str| {
        let request = caller
            .request("POST", "/v1/chat/completions")
            .header("content-type", "application/json");
        let body = chancery_tests::gateway::text_body(&format!(r#"{{"model":"{model}"}}"#));
        caller.fetch(request.body(body).unwrap()).await
    };
    generate("big")
        .await
        .assert_refused(403, "CALL_NOT_GRANTED");
    let unpriced = generate("small").await;
    assert_eq!(
        unpriced.assert_refused(403, "MODEL_NOT_PRICED").json()["error"],
        "model_not_priced"
    );
    assert_eq!(
        deployment.json(&["connection", "show", "llm"])["api_kind"],
        "openai"
    );
}

#[tokio::test]
async fn only_a_client_that_knows_the_kind_can_remove_it() {
    let deployment = Deployment::start(&[]).await;
    let options = [&PLAIN[..], &["--no-secret"]].concat();
    deployment
        .add_connection_without_secret("llm", &options)
        .await;
    let agent = deployment.agent("a", &["connection:llm ANY /"]).await;
    let caller = deployment.caller(0, &agent, "llm").await;
    caller.get("/small").await.assert_ok();

    let operator = deployment.cluster.operator();
    let listed = operator
        .list_connections(v1::ListConnectionsRequest::default())
        .await;
    let llm = listed.unwrap().connections.pop().unwrap();
    let written_back = operator.put_connection(v1::PutConnectionRequest {
        meta: None,
        spec: llm.spec.map(|spec| v1::ConnectionSpec {
            api_kind: None,
            ..spec
        }),
        secret: None,
        replaces_revision: llm.changed_revision,
        ..Default::default()
    });
    assert_refused(written_back.await, "CONNECTION_INVALID");

    let update = [
        "connection",
        "update",
        "llm",
        "--api-kind=http",
        "--until=gateways",
    ];
    deployment.succeed(&[&update[..], &options].concat());
    assert_eq!(
        deployment.json(&["connection", "show", "llm"])["api_kind"],
        "http"
    );
    // The rules of earlier tokens were written for the previous kind.
    assert_eq!(caller.get("/small").await.status, 401);
}
