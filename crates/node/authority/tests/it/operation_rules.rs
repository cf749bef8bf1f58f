//! Rules on operations, and route files: approvals and teams.

use chancery_authority::{Answer, Command, OperatorSpec, Reason, Role};
use chancery_credential::{Alternative, ArgumentLimit, ArgumentValues, Grant};

use crate::support::{World, agent_spec, gateway, operator_spec, owner};

/// The HTTP API `pay` and the MCP server `docs`.
fn world() -> World {
    let mut world = World::with_owners_and_set();
    world.must("root", gateway::create("pay"));
    let mut docs = gateway::connection("docs");
    docs.spec.mcp_path = "/mcp".to_owned();
    world.must("root", gateway::put(docs, None));
    world
}

/// A grant for `TOOL`, or for `TOOL PATTERN` with a pattern of branches.
fn grant(connection: &str, rule: &str) -> Grant {
    let mut words = rule.split(' ');
    let mut grant = gateway::grant_with_rules(
        &format!("connection:{connection}"),
        &[words.next().unwrap()],
    );
    let limits = words.map(|pattern| ArgumentLimit {
        name: "branch".to_owned(),
        values: ArgumentValues::OneOf(vec![Alternative::Pattern(pattern).encode()]),
    });
    grant.limited.as_mut().unwrap().tool_calls[0].arguments = limits.collect();
    grant
}

fn put_set(grant: Grant) -> Command {
    Command::PutGrantSet {
        name: "coders".parse().unwrap(),
        grants: vec![grant],
        keep_tokens: false,
    }
}

/// A connection, a rule, its replacement, and whether that is a gain.
const CHANGES: [(&str, &str, &str, bool); 10] = [
    ("pay", "push agent/*", "push agent/a/*", false),
    ("pay", "push agent/*", "push agent*", true),
    ("pay", "/*", "push agent/*", false),
    ("pay", "/repos/*", "push", true),
    ("pay", "/*", "admin.keys", true),
    ("pay", "admin.*", "admin.keys", true),
    ("docs", "*", "admin.keys", false),
    ("docs", "/*", "search", true),
    ("later", "/*", "search", true),
    ("later", "*", "admin.keys", true),
];

#[test]
fn only_a_wider_rule_needs_approval() {
    for (connection, before, after, is_gain) in CHANGES {
        let mut world = world();
        world.must("rita", put_set(grant(connection, before)));
        world.require_approval("connection:*");
        let answer = world.must("rita", put_set(grant(connection, after)));
        assert_eq!(
            answer.pending().is_some(),
            is_gain,
            "{connection}: {before} → {after}"
        );
    }
}

#[test]
fn a_team_cannot_widen_a_rule() {
    for (connection, before, after, is_gain) in CHANGES {
        let mut world = world();
        let tina = OperatorSpec {
            owners: vec![owner("alice")],
            ..operator_spec("tina", &[Role::Registrar])
        };
        world.must("root", Command::AddOperator(tina));
        let mut spec = agent_spec("a");
        spec.terms_mut().owners = [owner("alice")].into();
        spec.terms_mut().grants = [grant(connection, before)].into();
        world.must("rita", Command::RegisterAgent(spec.clone()));
        spec.terms_mut().grants = [grant(connection, after)].into();
        let update = Command::UpdateAgent {
            spec,
            keep_tokens: false,
            changed_at: None,
        };
        if is_gain {
            world.refused("tina", update);
        } else {
            world.must("tina", update);
        }
    }
}

#[test]
fn routes_outlive_a_rotation_and_every_edit_needs_approval() {
    let mut world = world();
    for (name, bytes, reason) in [
        ("pay", 32 * 1024 + 1, Reason::RoutesInvalid),
        ("later", 1, Reason::ConnectionUnknown),
    ] {
        assert_eq!(
            world.refused("root", gateway::routes(name, &"#".repeat(bytes))),
            reason
        );
    }
    assert_eq!(
        world.must("root", gateway::routes("pay", "a")),
        Answer::Nothing
    );
    let revision = world.state.connection("pay").unwrap().changed_at;
    world.must(
        "root",
        gateway::put(gateway::connection("pay"), Some(revision)),
    );
    world.require_approval("connection:*");
    for text in ["b", ""] {
        assert!(
            world
                .must("root", gateway::routes("pay", text))
                .pending()
                .is_some()
        );
    }
    let pay = world.state.requirements().pop().unwrap();
    assert_eq!(&*pay.routes, "a");
}

#[test]
fn new_connections_record_resources_and_a_change_needs_approval() {
    let recording = |world: &World| world.state.connection("pay").unwrap().recording;
    let rotate = |world: &mut World| {
        let revision = world.state.connection("pay").unwrap().changed_at;
        world.must(
            "root",
            gateway::put(gateway::connection("pay"), Some(revision)),
        );
    };
    let mut world = world();
    assert!(recording(&world).resources);
    world.must("root", gateway::recording("pay", true));
    rotate(&mut world);
    assert!(recording(&world).required);
    world.require_approval("connection:*");
    assert!(
        world
            .must("root", gateway::recording("pay", false))
            .pending()
            .is_some()
    );
}

#[test]
fn a_provider_rule_beside_a_wildcard_is_a_gain() {
    let mut world = world();
    world.must("rita", put_set(grant("pay", "/*")));
    world.require_approval("connection:*");
    let answer = world.must("rita", put_set(grant("pay", "provider.fetch")));
    assert!(answer.pending().is_some());
}

#[test]
fn requiring_provider_grants_survives_a_new_secret_and_only_ending_it_needs_approval() {
    let policy = |requires_grants| gateway::provider_policy("pay", requires_grants);
    let mut world = world();
    world.must("root", policy(true));
    let revision = world.state.connection("pay").unwrap().changed_at;
    world.must(
        "root",
        gateway::put(gateway::connection("pay"), Some(revision)),
    );
    let requirements = world.state.requirements().pop().unwrap();
    assert!(requirements.requires_provider_grants);
    world.require_approval("connection:*");
    assert!(
        world
            .must("root", gateway::provider_policy("docs", true))
            .pending()
            .is_none()
    );
    assert!(world.must("root", policy(false)).pending().is_some());
}
