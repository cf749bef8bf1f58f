use chancery_client::ToolLimit;
use chancery_connection::rule_from_message;
use serde_json::Value;

use super::*;

fn installation() -> Installation {
    Installation {
        account: "acme".to_owned(),
        site: "github.com".to_owned(),
        api_path: String::new(),
        permissions: "contents:write,issues:write,checks:read".to_owned(),
    }
}

fn narrow(rules: &str, field: &str) -> Option<Value> {
    let rule = |text: &str| rule_from_message(&text.parse::<ToolLimit>().unwrap().0).unwrap();
    let rules: Vec<_> = rules.split(' ').map(rule).collect();
    let body = installation().narrowing(&rules).ok()?;
    Some(serde_json::from_str::<Value>(&body).unwrap()[field].clone())
}

#[test]
fn a_token_reaches_only_the_repositories_that_its_rules_name() {
    for (rules, expected) in [
        ("/repos/acme/app/* /graphql", Some(json!(["app"]))),
        (
            "/repos/Acme/App /acme/lib.git/*",
            Some(json!(["app", "lib"])),
        ),
        (
            "/repos/acme/app/* /repos/other/* /user",
            Some(json!(["app"])),
        ),
        ("/repos/acme/app.*", Some(Value::Null)),
        ("/repos/acme/*", Some(Value::Null)),
        ("/*", Some(Value::Null)),
        ("/graphql", None),
        ("/repos/acme/app/* /*(amount<=5)", Some(json!(["app"]))),
        (
            "/acme/app.git/* /*(location:https://cdn.example)",
            Some(json!(["app"])),
        ),
        ("/*(location:https://api.github.com)", Some(Value::Null)),
        ("/*(location:https://github.com)", Some(Value::Null)),
        ("/repos/acme-other/*", None),
    ] {
        assert_eq!(narrow(rules, "repositories"), expected, "{rules}");
    }
}

#[test]
fn a_token_has_only_the_permissions_that_its_rules_need() {
    let fetch = "/acme/a.git/*(action:GET) /acme/a.git/git-upload-pack(action:POST)";
    let mixed = "/repos/acme/a/issues/* /repos/acme/a/*(action:GET)";
    for (rules, expected) in [
        (
            "/*",
            json!({ "contents": "write", "issues": "write", "checks": "read" }),
        ),
        (
            "/repos/acme/a/issues /graphql(action:POST)",
            json!({ "issues": "write" }),
        ),
        (
            "/repos/acme/a/issues /repos/acme/a/*(amount<=5)",
            json!({ "issues": "write" }),
        ),
        (fetch, json!({ "contents": "read" })),
        ("/acme/a.git/*", json!({ "contents": "write" })),
        ("/repos/acme/a/issues", json!({ "issues": "write" })),
        (
            mixed,
            json!({ "contents": "read", "issues": "write", "checks": "read" }),
        ),
    ] {
        assert_eq!(narrow(rules, "permissions"), Some(expected), "{rules}");
    }
}

#[test]
fn endpoints_that_manage_the_github_app_or_its_tokens_are_refused() {
    let is_refused = |path| installation().is_credential_path(&normalized_path(path));
    assert!(
        ["/app", "/APP//installations/8", "/installation/%74oken/"]
            .into_iter()
            .all(is_refused)
    );
    assert!(
        !["/installation/repositories", "/repos/acme/app/issues"]
            .into_iter()
            .any(is_refused)
    );
}

/// <https://docs.github.com/rest/using-the-rest-api/rate-limits-for-the-rest-api>
#[test]
fn a_secondary_rate_limit_is_waited_out_for_a_minute() {
    let refusal = |status: u16, message: &str| {
        let body = Bytes::from(json!({ "message": message }).to_string());
        let response = Response::builder().status(status).body(body).unwrap();
        problem(&response).refusal(&"api.github.com".parse().unwrap(), &response)
    };
    for limited in [
        refusal(429, ""),
        refusal(403, "You have exceeded a secondary rate limit"),
    ] {
        assert_eq!(limited.retry_after, Some(Duration::from_secs(60)));
        assert!(!limited.message.contains("suspended"));
    }
    assert_eq!(refusal(403, "Forbidden").retry_after, None);
}

#[test]
fn operation_rules_narrow_repositories_and_permissions() {
    for (rules, expected) in [
        (
            "issues.*(repo=acme/app|other/lib) public.read",
            Some(json!(["app"])),
        ),
        (
            "*(repo=acme/app) contents.read(repo~other/*)",
            Some(json!(["app"])),
        ),
        ("contents.read(repo~acme/app-*)", Some(Value::Null)),
        ("contents.read", Some(Value::Null)),
        ("contents.read(repo=acme/*)", None),
        ("public.read", None),
    ] {
        assert_eq!(narrow(rules, "repositories"), expected, "{rules}");
    }
    let rules = "issues.comment(repo=acme/app) issues.read(repo=acme/app) \
                 contents.read(repo=acme/app) contents.write(repo=other/lib)";
    let expected = json!({ "checks": "read", "contents": "read", "issues": "write" });
    assert_eq!(narrow(rules, "permissions"), Some(expected));
}
