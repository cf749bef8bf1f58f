//! A connection can require grants for what a model provider does. `tests/clients/operations` checks the
//! forms of requests.

use chancery_connection::SECOND_TOKEN_HEADER;
use chancery_tests::gateway::{Caller, Deployment, text_body};

const PRESET: [&str; 2] = ["--preset=openai-compatible", "--host=api.test"];
const MCP: &str = r#"{"model":"m","tools":[{"type":"mcp","server_url":"https://a.test/mcp"}]}"#;

/// The status and the text of the answer to a request for an MCP tool.
async fn call_mcp(caller: &Caller, further: Option<&str>) -> (u16, String) {
    let mut request = caller
        .request("POST", "/v1/responses")
        .header("content-type", "application/json");
    if let Some(token) = further {
        request = request.header(SECOND_TOKEN_HEADER, token);
    }
    let answer = caller.fetch(request.body(text_body(MCP)).unwrap()).await;
    (answer.status.into(), answer.body)
}

fn apply(deployment: &Deployment, policy: &str) -> String {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("policy.toml");
    std::fs::write(
        &file,
        format!("[provider-operations]\nllm = \"{policy}\"\n"),
    )
    .unwrap();
    deployment.succeed(&["apply", "-f", file.to_str().unwrap()])
}

#[tokio::test]
async fn only_the_agents_own_grant_allows_a_host_once_grants_are_required() {
    let deployment = Deployment::start(&[]).await;
    deployment
        .add_connection("llm", "a made-up key", &PRESET)
        .await;
    let whole_api = deployment.agent("a", &["connection:llm ANY /"]).await;
    let granted = deployment
        .agent(
            "b",
            &["connection:llm ANY / tool=provider.mcp(host=a.test)"],
        )
        .await;
    let earlier = deployment.caller(0, &whole_api, "llm").await;
    assert_ne!(call_mcp(&earlier, None).await.0, 403);

    apply(&deployment, "require-grants");
    assert!(!apply(&deployment, "require-grants").contains("require-grants"));
    deployment.connections_delivered().await;
    let caller = deployment.caller(0, &whole_api, "llm").await;
    let (status, text) = call_mcp(&caller, None).await;
    assert_eq!(status, 403);
    assert!(
        text.contains("allow a 'connection:llm tool=provider.mcp(host=a.test)'"),
        "{text}"
    );
    assert_ne!(
        call_mcp(&deployment.caller(0, &granted, "llm").await, None)
            .await
            .0,
        403
    );
    assert_eq!(call_mcp(&earlier, None).await.0, 401);
    let foreign = deployment.token(&granted, "llm").await;
    assert!((400..404).contains(&call_mcp(&caller, Some(&foreign)).await.0));
    let minted = deployment.run(&[
        "agent",
        "can",
        "a",
        "connection:llm tool=provider.mcp(host=a.test)",
    ]);
    assert!(!minted.status.success(), "{minted:?}");

    apply(&deployment, "record");
    assert_ne!(call_mcp(&caller, None).await.0, 403);
}
