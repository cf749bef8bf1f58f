//! Agents, operators, services and owners: limits, keys, and the last admin.

use crate::support::{
    World, agent_id, agent_spec, grant, key, operator_spec, owner, peer_key, principal,
    service_spec, set,
};
use chancery_authority::{
    AgentSpec, Answer, Command, Event, Holder, KeyChange, MAX_FIRST_OPERATORS, OperatorChange,
    PreviousDurations, Reason, Role, Roles, ServiceChange,
};
use chancery_credential::Grant;

fn refused_agent(change: impl FnOnce(&mut AgentSpec)) -> Reason {
    let mut world = World::with_owners_and_set();
    let mut spec = agent_spec("a");
    change(&mut spec);
    let reason = world.refused("rita", Command::RegisterAgent(spec.clone()));
    // The same bounds hold for an update.
    let mut world = World::with_owners_and_set();
    let mut sound = agent_spec("a");
    sound.id = spec.id.clone();
    if world.by("rita", Command::RegisterAgent(sound)).is_ok() {
        let keep_tokens = true;
        let again = world.refused(
            "rita",
            Command::UpdateAgent {
                spec,
                keep_tokens,
                changed_at: None,
            },
        );
        assert_eq!(again, reason);
    }
    reason
}

#[test]
fn an_agent_with_out_of_range_fields_is_rejected() {
    let many = |count: usize| -> Vec<String> { (0..count).map(|at| format!("n{at}")).collect() };
    let stranger = "spiffe://example.com/a".parse().unwrap();
    assert_eq!(
        refused_agent(|spec| spec.id = stranger),
        Reason::OutsideTrustDomain
    );
    assert_eq!(
        refused_agent(|spec| spec.terms_mut().owners = [].into()),
        Reason::OwnersCount
    );
    let owners = many(9).iter().map(|name| owner(name)).collect();
    assert_eq!(
        refused_agent(|spec| spec.terms_mut().owners = owners),
        Reason::OwnersCount
    );
    assert_eq!(
        refused_agent(|spec| spec.terms_mut().owners = [owner("x")].into()),
        Reason::OwnerUnknown
    );
    let keys = many(9).iter().map(|name| key(name)).collect();
    assert_eq!(refused_agent(|spec| spec.keys = keys), Reason::KeysCount);
    assert_eq!(
        refused_agent(|spec| spec.keys = [key("root")].into()),
        Reason::KeyInUse
    );
    let peer = peer_key(1).public().thumbprint();
    let both = || [key("a"), peer].into();
    assert_eq!(refused_agent(|spec| spec.keys = both()), Reason::KeyInUse);
    let sets = many(9).iter().map(|name| set(name)).collect();
    assert_eq!(
        refused_agent(|spec| spec.terms_mut().grant_sets = sets),
        Reason::GrantSetsCount
    );
    assert_eq!(
        refused_agent(|spec| spec.terms_mut().grant_sets = [set("x")].into()),
        Reason::GrantSetUnknown
    );
    let description = "x".repeat(257);
    assert_eq!(
        refused_agent(|spec| spec.description = description.into()),
        Reason::DescriptionTooLong
    );
    let past = crate::support::START_MS / 1_000;
    assert_eq!(
        refused_agent(|spec| spec.expires_at = past),
        Reason::ExpiryPast
    );
}

#[test]
fn grants_that_exceed_the_size_limits_are_rejected() {
    let grants = vec![grant("files:read"); 65];
    assert_eq!(
        refused_agent(|spec| spec.terms_mut().grants = grants.into()),
        Reason::GrantsCount
    );
    let crowded = Grant {
        scopes: vec!["s".parse().unwrap(); 65],
        ..grant("files:read")
    };
    assert_eq!(
        refused_agent(|spec| spec.terms_mut().grants = [crowded].into()),
        Reason::ScopesCount
    );
    // Grants that total exactly 16 KiB are accepted, and one more byte is rejected.
    let large = |last: usize| {
        let mut scopes = vec!["s".repeat(128).parse().unwrap(); 63];
        scopes.push("s".repeat(last).parse().unwrap());
        Grant {
            scopes,
            ..grant("files:read")
        }
    };
    let grants = |last| [large(128), large(last)].into();
    let mut spec = agent_spec("a");
    spec.terms_mut().grants = grants(118);
    World::with_owners_and_set().must("rita", Command::RegisterAgent(spec));
    assert_eq!(
        refused_agent(|spec| spec.terms_mut().grants = grants(119)),
        Reason::GrantsTooLarge
    );
}

