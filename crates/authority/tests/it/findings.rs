//! Findings: each says something new, and agents are slowed seldom.

use crate::support::{World, agent_id, agent_spec, finding::finding};
use chancery_authority::{
    CLUSTER_VERSION, Command, Directory, FindingRecord, FindingSpec, MAX_SLOWED_AN_HOUR, Reason,
    SettingsChange, Slowing,
};
use chancery_credential::Revision;

const HOUR_MS: u64 = 3_600_000;

/// A cluster in which nodes may slow agents.
fn world() -> World {
    let mut world = World::with_owners_and_set();
    world.must("root", Command::RaiseVersion(CLUSTER_VERSION));
    let change = SettingsChange {
        slow_on_alert: Some(true),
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
fn the_same_is_raised_once_and_again_only_when_there_is_twice_as_much() {
    let mut world = world();
    world.must("node:1", Command::RaiseFinding(finding("a", 100)));
    let again = Command::RaiseFinding(finding("a", 190));
    assert_eq!(world.refused("node:1", again.clone()), Reason::FindingKnown);
    world.must("node:1", Command::RaiseFinding(finding("a", 210)));
    let [known] = &all(&world)[..] else {
        panic!("it is one finding");
    };
    assert_eq!(known.strength, 210);

    // Somebody says that it is safe: nobody is woken for a week.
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
fn an_agent_is_slowed_until_its_finding_is_closed_and_only_a_few_are() {
    let mut world = world();
    let directory = Directory::new();
    let agents: Vec<String> = (0..=MAX_SLOWED_AN_HOUR)
        .map(|it| format!("x{it}"))
        .collect();
    for agent in &agents {
        world.must("node:1", Command::RaiseFinding(finding(agent, 100)));
    }
    directory.replace(&world.state);
    let slowed = |directory: &Directory| {
        let is_slowed = |agent: &&String| directory.slowed(&agent_id(agent), 0).is_some();
        agents.iter().filter(is_slowed).count()
    };
    assert_eq!(slowed(&directory), MAX_SLOWED_AN_HOUR);
    let first = all(&world)[0].number;
    world.must("rob", close(first, false));
    directory.replace(&world.state);
    assert_eq!(slowed(&directory), MAX_SLOWED_AN_HOUR - 1);

    // Closing one lets the nodes slow no other within the hour.
    world.must("node:1", Command::RaiseFinding(finding("another", 100)));
    assert_eq!(all(&world).last().unwrap().slowed, None);

    // Without the setting nobody is, but by an operator.
    let change = SettingsChange {
        slow_on_alert: Some(false),
        ..SettingsChange::default()
    };
    world.must("root", Command::SetSettings(change));
    world.pass_ms(2 * HOUR_MS);
    world.must("node:1", Command::RaiseFinding(finding("late", 100)));
    assert_eq!(all(&world).last().unwrap().slowed, None);
    world.must("rita", Command::RegisterAgent(agent_spec("late")));
    let slow = Slowing {
        tokens: 7,
        lasts_ms: HOUR_MS,
    };
    let agent = agent_id("late");
    world.must("rob", Command::SlowAgent { agent, slow });
    directory.replace(&world.state);
    assert_eq!(directory.slowed(&agent_id("late"), 0).unwrap().tokens, 7);
}

#[test]
fn what_many_agents_do_at_once_is_one_finding_and_slows_nobody() {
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
    assert_eq!((&known.agent, known.slowed), (&None, None));
}
