//! `grants.md`: the options that the parser of grants accepts, and the limits of the state machine.

use std::collections::BTreeSet;

use chancery_admin::grant::Grant;
use chancery_authority::{MAX_GRANT_SCOPES, MAX_GRANTS, MAX_GRANTS_BYTES};
use chancery_credential::{MAX_ACTORS, MAX_GRANT_SETS, MAX_TOOL_CALLS};
use chancery_testing::{assert_generated_section, markdown_table};

/// An example of each option, and its meaning.
const OPTIONS: [(&str, &str); 8] = [
    (
        "ttl=2m",
        "The longest lifetime of a token, from one second to under an hour. Default: the cluster's `ttl-cap`.",
    ),
    (
        "bearer",
        "Allows bearer tokens. Without it, each token is bound to the agent's certificate or DPoP key.",
    ),
    (
        "from=2030-01-31T09:00:00Z",
        "No token is minted before this time. A duration, such as `2h`, counts from now.",
    ),
    (
        "until=8h",
        "No token is minted after this time, and no token outlives it.",
    ),
    (
        "depth=1",
        "How many times a token may be delegated onward to another agent. `0` forbids delegation.",
    ),
    (
        "approval=required",
        "A gateway holds each call until [a person approves it](../guides/approve-calls.md). Only for a connection.",
    ),
    (
        "tool=pay.send(amount<=100)",
        "Allows only the named tool calls. Repeat it for each tool.",
    ),
    (
        "scope=bearer",
        "A scope that would otherwise be read as an option.",
    ),
];

/// An example of each form of `tool=`, and the calls that it allows.
const TOOL_LIMITS: [(&str, &str); 12] = [
    ("search", "Any call of the tool `search`."),
    (
        "files.*",
        "Any call of a tool whose name begins with `files.`.",
    ),
    (
        "pay.send(amount>=1,amount<=100)",
        "Calls whose argument `amount` is a number in that range. The bounds are whole numbers, 0 or greater.",
    ),
    (
        "pay.send(currency=EUR|USD)",
        "Calls whose argument `currency` is one of those values.",
    ),
    (
        "pay.send(payment.amount<=5)",
        "Calls whose argument `payment` is an object with a member `amount` of at most 5.",
    ),
    (
        "push(branch~dev|agent/*)",
        "Calls whose `branch` is `dev` or begins with `agent/`. A value with a `.` or `..` segment matches no wildcard. After `=`, a `*` is literal.",
    ),
    (
        "read(key~teams/*/report)",
        "A `*` before a `/` matches within one non-empty segment.",
    ),
    (
        "read(key~my%20files/*)",
        "After `~`, percent-encode spaces, commas, vertical bars and `%`.",
    ),
    (
        "push(!force)",
        "Calls without the argument `force`, in any letter case.",
    ),
    (
        "review(event?=COMMENT)",
        "Calls whose `event` is absent or has that value. `?~` does the same for patterns.",
    ),
    (
        "pay.send(action:send|refund)",
        "Calls with one of those actions, if the service distinguishes actions.",
    ),
    (
        "pay.send(location:https://pay.example)",
        "Calls at that location, if the service distinguishes locations.",
    ),
];

/// An example of each form of rule, and the requests that it allows.
const RULES: [(&str, &str); 10] = [
    (
        "GET /repos/acme/",
        "`GET` and `HEAD` requests for that path and everything below it. `/repos/acme/*` means the same.",
    ),
    (
        "POST /v1/responses",
        "`POST` requests for exactly that path.",
    ),
    (
        "GET,POST /a/ /b DELETE /c",
        "Three rules: `GET` and `POST` for two paths, and `DELETE` for a third.",
    ),
    ("ANY /", "Every request, including WebSockets."),
    (
        "WEBSOCKET /v1/realtime",
        "A WebSocket at that path. `GET` does not allow one.",
    ),
    (
        "POST /api/chat.*",
        "`POST` requests for paths that begin with `/api/chat.`.",
    ),
    (
        "GET https://github.com/acme/",
        "Those requests at only one of the connection's hosts.",
    ),
    (
        "tool=generate(model=gpt-5-mini)",
        "At an HTTP API, that operation with that argument. Only `tool=*` without argument limits matches an operation that begins with `admin.`. No wildcard matches a [provider operation](../guides/isolation-network.md#provider-operations).",
    ),
    (
        "tool=@contribute(repo=acme/app)",
        "The rules of that bundle, which are stored in its place.",
    ),
    (
        "tool=search(limit<=10)",
        "At an MCP server, those calls of the tool. `tool=*` allows every tool.",
    ),
];

fn grant(option: &str) -> Result<Grant, String> {
    format!("https://pay.example pay:send {option}").parse()
}

#[test]
fn the_examples_parse_and_cover_the_options_that_the_parser_names() {
    let name = |option: &str| option.split('=').next().unwrap().to_owned();
    let error = grant("unknown=1").unwrap_err();
    let mut named: BTreeSet<_> = error.split('`').skip(1).step_by(2).map(name).collect();
    named.remove("unknown");
    assert_eq!(named, OPTIONS.map(|(option, _)| name(option)).into());
    for (option, _) in OPTIONS {
        format!("connection:api GET / {option}")
            .parse::<Grant>()
            .unwrap();
    }
    for (limit, _) in TOOL_LIMITS {
        grant(&format!("tool={limit}")).unwrap();
    }
    for (rule, _) in RULES {
        let grant: Grant = format!("connection:api {rule}").parse().unwrap();
        assert!(grant.0.scopes.is_empty(), "{rule}");
    }
}

#[test]
fn the_reference_is_current() {
    let row = |(example, meaning): (&str, &str)| [format!("`{example}`"), meaning.to_owned()];
    let limits = [
        ("Grants of an agent, or of a grant set", MAX_GRANTS),
        ("Bytes of all those grants together", MAX_GRANTS_BYTES),
        ("Grant sets of an agent", MAX_GRANT_SETS),
        ("Scopes of a grant", MAX_GRANT_SCOPES),
        ("Rules and `tool=` options of a grant", MAX_TOOL_CALLS),
        ("`depth`", MAX_ACTORS),
    ];
    let limits = limits.map(|(what, most)| [what.to_owned(), most.to_string()]);
    let page = format!(
        "## Options\n{}\n## Tool limits\n\n\
         Separate the limits of one tool with commas, without spaces. A call must have every argument that \
         a limit names, except with `!` or `?`. Its other arguments are not limited.\n{}\n## Rules for connections\n\n\
         A grant for the audience `connection:NAME` needs at least one rule, and no scopes. No \
         wildcard matches a connection. Paths are compared byte for byte, have at most 128 bytes, and \
         cannot limit the query. The options above apply too.\n{}\n## Size limits\n{}",
        markdown_table(["Example", "Meaning"], OPTIONS.map(row)),
        markdown_table(["After `tool=`", "Allows"], TOOL_LIMITS.map(row)),
        markdown_table(["After `connection:NAME`", "Allows"], RULES.map(row)),
        markdown_table(["What", "At most"], limits),
    );
    assert_generated_section("docs/reference/grants.md", &page);
}