#[test]
fn an_agent_at_every_limit_is_accepted() {
    let mut world = World::with_owners_and_set();
    let mut spec = agent_spec("a");
    let mut owners = vec![owner("bob"), owner("alice"), owner("bob")];
    let (mut keys, mut sets) = (Vec::new(), Vec::new());
    for at in 1..=8 {
        keys.push(key(&format!("k{at}")));
        let name = set(&format!("set{at}"));
        sets.push(name.clone());
        let (grants, keep_tokens) = (vec![grant("mail:send")], false);
        let put = Command::PutGrantSet {
            name,
            grants,
            keep_tokens,
        };
        world.must("rita", put);
    }
    for at in 1..=5 {
        let name = owner(&format!("owner{at}"));
        owners.push(name.clone());
        let description = String::new();
        world.must(
            "rita",
            Command::AddOwner {
                name,
                description,
                is_tenant: false,
            },
        );
    }
    spec.keys = keys.into();
    let terms = spec.terms_mut();
    terms.owners = owners.into();
    terms.grant_sets = sets.into();
    terms.grants = vec![grant("files:read"); 64].into();
    spec.description = "x".repeat(256).into();
    spec.expires_at = crate::support::START_MS / 1_000 + 1;
    world.must("rita", Command::RegisterAgent(spec));
    let record = world.state.agent(&agent_id("a")).unwrap();
    assert_eq!(record.terms.owners.len(), 7, "each once");
    assert!(record.terms.owners.is_sorted());
    assert_eq!(record.keys.len(), 8);
    let again = agent_spec("a");
    assert_eq!(
        world.refused("rita", Command::RegisterAgent(again)),
        Reason::AgentExists
    );
    let reason = world.refused("rita", Command::RemoveAgent(agent_id("b")));
    assert_eq!(reason, Reason::AgentUnknown);
}

#[test]
fn a_key_has_one_holder_and_is_free_once_removed() {
    let mut world = World::with_owners_and_set();
    world.must("rita", Command::RegisterAgent(agent_spec("a")));
    let holder = |world: &World| world.state.holder(&key("a"));
    assert_eq!(holder(&world), Some(Holder::Agent(agent_id("a"))));
    let mut thief = service_spec("s");
    thief.keys = vec![key("a")];
    let add = Command::AddService(thief);
    assert_eq!(world.refused("rita", add.clone()), Reason::KeyInUse);
    let mut thief = operator_spec("o", &[Role::Auditor]);
    thief.keys = vec![key("a")];
    assert_eq!(
        world.refused("root", Command::AddOperator(thief)),
        Reason::KeyInUse
    );
    let mut other = agent_spec("b");
    other.keys = [key("b"), key("a")].into();
    assert_eq!(
        world.refused("rita", Command::RegisterAgent(other)),
        Reason::KeyInUse
    );

    let mut spec = agent_spec("a");
    spec.keys = [key("a-2")].into();
    let keep_tokens = false;
    world.must(
        "rita",
        Command::UpdateAgent {
            spec,
            keep_tokens,
            changed_at: None,
        },
    );
    assert_eq!(holder(&world), None);
    world.must("rita", add);
    assert_eq!(holder(&world), Some(Holder::Service(principal("s"))));
    world.must("rita", Command::RemoveService(principal("s")));
    assert_eq!(holder(&world), None);
}

