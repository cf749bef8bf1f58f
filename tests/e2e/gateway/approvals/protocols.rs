//! Approval of MCP calls, WebSockets and merges.

use std::sync::Arc;

use axum::{
    Json, Router,
    http::StatusCode,
    routing::{get, put},
};
use chancery_tests::{
    cluster::Cluster,
    gateway::{Approver, Program, SECRET, Upstream},
};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::*;

fn tool_call(id: u8, amount: u32) -> String {
    let params = json!({ "name": "refund", "arguments": { "amount": amount }, "_meta": { "progressToken": id } });
    json!({ "jsonrpc": "2.0", "id": id, "method": "tools/call", "params": params }).to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cancelled_mcp_call_is_never_sent_and_a_retry_with_a_new_id_is() {
    let d = Deployment::on(Cluster::of(1).await, 2, LONG_WAIT).await;
    d.add_connection(
        "shop",
        SECRET,
        &["--preset=mcp", "--url=https://other.test/mcp"],
    )
    .await;
    let clerk = d
        .agent(
            "clerk",
            &["connection:shop tool=refund(amount<=100) approval=required"],
        )
        .await;
    let (approver, program) = (Approver::of(&d), Program::of_agent(&d, "clerk"));
    // The proxy sends the cancellation to the other gateway.
    let connect = async |is_direct| match is_direct {
        true => d
            .caller(0, &clerk, "shop")
            .await
            .with_prefix("/shop/other.test"),
        false => program.connect("other.test").await,
    };
    for (is_direct, amount) in [(true, 5), (false, 6)] {
        let held = post_in_background(&connect(is_direct).await, "/mcp", &tool_call(1, amount));
        let call = approver.next().await;
        assert_eq!(call.summary, "refund");
        let caller = connect(is_direct).await;
        let cancel = json!({ "jsonrpc": "2.0", "method": "notifications/cancelled", "params": { "requestId": 1 } });
        post(&caller, "/mcp", &cancel.to_string()).await.assert_ok();
        assert_eq!(
            held.await
                .unwrap()
                .assert_refused(200, "CALL_CANCELLED")
                .json()["id"],
            1
        );
        approver.approve(call.number).await;
        post(&caller, "/mcp", &tool_call(2, amount))
            .await
            .assert_ok();
    }
    let calls = Vec::from_iter(
        executed(&d)
            .into_iter()
            .filter(|it| it.contains("tools/call")),
    );
    assert_eq!(calls, [tool_call(2, 5), tool_call(2, 6)]);

    // The grant's limits cap what can be requested, and the suggested grant keeps the approval.
    let refused = post(&connect(false).await, "/mcp", &tool_call(3, 101)).await;
    refused.assert_refused(200, "TOOL_CALL_NOT_ALLOWED");
    assert!(
        refused
            .body
            .contains("'connection:shop tool=refund(amount=101) approval=required'"),
        "{refused:?}"
    );
    assert!(approver.pending().await.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rule_that_needs_approval_opens_no_websocket() {
    let d = Deployment::start(NO_WAIT).await;
    let clerk = d
        .agent("clerk", &["connection:api ANY / approval=required"])
        .await;
    let refused = d
        .http1_caller(0, &clerk, "api")
        .await
        .websocket("/ws")
        .await;
    refused
        .err()
        .unwrap()
        .assert_refused(403, "CALL_NOT_GRANTED");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_merge_is_pinned_to_the_approved_commit_and_a_push_voids_the_approval() {
    const PULL: &str = "/repos/acme/app/pulls/7";
    let (head, merges) = (
        Arc::new(Mutex::new("a".repeat(40))),
        Arc::new(Mutex::new(Vec::new())),
    );
    let (read, merged) = (head.clone(), merges.clone());
    let pull = async move || {
        Json(json!({ "number": 7, "head": { "sha": *read.lock() }, "base": { "ref": "main" } }))
    };
    let merge = async move |Json(body): Json<Value>| merged.lock().push(body);
    let router = Router::new()
        .route(PULL, get(pull))
        .route(&format!("{PULL}/merge"), put(merge));
    let d = Deployment::with_upstream(
        Cluster::of(1).await,
        Upstream::serving(router),
        1,
        LONG_WAIT,
    )
    .await;
    d.add_connection("github", SECRET, &["--preset=github"])
        .await;
    let coder = d
        .agent(
            "coder",
            &["connection:github tool=pulls.merge(repo=acme/app) approval=required"],
        )
        .await;
    let caller = d
        .caller(0, &coder, "github")
        .await
        .with_prefix("/github/api.github.com");
    let request = caller
        .request("PUT", &format!("{PULL}/merge"))
        .body(text_body(""))
        .unwrap();
    let held = tokio::spawn(async move { caller.fetch(request).await });

    let approver = Approver::of(&d);
    for commit in ["a", "b"].map(|it| it.repeat(40)) {
        let call = approver.next().await;
        assert_eq!(
            call.summary,
            "pulls.merge(repo=acme/app, number=7, base=main)"
        );
        assert_eq!(call.effect, format!("merges commit {commit} into main"));
        assert!(merges.lock().is_empty());
        *head.lock() = "b".repeat(40);
        approver.approve(call.number).await;
    }
    held.await.unwrap().assert_ok();
    assert_eq!(*merges.lock(), [json!({ "sha": "b".repeat(40) })]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_time_limited_approval_of_a_merge_does_not_cover_another_base_branch() {
    const PULL: &str = "/repos/acme/app/pulls/7";
    let current = Arc::new(Mutex::new((StatusCode::OK, "a", "staging")));
    let read = current.clone();
    let pull = async move || {
        let (status, head, base) = *read.lock();
        (
            status,
            Json(
                json!({ "number": 7, "head": { "sha": head.repeat(40) }, "base": { "ref": base } }),
            ),
        )
    };
    let router = Router::new()
        .route(PULL, get(pull))
        .route(&format!("{PULL}/merge"), put(async || ()))
        .route(&format!("{PULL}/update-branch"), put(async || ()));
    let d = Deployment::with_upstream(Cluster::of(1).await, Upstream::serving(router), 1, NO_WAIT)
        .await;
    d.add_connection("github", SECRET, &["--preset=github"])
        .await;
    let grant = "connection:github tool=pulls.merge(repo=acme/app) approval=required";
    let (coder, approver) = (d.agent("coder", &[grant]).await, Approver::of(&d));
    let caller = d
        .caller(0, &coder, "github")
        .await
        .with_prefix("/github/api.github.com");
    let merge = async |status, head, base| {
        *current.lock() = (status, head, base);
        let request = caller.request("PUT", &format!("{PULL}/merge"));
        caller.fetch(request.body(text_body("")).unwrap()).await
    };
    merge(StatusCode::OK, "a", "staging").await;
    approver
        .approve_for_a_time(approver.next().await.number)
        .await;
    merge(StatusCode::OK, "b", "staging").await.assert_ok();
    merge(StatusCode::OK, "b", "main")
        .await
        .assert_refused(403, "CALL_NEEDS_APPROVAL");

    let limited = merge(StatusCode::TOO_MANY_REQUESTS, "b", "staging").await;
    assert!(
        limited.status.is_server_error() && limited.body.contains("rate limit"),
        "{limited:?}"
    );

    let update = async |number| {
        let request = caller.request(
            "PUT",
            &format!("/repos/acme/app/pulls/{number}/update-branch"),
        );
        caller.fetch(request.body(text_body("")).unwrap()).await
    };
    update(7).await;
    let held = approver.pending().await.pop().unwrap();
    approver.approve_for_a_time(held.number).await;
    update(7).await.assert_ok();
    update(8).await.assert_refused(403, "CALL_NEEDS_APPROVAL");
}
