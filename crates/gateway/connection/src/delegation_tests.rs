//! Checks the rules that nodes compute for a delegated token against what [`decide`] allows.

use std::sync::{Arc, LazyLock};

use chancery_client::{ToolLimit, v1};
use chancery_credential::{RuleKind, ToolCalls};
use proptest::{collection::vec, prelude::*, sample::select};
use serde_json::json;

use crate::{
    Call, Decision, HttpCall, Target, decide,
    operations::{Api, Operation, matching},
    rule_from_message,
};

const OPERATIONS: [&str; 4] = ["a.read", "a.write", "b", "admin.keys"];
const HOSTS: &[&str] = &[
    "",
    "",
    "",
    "location:https://a.test",
    "location:https://a.test|https://b.test",
    "location:https://b.test|https://c.test",
];

static API: LazyLock<Arc<Api>> = LazyLock::new(|| {
    let routes = OPERATIONS.map(|name| {
        format!("[operations.'{name}']\nroutes = ['GET /{name}']\narguments.key = {{}}\narguments.n = {{ type = 'number' }}\n")
    });
    Api::of(&v1::ConnectionSpec::default(), &routes.concat()).unwrap()
});

fn rule(text: &str) -> ToolCalls {
    rule_from_message(&text.parse::<ToolLimit>().unwrap().0).unwrap()
}

fn path_rule() -> impl Strategy<Value = ToolCalls> {
    let paths = select(vec!["*", "/*", "/x/*", "/x/", "/x/y/*", "/x/y", "/z"]);
    let methods = select(vec![
        "",
        "action:GET",
        "action:GET|POST",
        "action:HEAD|PUT",
        "action:POST|PUT",
    ]);
    (paths, methods, select(HOSTS))
        .prop_map(|(path, methods, hosts)| rule(&format!("{path}({methods},{hosts})")))
}

fn operation_rule() -> impl Strategy<Value = ToolCalls> {
    let names = select(vec![
        "*",
        "*",
        "a.*",
        "a.*",
        "a.read",
        "b",
        "admin.*",
        "admin.keys",
    ]);
    let keys = select(vec![
        "",
        "!key",
        "key=x/y|5",
        "key=x/*",
        "key~*",
        "key~x/*",
        "key~*/y",
        "key?~x*|z/y",
        "key?=5|x/../y",
        "key~*/y/*",
    ]);
    let numbers = select(vec!["", "", "n<=5", "n>=5", "n>=6", "n?=1|7", "n=5|7"]);
    (names, keys, numbers, select(HOSTS))
        .prop_map(|(name, key, n, hosts)| rule(&format!("{name}({key},{n},{hosts})")))
}

/// Whether the rules allow each call of a fixed list.
fn allowed(kind: RuleKind, rules: &[ToolCalls]) -> Vec<bool> {
    let allows = |call: Call<'_>| matches!(decide(rules, &call), Decision::Allow(_));
    let hosts = ["a.test", "b.test", "c.test"].map(|it| it.parse().unwrap());
    let at_each_host = |method: &'static str, path: &'static str| {
        let target = Target::parse(path).unwrap();
        hosts.each_ref().map(|upstream| HttpCall {
            method,
            upstream,
            target,
        })
    };
    let mut all = Vec::new();
    for method in ["GET", "HEAD", "POST", "PUT"]
        .into_iter()
        .filter(|_| kind == RuleKind::Http)
    {
        for path in ["/", "/x/", "/x/y", "/x/y/z", "/z"] {
            all.extend(at_each_host(method, path).map(|it| allows(Call::Http(it))));
        }
    }
    let keys = json!([null, 5, "5", "x/y", "x/*", "xx/y", "z/y", "x/y/z", "x/../y"]);
    let numbers = json!([null, 1, 5, 7, "7"]);
    for name in OPERATIONS {
        for key in keys.as_array().unwrap() {
            for n in numbers.as_array().unwrap() {
                let mut operation = Operation::new(name)
                    .with("key", key.clone())
                    .with("n", n.clone());
                operation.arguments.retain(|_, value| !value.is_null());
                let (arguments, operations) =
                    (Some(&operation.arguments), std::slice::from_ref(&operation));
                match kind {
                    RuleKind::Tools => all.push(allows(Call::Tool { name, arguments })),
                    // A path rule allows a request whatever it does, but cannot be exchanged for a
                    // reserved operation.
                    RuleKind::Http if name == "admin.keys" => {
                        all.extend(at_each_host("GET", "/x/y").map(|http| {
                            matches!(
                                matching::decide(rules, &API, Some(http.upstream), operations),
                                Decision::Allow(_)
                            )
                        }))
                    }
                    RuleKind::Http => all.extend(at_each_host("GET", "/x/y").map(|http| {
                        allows(Call::Operations {
                            http: Some(http),
                            api: &API,
                            operations,
                        })
                    })),
                }
            }
        }
    }
    all
}

fn check(kind: RuleKind, one: &[ToolCalls], other: &[ToolCalls], is_exact: bool) {
    let common = kind.intersect(one, other).unwrap_or_default();
    assert!(common.iter().all(ToolCalls::is_sound));
    // An open stream is authorized again by this comparison.
    assert!(
        common.is_empty() || kind.covers(one, &common) && kind.covers(other, &common),
        "{common:?}"
    );
    let covers = kind.covers(one, other);
    let [one, other, delegated] = [one, other, &common].map(|it| allowed(kind, it));
    for ((one, other), delegated) in one.into_iter().zip(other).zip(delegated) {
        let both = one && other;
        assert!(both || !delegated, "allows more: {common:?}");
        assert!(delegated == both || !is_exact, "allows less: {common:?}");
        assert!(both == other || !covers);
    }
}

fn any_rules() -> impl Strategy<Value = Vec<ToolCalls>> {
    vec(prop_oneof![1 => path_rule(), 4 => operation_rule()], 1..=16)
}

fn operation_rules() -> impl Strategy<Value = Vec<ToolCalls>> {
    vec(
        prop_oneof![1 => Just(rule("/*")), 9 => operation_rule()],
        1..=2,
    )
}

proptest! {
    #[test]
    fn a_delegated_token_never_allows_more_than_either_side(one in any_rules(), other in any_rules()) {
        check(RuleKind::Http, &one, &other, false);
        check(RuleKind::Tools, &one, &other, false);
    }

    #[test]
    fn overlapping_paths_give_their_overlap(one in vec(path_rule(), 1..=2), other in vec(path_rule(), 1..=4)) {
        check(RuleKind::Http, &one, &other, true);
    }

    #[test]
    fn overlapping_operations_and_tools_give_their_overlap(one in operation_rules(), other in operation_rules()) {
        check(RuleKind::Http, &one, &other, true);
        check(RuleKind::Tools, &one, &other, true);
    }
}
