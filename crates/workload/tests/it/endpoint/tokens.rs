//! Tests of `/token`.

use super::{LEDGER, LEDGER_GRANT, client::Endpoint, node::Node};

#[test]
fn a_program_gets_tokens_for_what_the_agent_may_call() {
    let node = Node::start();
    let grants = [
        LEDGER_GRANT,
        "https://bound.example read",
        "https://files.example files:* bearer",
    ];
    let billing = node.agent("billing", &grants);
    let endpoint = Endpoint::start(node.path("socket"), Some(&billing), None);
    let known = endpoint.until(
        |it| it.curl("/identity", &[]),
        |it| !it.json()["agent"].is_null(),
    );
    assert_eq!(known.text("agent"), "spiffe://dev.internal/billing");
    assert_eq!(known.json()["verifies"], false);

    let form = endpoint.token(&["resource=https://ledger.example/v1", "scope=ledger:read"]);
    assert_eq!(form.status, 200, "{form:?}");
    assert_eq!(form.header("cache-control"), Some("no-store"));
    assert_eq!(
        (form.text("token_type"), form.text("scope")),
        ("Bearer".into(), "ledger:read".into())
    );
    let lasts = form.json()["expires_in"].as_u64().unwrap();
    assert!((1..=300).contains(&lasts), "{lasts}");
    // Shell scripts use a query string and cache nothing. They get the same cached token.
    let query = endpoint.curl(
        "/token?audience=https://ledger.example/v1&scope=ledger:read",
        &[],
    );
    assert_eq!(query.text("access_token"), form.text("access_token"));
    let all = endpoint.token(&[
        "resource=https://ledger.example/v1",
        "grant_type=client_credentials",
    ]);
    assert_eq!(all.text("scope"), "ledger:read ledger:write");

    // Requests that exceed the grants, and malformed requests.
    for (parameters, status, error, said) in [
        (
            &["resource=https://other.example"][..],
            400,
            "invalid_target",
            "has no grant for",
        ),
        (
            &["resource=https://bound.example"],
            403,
            "access_denied",
            "bearer",
        ),
        (
            &["resource=https://files.example"],
            400,
            "invalid_scope",
            "files:*",
        ),
        (
            &["resource=https://ledger.example/v1", "scope=ledger:close"],
            400,
            "invalid_scope",
            "ledger:close",
        ),
        (
            &["scope=ledger:read"],
            400,
            "invalid_request",
            "`resource` is missing",
        ),
        (
            &["resource=https://a", "resource=https://b"],
            400,
            "invalid_request",
            "sent twice",
        ),
        (
            &["resource=https://a", "audience=https://b"],
            400,
            "invalid_request",
            "different services",
        ),
        (
            &["resource=https://ledger.example/Gr\u{f6}\u{df}e 7"],
            400,
            "invalid_target",
            "ASCII",
        ),
        (
            &["resource=https://a", "grant_type=password"],
            400,
            "unsupported_grant_type",
            "password",
        ),
    ] {
        let answer = endpoint.token(parameters);
        assert_eq!(
            (answer.status, &*answer.text("error")),
            (status, error),
            "{parameters:?}: {answer:?}"
        );
        assert!(
            answer.text("error_description").contains(said),
            "{parameters:?}: {answer:?}"
        );
    }
}

#[test]
fn grant_changes_and_suspensions_take_effect_without_a_restart() {
    let node = Node::start();
    let billing = node.agent("billing", &[LEDGER_GRANT]);
    let endpoint = Endpoint::start(node.path("socket"), Some(&billing), None);
    let asked = |resource: &str| endpoint.token(&[&format!("resource={resource}")]);
    endpoint.until(|_| asked(LEDGER), |it| it.status == 200);
    assert_eq!(asked("http://localhost:8000/mcp").status, 400);
    node.command(&["allow", "billing", "http://localhost:8000/mcp tools:call"]);
    let granted = endpoint.until(
        |_| asked("http://localhost:8000/mcp"),
        |it| it.status != 400,
    );
    assert_eq!(granted.text("scope"), "tools:call");

    // The service refuses the token, since the agent was suspended. Then it is resumed.
    let previous = asked(LEDGER).text("access_token");
    node.suspend("billing");
    let again = || {
        endpoint.token(&[
            "resource=https://ledger.example/v1",
            &format!("refused={previous}"),
        ])
    };
    let stopped = again();
    assert_eq!(
        (stopped.status, &*stopped.text("error")),
        (403, "access_denied"),
        "{stopped:?}"
    );
    assert!(
        stopped.text("error_description").contains("suspended"),
        "{stopped:?}"
    );
    node.command(&["resume", "agent", "billing", "--reason", "a test"]);
    let resumed = endpoint.until(|_| again(), |it| it.status != 403);
    assert_eq!(resumed.status, 200, "{resumed:?}");
    assert_ne!(resumed.text("access_token"), previous);
}
