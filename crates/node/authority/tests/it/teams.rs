//! Operators who manage the agents of some owners only.

use crate::support::{
    World, agent, agent_id, agent_spec, finding::finding, grant,
    identity_provider::identity_provider, key, operator_spec, owner, service_spec, set,
};
use chancery_authority::{AgentSpec, Command, EnrolmentSpec, OperatorSpec, Reason, Role};
use chancery_credential::{SecretHash, SigningKeyNumber, Subject, TokenId};

/// Agent a belongs to alice, b to bob, and ab to both. Tina is a registrar and tom a responder for
/// alice.
fn world() -> World {
    let mut world = World::with_owners_and_set();
    for (name, owners) in [
        ("a", &["alice"][..]),
        ("b", &["bob"]),
        ("ab", &["alice", "bob"]),
    ] {
        world.must("rita", Command::RegisterAgent(of(name, owners)));
    }
    for (name, role) in [("tina", Role::Registrar), ("tom", Role::Responder)] {
        let spec = OperatorSpec {
            owners: vec![owner("alice")],
            ..operator_spec(name, &[role])
        };
        world.must("root", Command::AddOperator(spec));
    }
    world
}

/// An agent without grants.
fn of(name: &str, owners: &[&str]) -> AgentSpec {
    let mut spec = agent_spec(name);
    spec.terms_mut().owners = owners.iter().map(|name| owner(name)).collect();
    spec.terms_mut().grants = [].into();
    spec
}

fn update(spec: AgentSpec) -> Command {
    Command::UpdateAgent {
        spec,
        keep_tokens: false,
        changed_at: None,
    }
}

#[test]
fn a_team_manages_only_agents_that_it_owns_before_and_after_the_change() {
    let mut world = world();
    let enrolment = |name: &str| {
        Command::AddEnrolment(EnrolmentSpec {
            secret: SecretHash::of_secret(name),
            agent: agent_id(name),
            valid_ms: 60_000,
            lifetime_ms: 600_000,
            run: None,
        })
    };
    world.must("tina", Command::RegisterAgent(of("mine", &["alice"])));
    world.must("tina", update(of("mine", &["alice"])));
    world.must("tina", enrolment("mine"));
    world.must("tina", Command::RemoveAgent(agent_id("mine")));
    for not_hers in [
        Command::RegisterAgent(of("c", &["bob"])),
        Command::RegisterAgent(of("c", &["alice", "bob"])),
        Command::RegisterAgents(vec![of("c", &["alice"]), of("d", &["bob"])]),
        update(of("b", &["alice"])),
        update(of("ab", &["alice"])),
        update(of("a", &["alice", "bob"])),
        enrolment("ab"),
        Command::RemoveAgent(agent_id("ab")),
        Command::PutGrantSet {
            name: set("base"),
            grants: vec![],
            keep_tokens: false,
        },
        Command::ShareGrantSet {
            name: set("base"),
            owners: vec![owner("alice")],
        },
        Command::AddOwner {
            name: owner("carol"),
            description: String::new(),
            is_tenant: false,
        },
        Command::AddService(service_spec("s")),
        Command::PutIdentityProvider(identity_provider()),
    ] {
        let shown = format!("{not_hers:?}");
        assert_eq!(
            world.refused("tina", not_hers),
            Reason::OutsideTeam,
            "{shown}"
        );
    }
}

#[test]
fn a_team_can_give_its_agents_new_access_only_through_shared_grant_sets() {
    let mut world = world();
    let with_set = |name: &str, owners: &[&str]| {
        let mut spec = of(name, owners);
        spec.terms_mut().grant_sets = [set("base")].into();
        spec
    };
    let register = Command::RegisterAgent(with_set("c", &["alice"]));
    assert_eq!(
        world.refused("tina", register.clone()),
        Reason::GrantNotShared
    );
    let share = |owners: &[&str]| Command::ShareGrantSet {
        name: set("base"),
        owners: owners.iter().map(|name| owner(name)).collect(),
    };
    world.must("rita", share(&["bob"]));
    assert_eq!(
        world.refused("tina", register.clone()),
        Reason::GrantNotShared
    );
    world.must("rita", share(&["alice"]));
    // A change of its grants does not change with whom it is shared.
    let widened = Command::PutGrantSet {
        name: set("base"),
        grants: vec![grant("mail:*")],
        keep_tokens: false,
    };
    world.must("rita", widened);
    world.must("tina", register);

    // A team may keep or narrow a grant that another registrar gave its agent, but may not copy it
    // to others.
    let granted = |name: &str, scope: &str| {
        let mut spec = of(name, &["alice"]);
        spec.terms_mut().grants = [grant(scope)].into();
        spec
    };
    world.must("rita", update(granted("a", "files:*")));
    world.must("tina", update(granted("a", "files:read")));
    let wider = update(granted("a", "files:*"));
    assert_eq!(world.refused("tina", wider), Reason::GrantNotShared);
    let other = Command::RegisterAgent(granted("d", "files:read"));
    assert_eq!(world.refused("tina", other), Reason::GrantNotShared);
}

#[test]
fn a_team_can_suspend_agents_that_have_one_of_its_owners() {
    let mut world = world();
    world.must("node:1", Command::RaiseFinding(finding("a", 1)));
    let of_a = world.state.revision();
    world.must("node:1", Command::RaiseFinding(finding("b", 1)));
    let of_b = world.state.revision();
    for subject in [agent("a"), agent("ab"), Subject::Owner(owner("alice"))] {
        world.must("tom", Command::Suspend(subject.clone()));
        world.must("tom", Command::Resume(subject));
    }
    let close = |number| Command::CloseFinding { number, safe: true };
    world.must("tom", close(of_a));
    let instance = world.enrol("b", "p1");
    for not_his in [
        Command::Suspend(agent("b")),
        Command::Suspend(agent("nobody")),
        Command::Resume(agent("b")),
        Command::RevokeTokens(agent("b")),
        Command::Suspend(Subject::Owner(owner("bob"))),
        Command::Suspend(Subject::GrantSet(set("base"))),
        Command::Suspend(instance.subject()),
        Command::Suspend(Subject::Everything),
        Command::EndInstance(instance),
        close(of_b),
        Command::RevokeToken {
            token: TokenId::new(SigningKeyNumber(1), [1; 12]),
            agent: None,
        },
    ] {
        let shown = format!("{not_his:?}");
        assert_eq!(
            world.refused("tom", not_his),
            Reason::OutsideTeam,
            "{shown}"
        );
    }
    let own = world.enrol("ab", "p2");
    world.must("tom", Command::EndInstance(own));
    assert_eq!(world.state.holder(&key("p2")), None);
}
