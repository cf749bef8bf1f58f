//! Findings of anomaly detection: deduplication, and limits on automatic throttling.

use crate::support::{World, agent_id, agent_spec, finding::finding};
use chancery_authority::{
    Command, Directory, FindingRecord, FindingSpec, MAX_AUTO_THROTTLES_PER_HOUR, Reason,
    SettingsChange, Slowing,
};
use chancery_credential::Revision;

const HOUR_MS: u64 = 3_600_000;

/// A cluster with automatic throttling enabled.
fn world() -> World {
    let mut world = World::with_owners_and_set();
    let change = SettingsChange {
        throttle_on_alert: Some(true),
        ..SettingsChange::default()
    };
    world.must("root", Command::SetSettings(change));
    world
}

fn all(world: &World) -> Vec<FindingRecord> {
    let findings = world.state.findings();
    findings.map(|finding| (**finding).clone()).collect()
}

fn close(number: Revision, safe: bool) -> Command {
    Command::CloseFinding { number, safe }
}

#[test]
fn a_duplicate_finding_is_rejected_unless_its_strength_more_than_doubles() {
    let mut world = world();
    world.must("node:1", Command::RaiseFinding(finding("a", 100)));
    let again = Command::RaiseFinding(finding("a", 190));
    assert_eq!(world.refused("node:1", again.clone()), Reason::FindingKnown);
    world.must("node:1", Command::RaiseFinding(finding("a", 210)));
    let [known] = &all(&world)[..] else {
        panic!("it is one finding");
    };
    assert_eq!(known.strength, 210);

    // Closing the finding as safe suppresses it for a week.
    world.must("rob", close(known.number, true));
    assert_eq!(world.refused("node:1", again.clone()), Reason::FindingKnown);
    world.pass_ms(8 * 24 * HOUR_MS);
    world.must("node:1", again);
    assert_eq!(
        world.refused("rob", close(Revision(1), true)),
        Reason::FindingUnknown
    );
}

#[test]
fn automatic_throttles_are_capped_per_hour_and_lifted_by_closing_the_finding() {
    let mut world = world();
    let directory = Directory::new();
    let agents: Vec<String> = (0..=MAX_AUTO_THROTTLES_PER_HOUR)
        .map(|it| format!("x{it}"))
        .collect();
    for agent in &agents {
        world.must("node:1", Command::RaiseFinding(finding(agent, 100)));
    }
    directory.replace(&world.state);
    let throttled = |directory: &Directory| {
        let is_throttled = |agent: &&String| directory.throttled(&agent_id(agent), 0).is_some();
        agents.iter().filter(is_throttled).count()
    };
    assert_eq!(throttled(&directory), MAX_AUTO_THROTTLES_PER_HOUR);
    let first = all(&world)[0].number;
    world.must("rob", close(first, false));
    directory.replace(&world.state);
    assert_eq!(throttled(&directory), MAX_AUTO_THROTTLES_PER_HOUR - 1);

    // Closing a finding does not free a slot in the hourly limit.
    world.must("node:1", Command::RaiseFinding(finding("another", 100)));
    assert_eq!(all(&world).last().unwrap().throttled, None);

    // With the setting off, only an operator can throttle an agent.
    let change = SettingsChange {
        throttle_on_alert: Some(false),
        ..SettingsChange::default()
    };
    world.must("root", Command::SetSettings(change));
    world.pass_ms(2 * HOUR_MS);
    world.must("node:1", Command::RaiseFinding(finding("late", 100)));
    assert_eq!(all(&world).last().unwrap().throttled, None);
    world.must("rita", Command::RegisterAgent(agent_spec("late")));
    let slow = Slowing {
        tokens: 7,
        lasts_ms: HOUR_MS,
    };
    let agent = agent_id("late");
    world.must("rob", Command::ThrottleAgent { agent, slow });
    directory.replace(&world.state);
    assert_eq!(directory.throttled(&agent_id("late"), 0).unwrap().tokens, 7);
}

#[test]
fn a_fleet_wide_finding_replaces_per_agent_findings_and_throttles_nobody() {
    let mut world = world();
    for agent in ["a", "b"] {
        world.must("node:1", Command::RaiseFinding(finding(agent, 100)));
    }
    let fleet = FindingSpec {
        agent: None,
        slow: None,
        ..finding("a", 300)
    };
    world.must("node:1", Command::RaiseFinding(fleet));
    let all = all(&world);
    let open: Vec<_> = all.iter().filter(|it| it.closed.is_none()).collect();
    let [known] = &open[..] else {
        panic!("it takes the place of the others: {open:?}");
    };
    assert_eq!((&known.agent, known.throttled), (&None, None));
}
