//! Agents that are registered together: all of them, or none.

use crate::support::{World, agent_id, agent_spec, set};
use chancery_authority::{AgentSpec, Command, Holder, Reason};

/// One agent registration for each name.
fn fleet(names: &[&str]) -> Vec<AgentSpec> {
    names.iter().map(|name| agent_spec(name)).collect()
}

#[test]
fn one_command_registers_a_batch_of_agents() {
    let mut world = World::with_owners_and_set();
    world.must("rita", Command::RegisterAgents(fleet(&["a", "b", "c"])));
    let revision = world.state.revision();
    for name in ["a", "b", "c"] {
        let agent = world.state.agent(&agent_id(name)).unwrap();
        assert_eq!(agent.registered_at, revision);
        let holder = Holder::Agent(agent_id(name));
        assert_eq!(world.state.holder(&agent.keys[0]), Some(holder));
    }
}

#[test]
fn one_invalid_agent_rejects_the_whole_batch_and_is_named_in_the_error() {
    let nine_keys = AgentSpec {
        keys: (0..9)
            .map(|at| crate::support::key(&format!("k{at}")))
            .collect(),
        ..agent_spec("b")
    };
    let thief = AgentSpec {
        keys: agent_spec("a").keys,
        ..agent_spec("b")
    };
    let but_for = |odd: AgentSpec| vec![agent_spec("a"), odd, agent_spec("c")];
    for (specs, reason, named) in [
        (but_for(agent_spec("there")), Reason::AgentExists, "/there"),
        (but_for(nine_keys), Reason::KeysCount, "/b"),
        (but_for(thief), Reason::KeyTwice, "/a and "),
        (fleet(&["a", "b", "a"]), Reason::AgentTwice, "/a"),
        (Vec::new(), Reason::AgentsCount, "0"),
        (vec![agent_spec("a"); 257], Reason::AgentsCount, "257"),
    ] {
        let mut world = World::with_owners_and_set();
        world.must("rita", Command::RegisterAgent(agent_spec("there")));
        let refused = world.by("rita", Command::RegisterAgents(specs));
        let rejection = refused.unwrap_err();
        assert_eq!(rejection.reason(), reason);
        assert!(rejection.to_string().contains(named), "{rejection}");
        assert_eq!(world.state.agent_count(), 1, "{rejection}");
    }
}

#[test]
fn audit_details_of_a_batch_show_each_agents_grant_sets() {
    let under = |name, of| {
        let mut spec = agent_spec(name);
        spec.terms_mut().grant_sets = [set(of)].into();
        spec
    };
    let one = Command::RegisterAgents(vec![under("a", "admin"), under("b", "reader")]);
    let other = Command::RegisterAgents(vec![under("a", "reader"), under("b", "admin")]);
    assert_eq!(one.about(), other.about());
    assert_ne!(one.details(), other.details());
}
