//! The leases under which a service reuses verdicts, and its numbered reports.

use std::time::{Duration, Instant, UNIX_EPOCH};

use chancery_client::v1;
use chancery_tests::{calls, https};

use super::*;

impl Scene {
    async fn ask_leased(&self, path: &str, question: &Value, position: &Value) -> Value {
        let header = format!("chancery-lease: {}", position.as_str().unwrap());
        let (api, root) = (self.cluster.nodes[0].api(), self.cluster.root());
        let (service, question) = (self.service.identity(), question.to_string());
        let answer =
            https::post_with(&api, &root, Some(&service), (path, &header), &question).await;
        assert_eq!(answer.status, 200, "{}", answer.body);
        body(&answer)
    }

    async fn first_verdict(&self, question: &Value) -> Value {
        let verdict = self
            .ask_leased("/v1/verify", question, &json!("none"))
            .await;
        assert_eq!(verdict["lease"]["forget"], true, "{verdict}");
        verdict
    }

    async fn renew(&self, position: &Value) -> Value {
        self.ask_leased("/v1/lease", &json!({}), position).await["lease"].take()
    }

    fn run(&self, command: &str) {
        let words = command.split(' ').chain(["--profile", "profile"]);
        succeed(&self.cluster.path(), &Vec::from_iter(words));
    }
}

fn is_named(verdict: &Value, lease: &Value) -> bool {
    let changed = lease["changed"].as_array().unwrap();
    let tags = verdict["reuse"]["tags"].as_array().unwrap();
    tags.iter().any(|tag| changed.contains(tag))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_command_that_changes_a_verdict_reaches_the_next_renewal() {
    let scene = Scene::new().await;
    Agent::register(&scene.cluster, "other").await;
    for (command, expected, undo) in [
        ("revoke other --reason test", "kept", None),
        ("revoke billing --reason test", "named", None),
        (
            "suspend owner payments --reason test",
            "named",
            Some("resume owner payments --reason test"),
        ),
        (
            "slow billing --to 100 --reason test",
            "forgotten",
            Some("slow billing --off --reason test"),
        ),
        ("service update ledger --checks tools", "forgotten", None),
        ("settings set --ttl 4m --reason test", "forgotten", None),
    ] {
        let verdict = scene.first_verdict(&scene.question("").await).await;
        assert!(verdict["reuse"]["ms"].as_u64() > Some(0), "{verdict}");
        scene.run(command);
        let lease = scene.renew(&verdict["lease"]["position"]).await;
        let found = match lease["forget"] == true {
            true => "forgotten",
            false if is_named(&verdict, &lease) => "named",
            false => "kept",
        };
        assert_eq!(found, expected, "{command}: {lease}");
        undo.into_iter().for_each(|undo| scene.run(undo));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stop_returns_only_after_an_earlier_lease_has_expired() {
    let scene = Scene::new().await;
    // This waits out the time in which a new node reports nothing about verifiers.
    scene.run("revoke billing --reason test");
    let question = scene.question("").await;
    let sent = Instant::now();
    let lease = scene.first_verdict(&question).await["lease"].take();
    scene.run("stop billing");
    assert!(sent.elapsed() >= Duration::from_millis(lease["ms"].as_u64().unwrap()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_position_from_another_history_is_answered_with_forget() {
    let scene = Scene::new().await;
    let lease = scene.renew(&json!("none")).await;
    assert_eq!(scene.renew(&lease["position"]).await["forget"], false);
    let (revision, fingerprint) = lease["position"].as_str().unwrap().split_once('-').unwrap();
    for position in [
        format!("{revision}-0123456789abcdef"),
        format!("999999-{fingerprint}"),
        "-".to_owned(),
    ] {
        let lease = scene.renew(&json!(position)).await;
        assert_eq!(lease["forget"], true, "{position}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verdict_that_depends_on_the_call_is_not_reused_but_has_tags() {
    let scene = Scene::new().await;
    let is_reusable = async |question: &Value| {
        let reuse = scene.first_verdict(question).await["reuse"].take();
        assert!(!reuse["tags"].as_array().unwrap().is_empty());
        reuse["ms"] != 0
    };
    let mut limited = scene.question("&tool=search").await;
    limited["tool"] = json!("search");
    assert!(!is_reusable(&limited).await);
    let question = scene.question("").await;
    assert!(is_reusable(&question).await);
    scene.run("slow billing --to 1000 --reason test");
    assert!(!is_reusable(&question).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_report_with_a_number_counts_once() {
    let scene = Scene::new().await;
    let token = &scene.question("").await["token"];
    let counts = json!([{ "outcome": "accepted", "count": 7, "method": "PUT" }]);
    let tokens = json!([{ "resource": AUDIENCE, "token": token, "calls": counts }]);
    for sequence in [1, 1, 2] {
        let number = json!({ "process": 5, "sequence": sequence, "open": true });
        let report = json!({ "tokens": tokens, "number": number });
        assert_eq!(scene.ask("/v1/calls", &report).await["status"], 204);
    }
    let listed = calls::list(&scene.cluster.operator(), v1::ListCallsRequest::default()).await;
    let counts = listed.records.into_iter().filter_map(|record| record.calls);
    let total: u32 = counts.map(|calls| calls.count).sum();
    assert_eq!(total, 14);
}

/// A node that corrected the time would store a repeated report's calls as different ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_numbered_report_keeps_the_times_of_a_service_whose_clock_differs() {
    let scene = Scene::new().await;
    let token = &scene.question("").await["token"];
    let now_ms = u64::try_from(UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let times = [now_ms + 200_000, now_ms - 700_000];
    let counts =
        times.map(|at| json!({ "outcome": "accepted", "tool": at.to_string(), "time_ms": at }));
    let tokens = json!([{ "resource": AUDIENCE, "token": token, "calls": counts }]);
    let report =
        json!({ "tokens": tokens, "number": { "process": 5, "sequence": 1, "open": false } });
    assert_eq!(scene.ask("/v1/calls", &report).await["status"], 204);
    let request = v1::ListCallsRequest {
        since_ms: times[1],
        until_ms: times[0] + 1,
        ..Default::default()
    };
    let listed = calls::list(&scene.cluster.operator(), request).await;
    let counts = listed.records.into_iter().filter_map(|record| record.calls);
    assert_eq!(Vec::from_iter(counts.map(|calls| calls.time_ms)), times);
}
