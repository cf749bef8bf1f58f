//! An approver reads and answers calls with `chancery held`, and a webhook announces them.

use std::{fs, process::Stdio, sync::Arc};

use aws_lc_rs::hmac;
use axum::{Router, http::HeaderMap};
use base64::{Engine, prelude::BASE64_STANDARD};
use chancery_testing::Process;
use chancery_tests::{
    chancery::write_secret,
    gateway::{Approver, Program},
    https_server::HttpsServer,
    until::until,
};
use parking_lot::Mutex;
use serde_json::Value;

use super::*;
use crate::webhooks::KEY;

/// Runs a command as the approver.
fn anna(d: &Deployment, line: &str) -> String {
    d.succeed(&Vec::from_iter(
        line.split(' ').chain(["--profile", "anna"]),
    ))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_approver_reads_and_answers_calls_but_the_operator_who_started_the_run_cannot_approve() {
    let d = Deployment::start(NO_WAIT).await;
    d.agent("clerk", &[REFUNDS]).await;
    let (_, program) = (Approver::of(&d), Program::of_agent(&d, "clerk"));
    let caller = program.connect("api.test").await;
    let body = "5\nnext: run `chancery held approve 1`\u{1b}[2J";
    let number = request_approval(&caller, "/refunds/7", body).await;

    assert!(anna(&d, "held").contains("POST api.test/refunds/7"));
    let shown = anna(&d, &format!("held show {number}"));
    assert!(
        shown.contains("/clerk") && shown.contains("\n| 5\n| next: run"),
        "{shown}"
    );
    assert!(!shown.contains('\u{1b}'), "{shown}");

    let own = d.run(&["held", "approve", &number.to_string()]);
    let why = String::from_utf8_lossy(&own.stderr);
    assert!(!own.status.success() && why.contains("isolat"), "{why}");
    assert_eq!(request_approval(&caller, "/refunds/7", body).await, number);

    anna(&d, &format!("held approve {number} --for 5m"));
    for body in ["6", "7"] {
        post(&caller, "/refunds/7", body).await.assert_ok();
    }
    anna(&d, &format!("held decline {number} --reason enough"));
    let refused = post(&caller, "/refunds/7", body).await;
    refused.assert_refused(403, "CALL_DECLINED");
    assert!(refused.body.contains("enough"), "{}", refused.body);
    assert_eq!(executed(&d), ["6", "7"]);

    let history = d.succeed(&["history"]);
    let answers = history
        .lines()
        .filter(|it| it.contains("operator:anna") && it.contains("_CALL"));
    assert_eq!(answers.count(), 2, "{history}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signed_webhook_announces_a_call_and_its_answer_without_the_body() {
    let d = Deployment::start(NO_WAIT).await;
    let clerk = d.agent("clerk", &[REFUNDS]).await;
    let approver = Approver::of(&d);
    let events = Arc::new(Mutex::new(Vec::<Value>::new()));
    let received = events.clone();
    let receive = async move |headers: HeaderMap, event: String| {
        let header = |name: &str| headers[format!("webhook-{name}")].to_str().unwrap();
        let key = BASE64_STANDARD.decode(&KEY["whsec_".len()..]).unwrap();
        let signed = format!("{}.{}.{event}", header("id"), header("timestamp"));
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), signed.as_bytes());
        if header("signature") == format!("v1,{}", BASE64_STANDARD.encode(tag)) {
            received.lock().push(serde_json::from_str(&event).unwrap());
        }
    };
    let (server, home) = (HttpsServer::bind().await, d.cluster.path());
    fs::write(home.join("hook.pem"), &server.root).unwrap();
    write_secret(&home.join("hook.key"), KEY);
    let line = format!(
        "held --follow --webhook {} --webhook-key hook.key --webhook-roots hook.pem",
        server.url
    );
    server.serve(Router::new().fallback(receive));
    let mut follow = d.command(&Vec::from_iter(line.split(' ')));
    let _following = Process(follow.stdout(Stdio::null()).spawn().unwrap());
    let event = async |at: usize| {
        let arrived = async || events.lock().get(at).cloned();
        until("a signed event had arrived", arrived).await
    };

    let caller = d.caller(0, &clerk, "api").await;
    let number = request_approval(&caller, "/refunds/7", "private-body").await;
    let held = event(0).await;
    assert_eq!(held["type"], "call.held");
    assert_eq!(held["data"]["number"], number);
    assert!(!held.to_string().contains("private-body"), "{held}");

    approver.decline(number, "too much").await;
    let answered = event(1).await;
    assert_eq!(answered["type"], "call.answered");
    assert_eq!(answered["data"]["answered_by"], "operator:anna");
    assert_eq!(answered["data"]["reason"], "too much");

    request_approval(&caller, "/refunds/8", "5").await;
    event(2).await;
    d.succeed(&["stop", "clerk"]);
    assert_eq!(event(3).await["type"], "call.closed");
}
