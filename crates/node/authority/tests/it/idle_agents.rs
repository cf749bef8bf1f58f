//! Automatic suspension of idle agents: its daily limit and its exemptions.

use crate::support::{
    World, agent, agent_id, agent_spec, finding::finding, identity_provider::identity_provider,
};
use chancery_authority::{Command, FindingSpec, IDLE, Reason, SettingsChange};

const DAY_MS: u64 = 24 * 3_600_000;

fn world() -> World {
    let mut world = World::with_owners_and_set();
    let change = SettingsChange {
        hold_idle_days: Some(90),
        ..SettingsChange::default()
    };
    world.must("root", Command::SetSettings(change));
    world
}

fn idle(name: &str, hold: bool) -> FindingSpec {
    FindingSpec {
        agent: Some(agent_id(name)),
        signal: IDLE.into(),
        is_alert: hold,
        what: "got no token".into(),
        strength: 1,
        slow: None,
        hold,
    }
}

/// Raises the finding as the leader would, unless it is a duplicate.
fn look(world: &mut World, spec: FindingSpec) {
    if world
        .state
        .duplicate_of(&spec, world.state.wall_clock_ms())
        .is_none()
    {
        // A rejection is fine: the daily limit may have been reached.
        let _ = world.by("node:1", Command::RaiseFinding(spec));
    }
}

#[test]
fn a_recently_resumed_agent_is_not_suspended_as_idle() {
    let mut world = world();
    look(&mut world, idle("a", true));
    assert!(world.state.is_suspended(&agent("a")));
    world.pass_ms(85 * DAY_MS);
    world.must("rob", Command::Resume(agent("a")));
    world.pass_ms(5 * DAY_MS);
    // Raising any finding drops the idle finding if it is 90 days old.
    world.must("node:1", Command::RaiseFinding(finding("b", 100)));
    look(&mut world, idle("a", true));
    assert!(
        !world.state.is_suspended(&agent("a")),
        "it was resumed five days ago"
    );
}

#[test]
fn an_idle_agent_marked_safe_stays_exempt_despite_many_other_findings() {
    let mut world = world();
    look(&mut world, idle("yearly", false));
    let number = world.state.findings().next().unwrap().number;
    world.must("rob", Command::CloseFinding { number, safe: true });
    // Report 50 idle agents a day, for three weeks.
    for day in 0..21 {
        for one in 0..50 {
            look(&mut world, idle(&format!("x{day}-{one}"), true));
        }
        world.pass_ms(DAY_MS);
    }
    look(&mut world, idle("yearly", true));
    assert!(!world.state.is_suspended(&agent("yearly")));
}

/// The leader suspends some idle agents, and reports the rest in one fleet-wide finding.
#[test]
fn a_suspended_idle_agent_keeps_its_own_open_finding() {
    let mut world = world();
    look(&mut world, idle("a", true));
    let of_many = FindingSpec {
        agent: None,
        strength: 20,
        ..idle("a", false)
    };
    look(&mut world, of_many);
    assert!(world.state.is_suspended(&agent("a")));
    let mut open = world.state.findings().filter(|it| it.closed.is_none());
    assert!(open.any(|it| it.agent == Some(agent_id("a"))));
}

/// A template never mints tokens itself, so it always looks idle.
#[test]
fn workloads_can_still_enrol_when_their_template_is_idle() {
    let mut world = world();
    for name in ["a", "template"] {
        let mut spec = agent_spec(name);
        spec.keys = [].into();
        world.must("rita", Command::RegisterAgent(spec));
    }
    world.must("rita", Command::PutIdentityProvider(identity_provider()));
    let job = |number: &'static str| [("owner_id", "7"), ("repository_id", number)];
    world.show_token("t1", &job("1"), "k1").unwrap();
    look(&mut world, idle("template", true));
    let shown = world.show_token("t2", &job("2"), "k2");
    assert_ne!(
        shown.map_err(|rejection| rejection.reason()).err(),
        Some(Reason::ActorSuspended)
    );
}

#[test]
fn repeated_idle_findings_suspend_at_most_50_agents_within_a_day() {
    const MOST_A_DAY: usize = 50;
    let mut world = world();
    let mut suspended = 0;
    for leader in 0..3 {
        for one in 0..MOST_A_DAY {
            let name = format!("x{leader}-{one}");
            look(&mut world, idle(&name, true));
            suspended += usize::from(world.state.is_suspended(&agent(&name)));
        }
        world.pass_ms(3_600_000);
    }
    assert!(suspended <= MOST_A_DAY, "{suspended} within three hours");
}
