//! Examples of the laws that `laws` checks at random: the rejections that operators see, and what
//! stays allowed.

use chancery_authority::{
    AgentSpec, Command, KeyChange, OperatorChange, People, Reason, Role, SettingsChange,
};
use chancery_credential::{ClusterId, NodeNumber, Revision, Subject};

use crate::support::{
    World, agent, agent_id, agent_spec, grant, identity_provider::identity_provider, key,
    node_spec, operator_spec, owner, principal, service_spec, set,
};

const JOB: [(&str, &str); 2] = [("owner_id", "7"), ("repository_id", "1")];

/// A cluster with the agents `a` and `template`, an identity provider, and Anna, who has all roles.
fn world() -> World {
    let mut world = World::with_owners_and_set();
    world.must(
        "root",
        Command::AddOperator(operator_spec("anna", &Role::ALL)),
    );
    let mut template = agent_spec("template");
    template.keys = [].into();
    for spec in [agent_spec("a"), template] {
        world.must("rita", Command::RegisterAgent(spec));
    }
    world.must("rita", Command::PutIdentityProvider(identity_provider()));
    world
}

/// Like `world`, with a third admin, Ben, and two-person approval.
fn with_approval() -> World {
    let mut world = world();
    world.must(
        "root",
        Command::AddOperator(operator_spec("ben", &[Role::Admin])),
    );
    let settings = SettingsChange {
        two_person_approval: Some(true),
        ..SettingsChange::default()
    };
    world.must("root", Command::SetSettings(settings));
    world
}

fn update(spec: AgentSpec) -> Command {
    Command::UpdateAgent {
        spec,
        keep_tokens: false,
        changed_at: None,
    }
}

fn of_bob(name: &str) -> AgentSpec {
    let mut spec = agent_spec(name);
    spec.terms_mut().owners = [owner("bob")].into();
    spec
}

fn enrol_job(world: &mut World, token: &str) -> Result<(), Reason> {
    let enrolled = world.show_token(token, &JOB, token);
    enrolled.map(drop).map_err(|rejection| rejection.reason())
}

#[test]
fn moving_a_suspended_agents_id_or_key_to_another_owner_needs_the_responder_role() {
    let mut world = world();
    world.must("rob", Command::Suspend(Subject::Owner(owner("alice"))));
    let mut repaired = agent_spec("a");
    repaired.keys = [key("new")].into();
    world.must("rita", update(repaired));
    assert_eq!(world.state.removed_key_of(&key("a")), Some(&agent_id("a")));

    // Neither the id nor a key comes back under another owner.
    world.must("rita", Command::RemoveAgent(agent_id("a")));
    let with_old_key = AgentSpec {
        keys: [key("a")].into(),
        ..of_bob("b")
    };
    let with_old_id = AgentSpec {
        keys: [key("b")].into(),
        ..of_bob("a")
    };
    for spec in [with_old_key, with_old_id] {
        let register = Command::RegisterAgent(spec);
        assert_eq!(
            world.refused("rita", register.clone()),
            Reason::SuspensionBypassed
        );
        world.must("anna", register);
    }
    assert_eq!(world.state.removed_key_of(&key("a")), None);
}

#[test]
fn a_templates_suspension_blocks_its_agent_ids_even_after_its_rule_is_removed() {
    let mut world = world();
    world.must("rob", Command::Suspend(agent("template")));
    world.must("rita", Command::RemoveIdentityProvider(principal("ci")));
    let register = Command::RegisterAgent(agent_spec("repo-1"));
    assert_eq!(
        world.refused("rita", register.clone()),
        Reason::SuspensionBypassed
    );
    world.must("rob", Command::Resume(agent("template")));
    world.must("rita", register);
}

#[test]
fn a_template_renews_an_expired_agent_unless_an_operator_had_narrowed_it() {
    for (is_narrowed, expected) in [(false, Ok(())), (true, Err(Reason::AgentRemoved))] {
        let mut world = world();
        let mut spec = world
            .state
            .agent(&agent_id("template"))
            .unwrap()
            .spec
            .clone();
        let persistent = spec.clone();
        spec.expires_at = world.now_ms / 1_000 + 60;
        world.must("rita", update(spec.clone()));
        enrol_job(&mut world, "t1").unwrap();
        world.must("rita", update(persistent));
        if is_narrowed {
            spec.id = agent_id("repo-1");
            spec.terms_mut().grants = [].into();
            world.must("rita", update(spec));
        }
        world.pass_ms(30 * 24 * 3_600_000);
        world.must("node:1", Command::ExpireRegistrations);
        assert_eq!(enrol_job(&mut world, "t2"), expected);
    }
}

