//! Operation rules at the gateway and in the proxy. `make suite NAME=operations` tests them with real SDKs.

use chancery_tests::gateway::{Answer, Caller, Deployment, Program, SECRET, text_body};
use serde_json::json;

const SMALL: &str = "connection:openai tool=generate(model=small)";

async fn generate(caller: &Caller, model: &str, prompt_bytes: usize) -> Answer {
    let body = json!({ "input": "a".repeat(prompt_bytes), "model": model }).to_string();
    let request = caller
        .request("POST", "/v1/responses")
        .header("content-type", "application/json");
    caller.fetch(request.body(text_body(&body)).unwrap()).await
}

async fn deploy() -> Deployment {
    let deployment = Deployment::start(&[]).await;
    deployment
        .add_connection("openai", SECRET, &["--preset", "openai"])
        .await;
    deployment
}

#[tokio::test]
async fn the_suggested_grant_allows_the_refused_model_and_no_other() {
    let deployment = deploy().await;
    deployment.agent("a", &[SMALL]).await;
    let program = Program::of_agent(&deployment, "a");
    let caller = program.connect("api.openai.com").await;
    let refusal = generate(&caller, "large", 1).await;
    let grant = refusal
        .assert_refused(403, "CALL_NOT_GRANTED")
        .body
        .split('\'')
        .nth(1)
        .unwrap();
    deployment.succeed(&["allow", "a", grant]);
    // The model comes after more bytes than the proxy keeps for a retry.
    for bytes in [1, 1_500_000] {
        generate(&caller, "small", bytes).await.assert_ok();
        generate(&caller, "large", bytes).await.assert_ok();
        generate(&caller, "other", bytes)
            .await
            .assert_refused(403, "CALL_NOT_GRANTED");
    }
    assert_eq!(deployment.upstream.requests().len(), 4);
    program.finish();
}

#[tokio::test]
async fn each_message_of_a_websocket_is_checked() {
    let deployment = deploy().await;
    let agent = deployment.agent("a", &[SMALL]).await;
    let caller = deployment.http1_caller(0, &agent, "openai").await;
    let mut socket = caller
        .with_prefix("/openai/api.openai.com")
        .websocket("/v1/responses")
        .await
        .unwrap();
    for (message, is_allowed) in [
        (r#"{"type":"response.create","model":"large"}"#, false),
        (r#"{"type":"response.create"}"#, false),
        (
            r#"{"type":"response.steer","type":"response.create"}"#,
            false,
        ),
        (r#"{"type":"response.steer","model":"large"}"#, false),
        (r#"{"type":"response.create","model":"small"}"#, true),
        (r#"{"type":"response.steer"}"#, true),
    ] {
        socket.send(message.as_bytes()).await.unwrap();
        let answer = String::from_utf8(socket.receive().await.unwrap()).unwrap();
        assert_eq!(
            answer.contains("call_not_granted"),
            !is_allowed,
            "{message}: {answer}"
        );
    }
}