#[test]
fn the_last_admin_without_an_expiry_cannot_be_removed() {
    let mut world = World::bootstrapped();
    let remove = |name| Command::RemoveOperator(principal(name));
    assert_eq!(world.refused("root", remove("root")), Reason::LastKeeper);
    // An admin whose registration expires does not count.
    let mut visitor = operator_spec("visitor", &[Role::Admin]);
    visitor.expires_at = crate::support::START_MS / 1_000 + 60;
    world.must("root", Command::AddOperator(visitor));
    assert_eq!(world.refused("root", remove("root")), Reason::LastKeeper);
    assert_eq!(world.refused("visitor", remove("root")), Reason::LastKeeper);
    // An operator without the admin role does not count either.
    world.must(
        "root",
        Command::AddOperator(operator_spec("olga", &[Role::Responder])),
    );
    assert_eq!(world.refused("root", remove("root")), Reason::LastKeeper);
    let second = operator_spec("second", &[Role::Admin, Role::Auditor]);
    world.must("root", Command::AddOperator(second));
    world.must("root", remove("root"));
    assert_eq!(
        world.refused("second", remove("second")),
        Reason::LastKeeper
    );
    world.must("second", remove("visitor"));
    assert_eq!(
        world.refused("second", remove("nobody")),
        Reason::OperatorUnknown
    );
}

#[test]
fn operators_and_services_with_out_of_range_fields_are_rejected() {
    let mut world = World::bootstrapped();
    let add = |change: &dyn Fn(&mut chancery_authority::OperatorSpec)| {
        let mut spec = operator_spec("olga", &[Role::Admin]);
        change(&mut spec);
        Command::AddOperator(spec)
    };
    let reason = world.refused("root", add(&|spec| spec.roles = Roles::NONE));
    assert_eq!(reason, Reason::RolesEmpty);
    let reason = world.refused("root", add(&|spec| spec.keys.clear()));
    assert_eq!(reason, Reason::KeysCount);
    let reason = world.refused("root", add(&|spec| spec.name = principal("root")));
    assert_eq!(reason, Reason::OperatorExists);
    let reason = world.refused("root", add(&|spec| spec.expires_at = 1));
    assert_eq!(reason, Reason::ExpiryPast);

    let audiences = |count: usize| {
        let mut spec = service_spec("busy");
        spec.audiences = (0..count)
            .map(|at| format!("a{at}").parse().unwrap())
            .collect();
        Command::AddService(spec)
    };
    assert_eq!(world.refused("rita", audiences(65)), Reason::AudiencesCount);
    world.must("rita", audiences(64));
    let mut deaf = service_spec("s");
    deaf.audiences.clear();
    assert_eq!(
        world.refused("rita", Command::AddService(deaf)),
        Reason::AudiencesCount
    );
    world.must("rita", Command::AddService(service_spec("s")));
    let again = Command::AddService(service_spec("s"));
    assert_eq!(world.refused("rita", again), Reason::ServiceExists);
    let reason = world.refused("rita", Command::RemoveService(principal("t")));
    assert_eq!(reason, Reason::ServiceUnknown);
}

#[test]
fn adding_an_owner_with_a_duplicate_name_or_overlong_description_is_rejected() {
    let mut world = World::with_owners_and_set();
    let add = |name: &str, description: String| Command::AddOwner {
        name: owner(name),
        description,
        is_tenant: false,
    };
    assert_eq!(
        world.refused("rita", add("alice", String::new())),
        Reason::OwnerExists
    );
    let reason = world.refused("rita", add("carol", "x".repeat(257)));
    assert_eq!(reason, Reason::DescriptionTooLong);
}

