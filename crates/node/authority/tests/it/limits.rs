//! Attempts to bypass budgets, throttles, approvals and suspensions.

use chancery_authority::{
    AgentSpec, Command, FindingRecord, LONGEST_STREAM_MS, MAX_FINDINGS, MAX_TEAM_PENDING,
    OperatorSpec, Reason, Role, Row, SettingsChange, Slowing,
};
use chancery_credential::{Revision, Subject};

use crate::support::{
    World, agent, agent_id, agent_spec, budget, finding::finding, gateway, grant,
    identity_provider::identity_provider, key, operator_spec, owner, set,
};

/// Tess is a registrar for the owners alice and bob, and Tom a responder for alice, who owns the
/// agents `a` and `template`.
fn world() -> World {
    let mut world = World::with_owners_and_set();
    for (name, role, owners) in [
        ("tess", Role::Registrar, &["alice", "bob"][..]),
        ("tom", Role::Responder, &["alice"]),
        ("anna", Role::Admin, &[]),
        ("ben", Role::Admin, &[]),
    ] {
        let owners = owners.iter().map(|it| owner(it)).collect();
        world.must(
            "root",
            Command::AddOperator(OperatorSpec {
                owners,
                ..operator_spec(name, &[role])
            }),
        );
    }
    world.must("root", Command::PutGateway(gateway::gateway_spec("g")));
    world.must("root", gateway::create("pay"));
    for name in ["a", "template"] {
        world.must("rita", Command::RegisterAgent(of(name, "alice")));
    }
    world.must("rita", Command::PutIdentityProvider(identity_provider()));
    world
}

fn of(name: &str, team: &str) -> AgentSpec {
    AgentSpec::new(agent_id(name), owner(team), key(name))
}

fn update(spec: AgentSpec) -> Command {
    Command::UpdateAgent {
        spec,
        keep_tokens: true,
        changed_at: None,
    }
}

fn throttle(name: &str) -> Command {
    let slow = Slowing {
        tokens: 1,
        lasts_ms: 3_600_000,
    };
    Command::ThrottleAgent {
        agent: agent_id(name),
        slow,
    }
}

/// Gives agent `a` a 10-second expiry, advances the clock past it, and drops the registration.
fn expire(world: &mut World) {
    let expires_at = world.now_ms / 1_000 + 10;
    world.must(
        "tess",
        update(AgentSpec {
            expires_at,
            ..of("a", "alice")
        }),
    );
    world.pass_ms(20_000);
    world.must("node:1", Command::ExpireRegistrations);
}

fn require_approval(world: &mut World) {
    let settings = SettingsChange {
        two_person_approval: Some(true),
        sensitive: Some(vec!["*".parse().unwrap()]),
        ..SettingsChange::default()
    };
    world.must("root", Command::SetSettings(settings));
}

#[test]
fn a_team_cannot_move_an_agent_out_of_an_owners_budget() {
    for way in ["update", "removal", "expiry", "short registration"] {
        let mut world = world();
        world.must("rita", budget::put("owner:alice", "pay", 1));
        let mut command = Command::RegisterAgent(of("a", "bob"));
        match way {
            "update" => command = update(of("a", "bob")),
            "removal" => drop(world.must("tess", Command::RemoveAgent(agent_id("a")))),
            "expiry" => expire(&mut world),
            _ => {
                world.must("tess", Command::RemoveAgent(agent_id("a")));
                let mut spec = of("a", "alice");
                spec.expires_at = world.now_ms / 1_000 + 10;
                world.must("tess", Command::RegisterAgent(spec));
                world.pass_ms(20_000);
                world.must("node:1", Command::ExpireRegistrations);
            }
        }
        assert_eq!(
            world.refused("tess", command.clone()),
            Reason::LimitBypassed
        );
        world.must("rita", command);
    }
}

#[test]
fn taking_an_id_from_a_budgeted_or_throttled_template_needs_the_right_to_lift_that() {
    let register = |name| Command::RegisterAgent(of(name, "alice"));
    let mut world = world();
    world.must("tess", register("repo-1"));
    world.must("rita", budget::put("template", "pay", 1));
    assert_eq!(
        world.refused("tess", register("repo-2")),
        Reason::LimitBypassed
    );
    world.must("rita", register("repo-3"));
    world.must("rob", throttle("template"));
    assert_eq!(
        world.refused("rita", register("repo-4")),
        Reason::LimitBypassed
    );
}

