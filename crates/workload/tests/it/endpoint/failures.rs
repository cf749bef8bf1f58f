//! Tests with an unreachable node and with malformed requests.

use std::{io::Write, os::unix::net::UnixStream};

use serde_json::json;

use super::{
    LEDGER, LEDGER_GRANT,
    client::{Endpoint, curl},
    node::Node,
};

#[test]
fn programs_may_start_before_the_cluster_and_outlast_its_restart() {
    let mut node = Node::start();
    let (billing, ledger) = (
        node.agent("billing", &[LEDGER_GRANT]),
        node.service("ledger", LEDGER),
    );
    node.stop();
    let endpoint = Endpoint::start(node.path("socket"), Some(&billing), Some(&ledger));
    let identity = endpoint.curl("/identity", &[]);
    assert_eq!(
        (identity.status, &identity.json()["agent"]),
        (200, &json!(null))
    );
    let read = ["resource=https://ledger.example/v1"];
    let early = endpoint.token(&read);
    assert_eq!(
        (early.status, &*early.text("error")),
        (503, "temporarily_unavailable")
    );
    assert!(early.header("retry-after").is_some(), "{early:?}");
    let question = json!({ "token": "a.b.c", "resource": LEDGER });
    assert_eq!(endpoint.verify(&question).status, 503);

    node.start_again();
    let minted = endpoint
        .until(|it| it.token(&read), |it| it.status == 200)
        .text("access_token");
    let question = json!({ "token": minted, "resource": LEDGER });
    endpoint.until(|it| it.verify(&question), |it| it.status == 200);

    // A cached token is served while the cluster is down, and is still valid after the restart.
    node.stop();
    assert_eq!(endpoint.token(&read).text("access_token"), minted);
    endpoint.until(|it| it.verify(&question), |it| it.status == 503);
    node.start_again();
    endpoint.until(|it| it.verify(&question), |it| it.status == 200);
}

#[test]
fn malformed_requests_get_errors_and_do_not_affect_other_clients() {
    let directory = tempfile::tempdir().unwrap();
    let endpoint = Endpoint::start(
        directory.path().join("mit Umlauten \u{e4}\u{f6}\u{fc}"),
        None,
        None,
    );
    // Clients that start a request and never finish it.
    let forgotten: Vec<UnixStream> = (0..100)
        .map(|_| {
            let mut program = UnixStream::connect(&endpoint.socket).unwrap();
            program
                .write_all(b"POST /token HTTP/1.1\r\nHost: a\r\nContent-Le")
                .unwrap();
            program
        })
        .collect();
    let large = vec![b'a'; 1 << 20];
    let json = [
        "-H",
        "content-type: application/json",
        "--data-binary",
        "@-",
    ];
    let chunked = [&json[..], &["-H", "transfer-encoding: chunked"]].concat();
    for (path, arguments, status, said) in [
        (
            "/token",
            &["--data-binary", "@-"][..],
            413,
            "longer than 65536 bytes",
        ),
        ("/verify", &json, 413, "longer than 65536 bytes"),
        ("/verify", &chunked, 413, "longer than 65536 bytes"),
        ("/verify", &["-d", "token=a"], 415, "application/json"),
        (
            "/token",
            &["-H", "content-type: application/json", "-d", "{}"],
            415,
            "x-www-form-urlencoded",
        ),
        ("/token", &["-X", "DELETE"], 405, "DELETE"),
        ("/tokens", &[], 404, "/tokens"),
        (
            "/verify",
            &["-H", "content-type: application/json", "-d", "{"],
            422,
            "cannot be parsed",
        ),
        ("/token?resource=https://a", &[], 503, "no agent identity"),
    ] {
        let answer = curl(&endpoint.socket, path, arguments, &large);
        assert_eq!(answer.status, status, "{path} {arguments:?}: {answer:?}");
        assert!(
            answer.text("error_description").contains(said),
            "{answer:?}"
        );
    }
    let version = |option: &str| endpoint.curl("/identity", &[option]).status;
    assert_eq!(
        (version("--http2-prior-knowledge"), version("--http1.0")),
        (200, 200)
    );
    drop(forgotten);
}

#[test]
fn call_reports_get_503_until_the_verifier_has_reached_a_node() {
    let mut node = Node::start();
    let ledger = node.service("ledger", LEDGER);
    node.stop();
    let endpoint = Endpoint::start(node.path("socket"), None, Some(&ledger));
    let body = [
        "-H",
        "content-type: application/json",
        "-d",
        r#"{"tokens": []}"#,
    ];
    assert_eq!(endpoint.curl("/calls", &body).status, 503);
    node.start_again();
    endpoint.until(|it| it.curl("/calls", &body), |it| it.status == 204);
}
