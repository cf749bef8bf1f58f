//! Settings are changed by commands, and the audit log shows who changed what, and why.

use chancery_client::{Identity, v1};
use chancery_tests::{
    agent::{Agent, mint, mint_request},
    chancery::{json, run, succeed, write_secret},
    cluster::{Cluster, long_retries},
    enrolment::{keyless_agent, secret},
};
use serde_json::Value;

/// Appends the operator's `--profile` option to the arguments.
fn as_root<'a>(arguments: &[&'a str]) -> Vec<&'a str> {
    [arguments, &["--profile", "profile"]].concat()
}

fn history(cluster: &Cluster, filters: &[&str]) -> Vec<Value> {
    let arguments = as_root(&[&["history", "--limit", "0"], filters].concat());
    json(&cluster.path(), &arguments)
        .as_array()
        .unwrap()
        .clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_excessive_ttl_cap_is_refused_and_a_lowered_one_is_enforced_and_audited() {
    let cluster = Cluster::of(1).await;
    let path = cluster.path();
    let explain = as_root(&["settings", "explain", "--ttl-cap", "2h"]);
    let explained = run(&path, &[&explain[..], &["--output", "json"]].concat());
    assert_eq!(explained.status.code(), Some(3), "as `set` would be");
    let rules: Value = serde_json::from_slice(&explained.stdout).unwrap();
    let broken: Vec<_> = rules
        .as_array()
        .unwrap()
        .iter()
        .filter(|rule| rule["holds"] == false)
        .map(|rule| rule["setting"].as_str().unwrap())
        .collect();
    assert_eq!(broken, ["ttl_cap_s"], "{rules}");

    let set = as_root(&["settings", "set", "--ttl-cap", "2h", "--reason", "too long"]);
    let refused = run(&path, &set);
    assert!(!refused.status.success());
    let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(
        stderr.contains("ttl_cap_s is 7200, and must be at most an hour minus one second = 3599"),
        "{stderr}"
    );

    let agent = Agent::register(&cluster, "capped").await;
    let client = agent.at(&cluster, &[0]);
    let long = v1::MintRequest {
        ttl_seconds: 900,
        ..mint_request()
    };
    let token = client.mint(long.clone()).await.unwrap();
    let set = ["settings", "set", "--ttl-cap", "10m", "--reason", "shorter"];
    let changed = json(&path, &as_root(&set));
    assert_eq!(changed["ttl_cap"], "10m");
    let over = client.mint(long).await.unwrap_err();
    assert_eq!(over.reason(), Some("TTL_OVER_CAP"), "{over}");
    mint(&client).await.unwrap();
    let after = changed["committed"]["consistency_token"].as_str().unwrap();
    let verdict = chancery_tests::verify::verdict(&cluster, 0, &agent, &token.token, after).await;
    assert!(
        verdict.is_some(),
        "a token that lives longer than the cap is refused"
    );

    // The audit log shows who changed the settings, why, and the outcome.
    let entries = history(&cluster, &["--command", "set_settings"]);
    let entries: Vec<_> = entries
        .iter()
        .map(|entry| {
            let text = |name: &str| entry[name].as_str().unwrap().to_owned();
            (
                text("actor"),
                text("reason"),
                text("details"),
                text("outcome"),
            )
        })
        .collect();
    let entry = |reason: &str, details: &str, outcome: &str| {
        (
            "operator:root".into(),
            reason.into(),
            details.into(),
            outcome.into(),
        )
    };
    // The refused change is missing: it was rejected before it was written to the log.
    assert_eq!(entries, [entry("shorter", "ttl_cap_s=600", "done")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_is_filtered_by_subject_actor_node_and_time() {
    let mut cluster = Cluster::of(1).await;
    for name in ["billing", "mailing"] {
        Agent::register(&cluster, name).await;
    }
    let id = "spiffe://test.example/billing";
    let subject = "agent:spiffe://test.example/billing";
    let path = cluster.path();
    succeed(
        &path,
        &as_root(&["suspend", "agent", id, "--reason", "looks odd"]),
    );
    succeed(
        &path,
        &as_root(&["resume", "agent", id, "--reason", "was a test"]),
    );
    let words = |entries: &[Value]| -> Vec<String> {
        let word = |entry: &Value| entry["command"].as_str().unwrap().to_owned();
        entries.iter().map(word).collect()
    };
    let about = history(&cluster, &["--about", subject]);
    assert_eq!(words(&about), ["RESUME", "SUSPEND", "REGISTER_AGENT"]);
    assert!(about.iter().all(|entry| entry["via"] == 1));
    assert_eq!(about[1]["reason"], "looks odd");
    let by_nodes = history(&cluster, &["--actor", "node:1"]);
    assert!(words(&by_nodes).contains(&"OPEN_ISSUER".to_owned()));
    assert_eq!(history(&cluster, &["--via", "2"]), Vec::<Value>::new());
    assert_eq!(history(&cluster, &["--until", "1h"]), Vec::<Value>::new());

    // The audit log survives a restart.
    cluster.nodes[0].kill();
    cluster.start(0).await;
    assert_eq!(history(&cluster, &["--about", subject]), about);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tables_name_the_real_kind_of_a_subject_and_json_keeps_its_encoding() {
    let cluster = Cluster::of(1).await;
    let path = cluster.path();
    let table = |arguments: &[&str]| String::from_utf8(run(&path, arguments).stdout).unwrap();
    let agent = keyless_agent(&cluster, "job").await;
    let process = cluster.client(&[0], Some(Identity::generate().unwrap()), long_retries());
    let instance = process.enrol(&secret(&cluster, &agent).await, "").await;
    let number = instance.unwrap().number.to_string();
    write_secret(&path.join("token"), &mint(&process).await.unwrap().token);

    let inspect = ["token", "inspect", "token"];
    let shown = table(&inspect);
    let has_row = |line: &str| line.split_whitespace().eq(["instance", &number]);
    assert!(shown.lines().any(has_row), "{shown}");
    assert!(!shown.contains("grant sets"), "{shown}");
    assert_eq!(
        json(&path, &inspect)["claims"]["set"][0],
        format!("instance@{number}")
    );

    succeed(&path, &as_root(&["owner", "add", "acme", "--tenant"]));
    for (kind, name, encoded) in [
        ("tenant", "acme", "owner:acme".to_owned()),
        ("instance", &number, format!("grant-set:instance@{number}")),
    ] {
        succeed(
            &path,
            &as_root(&["suspend", kind, name, "--reason", "test"]),
        );
        let about = format!("{kind}:{name}");
        let shown = table(&as_root(&["history", "--about", &about]));
        assert!(
            shown.contains(&about) && !shown.contains(&encoded),
            "{shown}"
        );
        let entry = &history(&cluster, &["--about", &about])[0];
        assert_eq!(entry["kind"], kind);
        assert_eq!(entry["about"][0], encoded);
    }
}