#[test]
fn after_a_restore_operators_other_than_the_restorer_may_only_remove_access() {
    let mut world = world();
    let cluster_id = ClusterId {
        generation: 2,
        random: 9,
    };
    world
        .state
        .succeed(cluster_id, Some(NodeNumber(1)))
        .unwrap();
    assert_eq!(world.state.reserve_resumption(&key("rita")), None);
    assert_eq!(
        world.state.reserve_resumption(&key("anna")),
        Some(principal("anna"))
    );
    let mut check = |name, command| {
        let mut state = world.state.clone();
        let (actor, key) = World::actor(name);
        let mut stamped = world.stamped(actor, key, command);
        stamped.meta.authorised_at = state.revision();
        stamped.meta.request.time_ms += 1_000;
        let revision = Revision(state.revision().0 + 1);
        state
            .apply(revision, &stamped)
            .map(drop)
            .map_err(|it| it.reason())
    };
    let reserved = Err(Reason::RestoreNotResumed);
    assert_eq!(check("rob", Command::Resume(Subject::Everything)), reserved);
    assert_eq!(
        check("root", Command::RemoveOperator(principal("anna"))),
        reserved
    );
    assert_eq!(
        check("rita", Command::RegisterAgent(agent_spec("b"))),
        reserved
    );
    assert_eq!(check("rob", Command::Suspend(agent("a"))), Ok(()));
    assert_eq!(check("anna", Command::Resume(Subject::Everything)), Ok(()));
}

