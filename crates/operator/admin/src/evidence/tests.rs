use chancery_connection::operations::Api;

use super::{Verdict::*, call::RecordedOperation, *};
use crate::grant::{Grant, GrantView};

fn api(format: &str) -> Enforcer {
    let spec = v1::ConnectionSpec {
        error_format: format.to_owned(),
        ..v1::ConnectionSpec::default()
    };
    Enforcer::Http(Api::of(&spec, "").unwrap())
}

fn grant(rules: &str) -> v1::Grant {
    format!("connection:a {rules}").parse::<Grant>().unwrap().0
}

/// A `POST` under `ANY /`, from `NAME ARGUMENT=VALUE…`. An argument without a value is unknown.
fn call(text: &str) -> RecordedCall {
    let mut words = text.split_whitespace();
    let resource = |it: &str| match it.split_once('=') {
        Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
        None => (it.to_owned(), None),
    };
    let operation = words.next().map(|name| RecordedOperation {
        name: name.to_owned(),
        resources: words.map(resource).collect(),
        is_handshake: false,
    });
    RecordedCall {
        audience: "connection:a".to_owned(),
        host: "a.test".to_owned(),
        method: "POST".to_owned(),
        tool: "/*".to_owned(),
        operations: operation.into_iter().collect(),
        ..RecordedCall::default()
    }
}

fn tool_call(name: &str) -> RecordedCall {
    RecordedCall {
        method: "tools/call".to_owned(),
        tool: name.to_owned(),
        ..call("")
    }
}

fn proposed(enforcer: &Enforcer, held: &str, calls: &[RecordedCall]) -> String {
    let proposal = propose(enforcer, &[grant(held)], &Vec::from_iter(calls));
    let texts = proposal
        .grants
        .into_iter()
        .map(|it| GrantView::from(it).to_string());
    Vec::from_iter(texts)
        .join("; ")
        .replace("connection:a ", "")
}

#[test]
fn a_replay_is_certain_only_about_what_was_recorded() {
    for (after, recorded, expected) in [
        ("tool=pulls.*(repo=a/b)", "pulls.merge repo=a/b", Allowed),
        ("tool=pulls.*(repo=a/b)", "pulls.merge repo=a/c", Refused),
        ("tool=pulls.*(repo=a/b)", "pulls.merge repo", Unknown),
        ("tool=issues.*(repo=a/b)", "pulls.merge repo", Refused),
        ("tool=issues.read", "", Unknown),
        ("tool=public.read", "contents.read repo=a/b", Unknown),
        ("POST /", "", Allowed),
        ("POST /repos/", "", Unknown),
        ("GET /", "", Refused),
        ("ANY https://b.test/", "pulls.merge repo=a/b", Refused),
    ] {
        assert_eq!(
            api("github").compare(&[grant("ANY /")], &[grant(after)], &call(recorded)),
            expected,
            "{after}: {recorded}"
        );
    }
}

#[test]
fn an_unrecorded_argument_or_scope_matters_only_if_its_limit_is_tightened() {
    let before = [grant("read write tool=pay(amount<=50) tool=list")];
    for (after, expected) in [
        ("read write tool=pay(amount<=50)", Allowed),
        ("read write tool=pay(amount<=10)", Unknown),
        ("read tool=pay", Unknown),
        ("read write tool=list", Refused),
    ] {
        assert_eq!(
            Enforcer::Service.compare(&before, &[grant(after)], &tool_call("pay")),
            expected,
            "{after}"
        );
    }
}

#[test]
fn a_proposal_covers_the_calls_and_stays_within_the_grant() {
    for (held, recorded, expected) in [
        (
            "ANY / depth=0",
            "identity.read;metadata.read repo=a/b;issues.read repo=a/b;issues.read repo=a/c",
            "depth=0 tool=issues.read(repo=a/b|a/c)",
        ),
        // Joining both arguments would allow a push to `main` of a/b.
        (
            "ANY /",
            "contents.write branch=x repo=a/b;contents.write branch=main repo=a/c",
            "tool=contents.write(branch=x,repo=a/b) tool=contents.write(branch=main,repo=a/c)",
        ),
        (
            "tool=issues.*(repo~a/*)",
            "issues.read repo;pulls.merge repo=a/b;issues.create repo=b/c",
            "tool=issues.read(repo~a/*)",
        ),
        (
            "tool=contents.write(repo~a/*)",
            "metadata.read repo=a/b",
            "tool=metadata.read(repo=a/b)",
        ),
        // The operation would also be allowed over REST.
        (
            "POST /graphql",
            "pulls.merge repo=a/b",
            "POST https://a.test/graphql",
        ),
        ("ANY /", "", "POST https://a.test/"),
        ("GET /", "pulls.merge repo=a/b", ""),
    ] {
        assert_eq!(
            proposed(
                &api("github"),
                held,
                &Vec::from_iter(recorded.split(';').map(call))
            ),
            expected
        );
    }
    let calls = [call(""), tool_call("pay.send")];
    assert_eq!(
        proposed(&Enforcer::Mcp, "tool=pay.*(amount<=5) tool=list", &calls),
        "tool=pay.send(amount<=5)"
    );
}

#[test]
fn a_websocket_handshake_does_not_allow_every_model() {
    let mut calls = ["generate model", "generate model=small"].map(call);
    calls[0].operations[0].is_handshake = true;
    assert_eq!(
        proposed(&api("openai"), "ANY /", &calls),
        "tool=generate(model=small)"
    );
}

#[test]
fn many_values_become_their_directory() {
    let calls = Vec::from_iter(
        (0..40).map(|it| call(&format!("contents.write repo=a/b branch=agent/{it}"))),
    );
    assert_eq!(
        proposed(&api("github"), "ANY /", &calls),
        "tool=contents.write(branch~agent/*,repo=a/b)"
    );
}

#[test]
fn a_value_that_looks_like_syntax_stays_a_literal() {
    for branch in ["*", "x|main", "x),tool=*("] {
        let pushed = [call(&format!("contents.write repo=a/b branch={branch}"))];
        let narrowed = grant(&proposed(&api("github"), "ANY /", &pushed));
        assert_eq!(api("github").grant_verdict(&narrowed, &pushed[0]), Allowed);
        assert_eq!(
            api("github").grant_verdict(&narrowed, &call("contents.write repo=a/b branch=main")),
            Refused
        );
    }
}

#[test]
fn calling_a_tool_that_is_named_like_a_wildcard_does_not_keep_the_wildcard() {
    let calls = ["pay.*", "pay.list"].map(tool_call);
    assert_eq!(
        proposed(&Enforcer::Mcp, "tool=pay.*", &calls),
        "tool=pay.list"
    );
}

#[test]
fn calls_without_paths_get_one_warning_that_says_how_to_record_them() {
    let calls = ["GET", "POST"].map(|it| RecordedCall {
        method: it.to_owned(),
        ..call("")
    });
    let warnings = propose(&api(""), &[grant("ANY /")], &Vec::from_iter(&calls)).warnings;
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(
        warnings
            .first()
            .unwrap()
            .contains("recording a --paths true")
    );
}
