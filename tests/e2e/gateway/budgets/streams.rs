//! Incremental reservations. Each test plays both the agent and the provider.

use axum::{body::Body, response::IntoResponse};
use chancery_tests::{
    gateway::{Answer, read_to_end},
    until::until,
};
use serde_json::{Value, json};

use super::{
    metering::{Fixture, event_stream, pass},
    within_one_period,
};

const CHAT: &str = "/v1/chat/completions";

/// A token of output costs a thousandth of a dollar, and input is free.
async fn with_budget(arguments: &str) -> Fixture {
    let fixture = Fixture::start().await;
    for line in [
        "price set api m 0 1000",
        &format!("budget set coder {arguments}"),
    ] {
        fixture.deployment.succeed(&Vec::from_iter(line.split(' ')));
    }
    fixture
}

async fn last_call(fixture: &Fixture) -> Value {
    until("the call was recorded", || async {
        let calls = fixture.deployment.json(&["calls", "--each"]);
        calls
            .as_array()?
            .iter()
            .find(|it| it["usage"].is_object())
            .cloned()
    })
    .await
}

fn text(tokens: usize) -> Value {
    json!({ "choices": [{ "delta": { "content": "abc".repeat(tokens) } }] })
}

#[tokio::test]
async fn an_interrupted_stream_is_cancelled_and_charged_an_estimate_instead_of_its_maximum() {
    let mut fixture = with_budget("500 usd/month").await;
    let call = fixture
        .call(
            CHAT,
            json!({ "model": "m", "stream": true, "max_tokens": 128_000, "tools": [{}] }),
        )
        .await;
    let (events, response) = event_stream();
    call.provider.send(response).unwrap();
    drop(call.agent.await.unwrap());
    until("the call was cancelled", || async {
        events.is_closed().then_some(())
    })
    .await;
    let usage = &last_call(&fixture).await["usage"];
    let tokens = usage["output_tokens"].as_u64().unwrap();
    assert!(usage["is_estimate"] == true && tokens < 20_000, "{usage}");
    assert_eq!(usage["cost_nanodollars"], tokens * 1_000_000);
}

#[tokio::test]
async fn a_stream_that_outgrows_its_budget_ends_with_an_error_event() {
    within_one_period(async || {
        let mut fixture = with_budget("50 usd/month").await;
        let call = fixture
            .call(CHAT, json!({ "model": "m", "stream": true }))
            .await;
        let (events, response) = event_stream();
        call.provider.send(response).unwrap();
        (0..100).for_each(|_| events.unbounded_send(text(1_000)).unwrap());
        let body = read_to_end(call.agent.await.unwrap().into_body())
            .await
            .unwrap();
        let (answer, error) = str::from_utf8(&body)
            .unwrap()
            .split_once("event: error\ndata: ")
            .unwrap();
        assert!(answer.ends_with("}\n\n") && answer.matches("data: ").count() < 100);
        assert_eq!(
            serde_json::from_str::<Value>(error).unwrap()["error"]["code"],
            "budget_exhausted"
        );
        until("the call was cancelled", || async {
            events.is_closed().then_some(())
        })
        .await;
        assert_eq!(last_call(&fixture).await["error"], "BUDGET_EXHAUSTED");
    })
    .await;
}

#[tokio::test]
async fn a_silent_model_is_cut_before_its_headers_and_after_them_and_on_a_websocket() {
    for form in ["before", "after", "websocket"] {
        // This pays for the first reservation, and no more.
        let mut fixture = with_budget("1 usd/month").await;
        let request = json!({ "type": "response.create", "model": "m", "stream": true });
        if form == "websocket" {
            let (mut agent, mut provider) = fixture.websocket("/v1/responses").await;
            pass(&mut agent, &mut provider, request).await;
            let event: Value = serde_json::from_slice(&agent.receive().await.unwrap()).unwrap();
            assert_eq!(event["error"]["code"], "budget_exhausted");
            provider.receive().await.unwrap_err();
            continue;
        }
        let mut call = fixture.call(CHAT, request).await;
        if form == "before" {
            Answer::read(call.agent.await.unwrap())
                .await
                .assert_refused(429, "BUDGET_EXHAUSTED");
            call.provider.closed().await;
            continue;
        }
        // The agent reads nothing.
        let (events, response) = event_stream();
        call.provider.send(response).unwrap();
        until("the call was cancelled", || async {
            events.is_closed().then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_call_that_does_not_fit_gets_the_overdraft_unless_the_budget_reserves_the_worst_case() {
    within_one_period(async || {
        let mut fixture = with_budget("5 usd/month --reserve worst-case").await;
        let request = json!({ "model": "m" });
        fixture
            .caller
            .post(CHAT, &request.to_string())
            .await
            .assert_refused(429, "BUDGET_EXHAUSTED");
        fixture.deployment.succeed(&[
            "budget",
            "set",
            "coder",
            "5",
            "usd/month",
            "--reserve",
            "incremental",
        ]);
        for tokens in [1_000, 3_000, 9_000] {
            let usage = json!({ "usage": { "prompt_tokens": 1, "completion_tokens": tokens } });
            let call = fixture.call(CHAT, request.clone()).await;
            call.answer(Body::from(usage.to_string()).into_response())
                .await
                .assert_ok();
        }
        fixture
            .caller
            .post(CHAT, &request.to_string())
            .await
            .assert_refused(429, "BUDGET_EXHAUSTED");
    })
    .await;
}
