//! Exit codes, by which programs distinguish mistakes, refusals and outages.

use std::{
    net::{Ipv4Addr, TcpListener},
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

use chancery_tests::{
    chancery::{json, run, succeed},
    cluster::Cluster,
};
use serde_json::Value;

use super::shell::{free_addresses, stderr};

/// The exit code of a local error. `chancery --help` documents it and the following codes.
const LOCAL: i32 = 1;
const USAGE: i32 = 2;
const REFUSED: i32 = 3;
const OUTAGE: i32 = 4;
const UNKNOWN: i32 = 5;

/// Runs a command that must fail, with human-readable output and with JSON. Returns the error of
/// the JSON output.
fn fails(directory: &Path, code: i32, kind: &str, arguments: &[&str]) -> Value {
    let output = run(directory, arguments);
    let text = stderr(&output);
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {text}");
    let begins = format!("chancery: {kind}");
    assert!(text.starts_with(&begins), "{arguments:?}: {text}");

    let output = run(directory, &[arguments, &["--output", "json"]].concat());
    assert_eq!(output.status.code(), Some(code), "{arguments:?}");
    let error: Value = serde_json::from_slice(&output.stderr).unwrap();
    let error = error["error"].clone();
    assert_eq!(error["exit_code"], code, "{arguments:?}");
    assert_eq!(error["kind"], kind, "{arguments:?}");
    error
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_errors_refusals_and_outages_have_different_exit_codes() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let profile = ["--profile", "profile"];

    let unnamed = fails(&home, USAGE, "usage", &["whoami"]);
    assert!(unnamed["next"].as_str().unwrap().contains("--profile"));
    let nameless = [&["suspend", "agent", "--reason", "a test"], &profile[..]].concat();
    fails(&home, USAGE, "usage", &nameless);
    let unknown_word = run(&home, &["tokens"]);
    assert_eq!(unknown_word.status.code(), Some(USAGE));

    let stranger = ["agent", "get", "spiffe://test.example/nobody"];
    let refused = fails(
        &home,
        REFUSED,
        "refused",
        &[&stranger, &profile[..]].concat(),
    );
    assert_eq!(refused["reason"], "AGENT_UNKNOWN");

    let [nobody] = free_addresses().map(|address| address.to_string());
    let away = ["--endpoint", &nobody, "--timeout", "1s"];
    let read = [&["whoami"], &profile[..], &away].concat();
    fails(&home, OUTAGE, "outage", &read);
    let change = [&["owner", "add", "payments"], &profile[..], &away].concat();
    let outage = fails(&home, OUTAGE, "outage", &change);
    let message = outage["message"].as_str().unwrap();
    assert!(message.contains("nothing was changed"), "{message}");
    let status = [
        "node",
        "status",
        "--profile",
        "profile",
        "--endpoint",
        &nobody,
    ];
    fails(&home, OUTAGE, "outage", &status);

    // The error said that nothing was changed, and nothing was.
    let owners = json(&home, &[&["owner", "list"], &profile[..]].concat());
    assert_eq!(owners, Value::Array(Vec::new()));
}

/// The kernel of a paused node still accepts connections, but no handshake follows.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_tls_handshake_is_reported_as_an_outage_not_an_unknown_outcome() {
    let cluster = Cluster::of(1).await;
    let paused = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let address = paused.local_addr().unwrap().to_string();
    let change = ["owner", "add", "payments", "--profile", "profile"];
    // The short timeout expires during the first attempt, and the long one after it.
    for timeout in ["1s", "3s"] {
        let away = ["--endpoint", &address, "--timeout", timeout];
        let command = [&change[..], &away].concat();
        fails(&cluster.path(), OUTAGE, "outage", &command);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resent_command_that_reaches_no_node_reports_an_unknown_outcome() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let id = format!("{}-{}", now.as_millis(), "ab".repeat(16));
    let change = ["owner", "add", "payments", "--profile", "profile"];
    let change = [&change[..], &["--request-id", &id]].concat();
    succeed(&home, &change);

    let [nobody] = free_addresses().map(|address| address.to_string());
    let again = [&change[..], &["--endpoint", &nobody, "--timeout", "1s"]].concat();
    fails(&home, UNKNOWN, "unknown outcome", &again);
}

#[test]
fn the_help_documents_exit_codes_1_to_5() {
    let home = tempfile::tempdir().unwrap();
    let help = run(home.path(), &["--help"]);
    assert_eq!(help.status.code(), Some(0));
    let help = String::from_utf8(help.stdout).unwrap();
    for (code, word) in [
        (LOCAL, "local error"),
        (USAGE, "usage error"),
        (REFUSED, "refused"),
        (OUTAGE, "outage"),
        (5, "unknown"),
    ] {
        let line = format!("  {code}  ");
        let line = help.lines().find(|found| found.starts_with(&line));
        assert!(
            line.is_some_and(|line| line.contains(word)),
            "{code}: {help}"
        );
    }
}

/// Every user of the machine can read the command lines of processes.
#[test]
fn a_token_on_the_command_line_is_refused_and_not_echoed() {
    let home = tempfile::tempdir().unwrap();
    let token = "eyJhbGciOiJFZERTQSJ9.eyJzdWIiOiJ4In0.c2lnbmF0dXJl";
    for command in [
        vec!["token", "inspect", token],
        vec![
            "token",
            "verify",
            token,
            "--audience",
            "https://ledger.example",
        ],
        vec!["token", "revoke", token, "--reason", "a test"],
    ] {
        let error = fails(home.path(), USAGE, "usage", &command);
        let next = error["next"].as_str().unwrap();
        assert!(next.contains("standard input"), "{next}");
        assert!(next.contains("revoke it"), "{next}");
        assert!(!error.to_string().contains(token), "{error}");
    }
}

/// systemd restarts a node after a fault, but not after an error that would only occur again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exit_codes_show_a_supervisor_whether_to_restart() {
    let mut cluster = Cluster::of(1).await;
    let home = cluster.path();
    let configuration = cluster.nodes[0].configuration();
    let serve = ["serve", "--config", configuration.to_str().unwrap()];
    let start_once_more = run(&home, &serve);
    let text = stderr(&start_once_more);
    assert_eq!(start_once_more.status.code(), Some(LOCAL), "{text}");
    assert!(text.contains("in use by another process"), "{text}");

    cluster.nodes[0].kill();
    let misspelt = home.join("misspelt.toml");
    let text = std::fs::read_to_string(&configuration).unwrap();
    std::fs::write(&misspelt, format!("api_thread = 3\n{text}")).unwrap();
    let serve_misspelt = ["serve", "--config", misspelt.to_str().unwrap()];
    assert_eq!(run(&home, &serve_misspelt).status.code(), Some(USAGE));
    std::fs::copy(home.join("n1/server.key"), home.join("n1/peer.key")).unwrap();
    let exchanged = run(&home, &serve);
    let text = stderr(&exchanged);
    assert_eq!(exchanged.status.code(), Some(REFUSED), "{text}");

    let unit = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/systemd/chancery.service");
    let unit = std::fs::read_to_string(unit).unwrap();
    let never = unit
        .lines()
        .find_map(|line| line.strip_prefix("RestartPreventExitStatus="))
        .unwrap();
    assert_eq!(never, format!("{USAGE} {REFUSED}"));
}