#[test]
fn bootstrap_succeeds_only_once_and_needs_valid_settings_and_a_permanent_admin() {
    let refused = |change: &dyn Fn(&mut chancery_authority::Bootstrap)| {
        let mut bootstrap = crate::support::bootstrap();
        change(&mut bootstrap);
        World::before_bootstrap()
            .bootstrap(bootstrap)
            .unwrap_err()
            .reason()
    };
    assert_eq!(
        refused(&|bootstrap| bootstrap.operators.clear()),
        Reason::OperatorsCount
    );
    let mut crowd: Vec<_> = (0..=MAX_FIRST_OPERATORS)
        .map(|at| operator_spec(&format!("o{at}"), &[Role::Admin]))
        .collect();
    assert_eq!(
        refused(&|bootstrap| bootstrap.operators = crowd.clone()),
        Reason::OperatorsCount
    );
    crowd.pop();
    let full = chancery_authority::Bootstrap {
        operators: crowd,
        ..crate::support::bootstrap()
    };
    World::before_bootstrap().bootstrap(full).unwrap();
    let no_admin =
        |bootstrap: &mut chancery_authority::Bootstrap| drop(bootstrap.operators.remove(0));
    assert_eq!(refused(&no_admin), Reason::LastKeeper);
    let leaving = |bootstrap: &mut chancery_authority::Bootstrap| {
        bootstrap.operators[0].expires_at = u64::MAX
    };
    assert_eq!(refused(&leaving), Reason::LastKeeper);
    let twin = |bootstrap: &mut chancery_authority::Bootstrap| {
        bootstrap.operators.push(bootstrap.operators[0].clone())
    };
    assert_eq!(refused(&twin), Reason::OperatorExists);
    let shared = |bootstrap: &mut chancery_authority::Bootstrap| {
        bootstrap.operators[1].keys = vec![key("root")]
    };
    assert_eq!(refused(&shared), Reason::KeyInUse);
    let peer = |bootstrap: &mut chancery_authority::Bootstrap| {
        bootstrap.operators[1].keys = vec![bootstrap.node.peer_key.thumbprint()];
    };
    assert_eq!(refused(&peer), Reason::KeyInUse);
    let unsound =
        |bootstrap: &mut chancery_authority::Bootstrap| bootstrap.settings.freshness_ms = 1;
    assert_eq!(refused(&unsound), Reason::SettingsUnsound);

    let mut world = World::before_bootstrap();
    assert_eq!(
        world.refused("root", Command::Tick),
        Reason::NotBootstrapped
    );
    let (_, stamped) = world.log.pop().unwrap();
    assert_eq!(stamped.command, Command::Tick);
    world.bootstrap(crate::support::bootstrap()).unwrap();
    let rejection = world.bootstrap(crate::support::bootstrap()).unwrap_err();
    assert_eq!(rejection.reason(), Reason::AlreadyBootstrapped);
}

#[test]
fn bootstrap_discards_durations_from_previous_settings() {
    let mut bootstrap = crate::support::bootstrap();
    bootstrap.settings.previous.v_max_ms = 6_000;
    let mut world = World::before_bootstrap();
    world.bootstrap(bootstrap).unwrap();
    let settings = world.state.settings().unwrap();
    assert_eq!(settings.previous, PreviousDurations::default());
}

#[test]
fn dropping_an_expired_operator_emits_an_authorization_lost_event() {
    let mut world = World::bootstrapped();
    let mut visitor = operator_spec("visitor", &[Role::Auditor]);
    visitor.expires_at = crate::support::START_MS / 1_000 + 60;
    world.must("root", Command::AddOperator(visitor));
    let expire = || Command::ExpireRegistrations;
    let events = world.by("node:1", expire()).unwrap();
    assert_eq!(crate::support::answer(&events), Answer::Expired(0));
    assert!(!events.contains(&Event::AuthorizationLost));
    world.now_ms += 60_000;
    let events = world.by("node:1", expire()).unwrap();
    assert_eq!(crate::support::answer(&events), Answer::Expired(1));
    assert!(events.contains(&Event::AuthorizationLost));
    assert!(world.state.operator(&principal("visitor")).is_none());
}

#[test]
fn only_the_bootstrap_actor_creates_a_cluster() {
    let mut world = World::before_bootstrap();
    let (actor, key) = World::actor("root");
    let stamped = world.stamped(actor, key, Command::Bootstrap(crate::support::bootstrap()));
    let rejection = world.apply(stamped).unwrap_err();
    assert_eq!(rejection.reason(), Reason::RoleMissing);
}