#[test]
fn a_scope_that_imitates_grant_syntax_is_quoted_for_approvers() {
    let put = Command::PutGrantSet {
        name: set("base"),
        grants: vec![grant("files:read]+1s+tool=x[")],
        keep_tokens: false,
    };
    assert_eq!(put.details(), r#"grant=files["read]+1s+tool=x["]+60s"#);
}

#[test]
fn a_second_provider_cannot_bypass_a_templates_suspension() {
    let mut world = world();
    let mut first = identity_provider();
    (first.name, first.issuer) = (principal("first"), "https://first.example".to_owned());
    let mut second = identity_provider();
    second.rules[1].like = Some(agent_id("a"));
    world.must("rita", Command::PutIdentityProvider(first));
    world.must("rita", Command::PutIdentityProvider(second));
    world.must("rob", Command::Suspend(agent("template")));
    assert_eq!(enrol_job(&mut world, "t1"), Err(Reason::SuspensionBypassed));
}

#[test]
fn remapping_a_workload_to_a_grantless_agent_does_not_bypass_a_grant_set_suspension() {
    let mut world = world();
    let mut member = agent_spec("a");
    member.terms_mut().grant_sets = [set("base")].into();
    world.must("rita", update(member));
    world.must("rob", Command::Suspend(Subject::GrantSet(set("base"))));
    let mut other = agent_spec("other");
    other.terms_mut().grants = [].into();
    world.must("rita", Command::RegisterAgent(other.clone()));
    let mut rules = identity_provider();
    rules.rules[0].agent = other.id.to_string();
    world.must("rita", Command::PutIdentityProvider(rules));
    world
        .show_token("t1", &[("/kubernetes.io/namespace", "prod")], "pod")
        .unwrap();
    other.terms_mut().grants = world
        .state
        .grant_set(&set("base"))
        .unwrap()
        .grants
        .to_vec()
        .into();
    assert_eq!(
        world.refused("rita", update(other)),
        Reason::SuspensionBypassed
    );
}

#[test]
fn a_team_cannot_re_register_a_suspended_agent_under_its_own_owner() {
    let mut world = world();
    let mut team = operator_spec("tina", &[Role::Registrar, Role::Responder]);
    team.owners = vec![owner("bob")];
    world.must("root", Command::AddOperator(team));
    world.must("rob", Command::Suspend(agent("a")));
    world.must("rita", Command::RemoveAgent(agent_id("a")));
    let mut adopted = of_bob("a");
    adopted.terms_mut().grants = [].into();
    assert_eq!(
        world.refused("tina", Command::RegisterAgent(adopted)),
        Reason::SuspensionBypassed
    );
}

#[test]
fn renaming_people_revokes_the_tokens_that_have_their_former_names() {
    let mut world = world();
    let mut revokes = |name: &str, namespace: &str| {
        let mut spec = identity_provider();
        let rule = &mut spec.rules[0];
        rule.agent = format!("spiffe://example.org/{name}/{{sub}}");
        rule.claims[0].value = namespace.to_owned();
        rule.people = Some(Box::new(People {
            grant_set: set("base"),
            agents: Vec::new(),
        }));
        world.must("rita", Command::PutIdentityProvider(spec));
        world
            .state
            .watermark(&Subject::GrantSet(set("base")))
            .is_some()
    };
    assert!(!revokes("staff", "prod") && !revokes("staff", "test"));
    assert!(revokes("people", "test"));
}

#[test]
fn the_replacement_of_an_admins_key_is_not_blocked_by_that_key_or_by_a_registrar() {
    let mut world = with_approval();
    let replace = Command::UpdateOperator(OperatorChange {
        name: principal("anna"),
        keys: KeyChange {
            added: vec![key("new")],
            removed: vec![key("anna")],
        },
        roles: None,
        expires_at: None,
        owners: None,
    });
    world.must("root", replace);
    let number = world.state.all_pending().next().unwrap().number;
    let squat = Command::RegisterAgent(agent_spec("new"));
    assert_eq!(world.refused("anna", squat), Reason::PendingRemoval);
    assert_eq!(
        world.refused("rita", Command::Decline(number)),
        Reason::RoleMissing
    );
    world.must("ben", Command::Approve(number));
}

#[test]
fn a_team_can_resume_its_instance_after_removing_it() {
    let mut world = world();
    let mut team = operator_spec("tina", &[Role::Responder]);
    team.owners = vec![owner("alice")];
    world.must("root", Command::AddOperator(team));
    let instance = world.enrol("a", "copied");
    world.must("tina", Command::Suspend(instance.subject()));
    world.must("tina", Command::EndInstance(instance));
    world.must("tina", Command::Resume(instance.subject()));
    assert!(!world.state.is_suspended(&instance.subject()));
}

#[test]
fn an_instance_key_stays_suspended_after_being_reused_by_a_service() {
    let mut world = world();
    world.enrol("a", "s");
    world.must("rob", Command::Suspend(agent("a")));
    world.must("rita", Command::RemoveAgent(agent_id("a")));
    world.must("rita", Command::AddService(service_spec("s")));
    world.must("rita", Command::RemoveService(principal("s")));
    let register = Command::RegisterAgent(agent_spec("s"));
    assert_eq!(world.refused("rita", register), Reason::SuspensionBypassed);
}

#[test]
fn a_change_that_was_pending_before_a_restore_cannot_be_approved_after_it() {
    let mut world = with_approval();
    world.must(
        "ben",
        Command::AddOperator(operator_spec("eve", &[Role::Auditor])),
    );
    let number = world.state.all_pending().next().unwrap().number;
    let cluster_id = ClusterId {
        generation: 2,
        random: 9,
    };
    world.state.succeed(cluster_id, None).unwrap();
    let node = world.state.admit_first(&node_spec(2)).unwrap();
    let approve = world.through(node.0, "anna", Command::Approve(number));
    let refused = world
        .state
        .apply(Revision(world.state.revision().0 + 1), &approve);
    assert_eq!(refused.unwrap_err().reason(), Reason::PendingNodeGone);
}

#[test]
fn an_admin_facing_removal_cannot_remove_the_admins_needed_to_approve_it() {
    let mut world = with_approval();
    let send = |world: &mut World, name, command| {
        world.must(name, command);
        world.state.all_pending().last().unwrap().number
    };
    let remove = |name| Command::RemoveOperator(principal(name));
    let removal = send(&mut world, "root", remove("anna"));
    let other = send(&mut world, "root", remove("ben"));
    assert_eq!(
        world.refused("anna", Command::Approve(other)),
        Reason::PendingRemoval
    );

    // Asking for the removal of both other admins does not keep them from acting.
    for name in ["root", "ben"] {
        send(&mut world, "anna", remove(name));
    }
    world.must("ben", Command::Approve(removal));
}