#[test]
fn a_team_can_raise_an_agents_rate_only_if_all_its_grants_are_shared_with_the_team() {
    let with_rate = |rate| {
        let mut spec = of("a", "alice");
        spec.terms_mut().grant_sets = [set("base")].into();
        spec.terms_mut().limits.rate = rate;
        update(spec)
    };
    let mut world = world();
    world.must("rita", with_rate(1));
    assert_eq!(world.refused("tess", with_rate(2)), Reason::GrantNotShared);
    let (name, owners) = (set("base"), vec![owner("alice")]);
    world.must("rita", Command::ShareGrantSet { name, owners });
    world.must("tess", with_rate(0));
}

#[test]
fn a_team_cannot_decline_supersede_or_take_a_key_from_anothers_pending_change() {
    let mut world = world();
    require_approval(&mut world);
    world.must("root", Command::PutGateway(gateway::gateway_spec("h")));
    let decline = Command::Decline(world.state.revision());
    assert_eq!(
        world.refused("tess", Command::RegisterAgent(of("h", "bob"))),
        Reason::PendingConflict
    );
    assert_eq!(world.refused("tess", decline), Reason::RoleMissing);
    world.must("rita", update(agent_spec("a")));
    assert_eq!(
        world.refused("tess", update(of("a", "bob"))),
        Reason::PendingConflict
    );
}

#[test]
fn a_team_cannot_fill_the_approval_queue() {
    let with_key = |number: usize| {
        update(AgentSpec {
            keys: [key(&number.to_string())].into(),
            ..agent_spec("a")
        })
    };
    let mut world = world();
    world.must("rita", update(agent_spec("a")));
    require_approval(&mut world);
    for number in 0..MAX_TEAM_PENDING {
        world.must("tess", with_key(number));
    }
    assert_eq!(
        world.refused("tess", with_key(MAX_TEAM_PENDING)),
        Reason::PendingFull
    );
    world.must("root", gateway::create("chat"));
}

#[test]
fn a_full_findings_table_does_not_evict_an_active_throttle() {
    let mut world = world();
    world.must("rob", throttle("a"));
    let number = world.state.revision();
    let oldest = FindingRecord::clone(world.state.finding(number).unwrap());
    let stamped = world.through(1, "node:1", Command::RaiseFinding(finding("b", 1)));
    let (mut state, full) = (world.state, number.0 + MAX_FINDINGS as u64);
    for number in (number.0 + 1..full).map(Revision) {
        state.load_row(Row::Finding(
            FindingRecord {
                number,
                throttled: None,
                ..oldest.clone()
            }
            .into(),
        ));
    }
    state.apply(Revision(full), &stamped).unwrap();
    assert!(state.finding(number).is_some());
}

#[test]
fn widening_a_second_grant_set_does_not_bypass_a_suspended_one() {
    let put = |name, grants: &[&str]| Command::PutGrantSet {
        name: set(name),
        grants: grants.iter().map(|it| grant(it)).collect(),
        keep_tokens: false,
    };
    let mut world = world();
    world.must("rita", put("base", &["mail:read"]));
    world.must("rita", put("empty", &[]));
    world.must("rob", Command::Suspend(Subject::GrantSet(set("base"))));
    let mut spec = of("a", "alice");
    spec.terms_mut().grant_sets = [set("base"), set("empty")].into();
    world.must("rita", update(spec));
    world.must("rita", put("empty", &["files:read"]));
    world.must("rita", put("unrelated", &["mail:read"]));
    assert_eq!(
        world.refused("rita", put("empty", &["mail:read"])),
        Reason::SuspensionBypassed
    );
}

#[test]
fn an_owners_suspension_or_budget_revokes_kept_tokens_an_hour_after_an_agent_joins() {
    for (sender, command) in [
        ("rob", Command::Suspend(Subject::Owner(owner("bob")))),
        ("rita", budget::put("owner:bob", "pay", 1)),
    ] {
        let mut world = world();
        world.must("rita", update(of("a", "bob")));
        world.pass_ms(LONGEST_STREAM_MS);
        world.must("node:1", Command::ExpireInstances);
        world.must(sender, command.clone());
        assert!(world.state.watermark(&agent("a")).is_some());
    }
}

#[test]
fn an_agents_expiry_revokes_its_tokens_and_its_team_can_still_suspend_it() {
    let mut world = world();
    expire(&mut world);
    assert!(world.state.watermark(&agent("a")).is_some());
    world.must("tom", Command::Suspend(agent("a")));
    world.pass_ms(2 * LONGEST_STREAM_MS);
    world.must("node:1", Command::ExpireInstances);
    assert!(!world.state.has_recently_expired(&agent_id("a")));
}