fn operator_change(name: &str) -> OperatorChange {
    OperatorChange {
        name: principal(name),
        roles: None,
        keys: KeyChange::default(),
        expires_at: None,
        owners: None,
    }
}

/// Both keys are valid during the rotation, so that the operator is not locked out.
#[test]
fn an_operators_key_can_be_rotated() {
    let mut world = World::with_owners_and_set();
    let mut change = operator_change("rob");
    change.keys.added = vec![key("rob-2")];
    world.must("root", Command::UpdateOperator(change));
    let rob = |world: &World| world.state.operator(&principal("rob")).unwrap().clone();
    assert_eq!(rob(&world).keys.len(), 2);

    let mut change = operator_change("rob");
    change.keys.removed = vec![key("rob")];
    world.must("root", Command::UpdateOperator(change.clone()));
    assert_eq!(rob(&world).keys.to_vec(), [key("rob-2")]);
    assert_eq!(
        rob(&world).roles,
        Roles::of(&[Role::Responder]),
        "as before"
    );
    assert!(world.state.holder(&key("rob")).is_none());
    let suspend = Command::Suspend(chancery_credential::Subject::Everything);
    assert_eq!(world.refused("rob", suspend), Reason::ActorKeyNotTheirs);

    let again = Command::UpdateOperator(change.clone());
    assert_eq!(world.refused("root", again), Reason::KeyNotTheirs);
    change.keys.removed = vec![key("rob-2")];
    let keyless = Command::UpdateOperator(change.clone());
    assert_eq!(world.refused("root", keyless), Reason::KeysCount);
    change.keys = KeyChange {
        added: vec![key("rita")],
        removed: Vec::new(),
    };
    let taken = Command::UpdateOperator(change);
    assert_eq!(world.refused("root", taken), Reason::KeyInUse);
}

#[test]
fn the_last_admin_cannot_lose_the_role_or_get_an_expiry() {
    let mut world = World::with_owners_and_set();
    let mut narrowed = operator_change("root");
    narrowed.roles = Some(Roles::of(&[Role::Auditor]));
    let mut ending = operator_change("root");
    ending.expires_at = Some(world.now_ms / 1_000 + 60);
    for change in [&narrowed, &ending] {
        let update = Command::UpdateOperator(change.clone());
        assert_eq!(world.refused("root", update), Reason::LastKeeper);
    }
    let mut second = operator_change("rob");
    second.roles = Some(Roles::of(&[Role::Admin]));
    world.must("root", Command::UpdateOperator(second));
    world.must("root", Command::UpdateOperator(narrowed.clone()));
    // An earlier request does not undo a later one.
    let mut late = operator_change("root");
    late.roles = Some(Roles::of(&[Role::Admin]));
    let (actor, proved) = World::actor("rob");
    let mut late = world.stamped(actor, proved, Command::UpdateOperator(late));
    late.meta.request.time_ms -= 1;
    assert_eq!(world.apply(late).unwrap_err().reason(), Reason::AskedBefore);
}

#[test]
fn a_services_audiences_and_keys_can_be_updated() {
    let mut world = World::with_owners_and_set();
    world.must("rita", Command::AddService(service_spec("s")));
    let change = ServiceChange {
        name: principal("s"),
        audiences: Some(vec!["https://other.example".parse().unwrap()]),
        keys: KeyChange {
            added: vec![key("s-2")],
            removed: vec![key("s")],
        },
        introspection: Default::default(),
    };
    world.must("rita", Command::UpdateService(change.clone()));
    let record = world.state.service(&principal("s")).unwrap();
    assert_eq!(record.keys.to_vec(), [key("s-2")]);
    assert_eq!(record.audiences[0].as_str(), "https://other.example");
    let unknown = ServiceChange {
        name: principal("t"),
        ..change
    };
    let update = Command::UpdateService(unknown);
    assert_eq!(world.refused("rita", update), Reason::ServiceUnknown);
}
