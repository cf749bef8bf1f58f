//! Permissions: each command sent by each kind of actor, checked by the table and again by `apply`;
//! and authorization that is lost while a command is on its way.

use std::{collections::BTreeSet, net::Ipv4Addr};

use crate::support::{
    World, agent, agent_id, agent_spec, budget, certification,
    finding::finding,
    gateway::{self, gateway_spec},
    identity_provider::{enrolment, identity_provider},
    key, node_spec, operator_spec, people, principal, service_spec, set,
    sign_in::sign_in,
    signing_key,
    trust_domain::{bundle, renewal, trust_domain},
};
use chancery_authority::{
    Actor, CallAnswer, Command, EnrolmentSpec, Evidence, KeyChange, OperatorChange, Promotion,
    Reason, RecordsHead, Role, Roles, ServiceChange, SettingsChange, Slowing,
};
use chancery_credential::{
    Algorithm, EpochNumber, InstanceNumber, NodeNumber, Revision, SecretHash, SigningKeyNumber,
    Subject, TokenId,
};

const ACTORS: [&str; 8] = [
    "root",
    "rita",
    "rob",
    "ada",
    "service:s",
    "agent:a",
    "agent:b",
    "node:1",
];

/// Node 1 with signing key 1 and node 2, agents a and b, service s.
fn world() -> World {
    let mut world = World::with_owners_and_set();
    for name in ["a", "b"] {
        world.must("rita", Command::RegisterAgent(agent_spec(name)));
    }
    world.must("rita", Command::AddService(service_spec("s")));
    world.must("root", Command::AdmitNode(node_spec(2)));
    world.open_signing_key(1, 100);
    world
}

fn promotion(number: u64, promotion: Promotion) -> Command {
    Command::PromoteNode {
        node: NodeNumber(number),
        promotion,
    }
}

fn readmit(number: u64) -> Command {
    Command::ReadmitNode {
        node: NodeNumber(number),
        peer_key: crate::support::later_peer_key(number, 1).public().clone(),
    }
}

/// One of each command, and which of [`ACTORS`] may send it.
pub fn table(world: &World) -> Vec<(Command, &'static [&'static str])> {
    let admins: &[&str] = &["root"];
    let registrars: &[&str] = &["rita"];
    let responders: &[&str] = &["rob"];
    let nodes: &[&str] = &["node:1"];
    let admins_and_nodes: &[&str] = &["root", "node:1"];
    let token = TokenId::new(SigningKeyNumber(1), [1; 12]);
    let update = |spec| Command::UpdateAgent {
        spec,
        keep_tokens: false,
        changed_at: None,
    };
    let add_owner = Command::AddOwner {
        name: "carol".parse().unwrap(),
        description: String::new(),
        is_tenant: false,
    };
    let put_set = Command::PutGrantSet {
        name: set("other"),
        grants: vec![],
        keep_tokens: false,
    };
    let revoke_token = |agent| Command::RevokeToken { token, agent };
    let open = |node| Command::OpenSigningKey(world.open_request(node, 200, &signing_key(900)));
    let gc_horizon = Command::RaiseGcHorizon(world.state.view_revision());
    vec![
        (Command::Bootstrap(crate::support::bootstrap()), &[]),
        (Command::Tick, nodes),
        (Command::RegisterAgent(agent_spec("c")), registrars),
        (Command::RegisterAgents(vec![agent_spec("c")]), registrars),
        (update(agent_spec("a")), registrars),
        (Command::RemoveAgent(agent_id("a")), registrars),
        (Command::Suspend(Subject::Everything), responders),
        (Command::Resume(agent("a")), responders),
        (Command::RevokeTokens(agent("a")), responders),
        (revoke_token(None), responders),
        (
            revoke_token(Some(agent_id("a"))),
            &["rita", "rob", "agent:a"],
        ),
        (add_owner, registrars),
        (put_set, registrars),
        (Command::RemoveGrantSet(set("other")), registrars),
        (
            Command::AddOperator(operator_spec("olga", &[Role::Auditor])),
            admins,
        ),
        (
            Command::UpdateOperator(OperatorChange {
                name: principal("olga"),
                roles: None,
                keys: KeyChange::default(),
                expires_at: None,
                owners: None,
            }),
            admins,
        ),
        (
            Command::UpdateService(ServiceChange {
                name: principal("s"),
                audiences: None,
                keys: KeyChange::default(),
                introspection: Default::default(),
            }),
            registrars,
        ),
        (Command::AddService(service_spec("t")), registrars),
        (Command::RemoveOperator(principal("ada")), admins),
        (Command::RemoveService(principal("s")), registrars),
        (Command::OpenEpoch { emergency: true }, admins),
        (Command::OpenEpoch { emergency: false }, &["root", "node:1"]),
        (open(1), nodes),
        (open(2), &[]),
        (Command::ReleaseSigningKey(SigningKeyNumber(1)), nodes),
        (Command::RetireSigningKey(SigningKeyNumber(1)), nodes),
        (Command::ExpireSigningKey(SigningKeyNumber(1)), nodes),
        (Command::RevokeSigningKey(SigningKeyNumber(1)), admins),
        (Command::RevokeEpoch(EpochNumber(1)), admins),
        (Command::RevokeNode(NodeNumber(1)), admins),
        (Command::AdmitNode(node_spec(3)), admins),
        (Command::RetireNode(NodeNumber(1)), admins),
        (readmit(1), admins),
        (promotion(1, Promotion::Voter), admins),
        (
            Command::RemoveNode {
                node: NodeNumber(1),
                key: key("root"),
            },
            admins,
        ),
        (gc_horizon, nodes),
        (Command::ForgetPrevious(Revision(1)), nodes),
        (Command::SetSettings(SettingsChange::default()), admins),
        (Command::ExpireRegistrations, nodes),
        (
            Command::CompareState {
                at: world.state.revision(),
                digest: [0; 32],
            },
            nodes,
        ),
        (
            Command::RaiseVersion(chancery_authority::CLUSTER_VERSION),
            admins_and_nodes,
        ),
        (
            Command::AddEnrolment(EnrolmentSpec {
                secret: SecretHash::of_secret("a secret"),
                agent: agent_id("a"),
                valid_ms: 60_000,
                lifetime_ms: 600_000,
                run: None,
            }),
            registrars,
        ),
        (
            Command::Enrol {
                key: key("a new one"),
                description: "".into(),
            },
            &["agent:a", "agent:b"],
        ),
        (
            Command::PutAudience {
                audience: "files".parse().unwrap(),
                algorithm: Some(Algorithm::Es256),
                status_list: None,
                agent: None,
                introspection: Default::default(),
                token_rules: Default::default(),
            },
            registrars,
        ),
        (
            Command::RemoveAudience("files".parse().unwrap()),
            registrars,
        ),
        (Command::KeepPublicKey(b"a"[..].into()), registrars),
        (
            Command::PutIdentityProvider(identity_provider()),
            registrars,
        ),
        (Command::RemoveIdentityProvider(principal("ci")), registrars),
        (
            Command::OfferIssuingCa {
                node: NodeNumber(1),
                key: crate::support::peer_key(50).public().clone(),
            },
            nodes,
        ),
        (
            Command::NoteRecords(RecordsHead {
                node: NodeNumber(1),
                cluster_id: world.state.cluster_id().unwrap(),
                segment: 1,
                length: 300,
                records: 2,
                hash: [7; 32],
                rollups: None,
                tree: None,
            }),
            nodes,
        ),
        (
            Command::NoteCalls(chancery_authority::CallLogHead {
                node: NodeNumber(1),
                segment: 1,
                length: 96,
                hash: [0; 32],
            }),
            nodes,
        ),
        (Command::RaiseFinding(finding("a", 1)), nodes),
        (
            Command::CloseFinding {
                number: Revision(1),
                safe: true,
            },
            responders,
        ),
        (
            Command::ThrottleAgent {
                agent: agent_id("a"),
                slow: Slowing {
                    tokens: 10,
                    lasts_ms: 60_000,
                },
            },
            responders,
        ),
        (Command::CertifyIssuingCas(certification(vec![])), admins),
        (
            Command::PutTrustDomain(trust_domain("other.example")),
            admins,
        ),
        (
            Command::RemoveTrustDomain("other.example".parse().unwrap()),
            admins,
        ),
        (renewal("other.example", Revision(1), Ok(bundle(1))), nodes),
        (Command::PutGateway(gateway_spec("g")), admins),
        (Command::RemoveGateway(principal("g")), admins),
        (gateway::create("pay"), admins),
        (gateway::routes("pay", ""), admins),
        (gateway::recording("pay", true), admins),
        (gateway::provider_policy("pay", true), admins),
        (gateway::remove("pay"), admins),
        (budget::put("a", "pay", 100), registrars),
        (budget::remove("a", "pay"), registrars),
        (budget::prices("pay", 0, &[]), registrars),
        // `apply` refuses services that are not gateways.
        (Command::LeaseBudgets(Vec::new()), &["service:s"]),
        (
            gateway::update_account(
                Default::default(),
                1,
                chancery_authority::AccountStep::Claim,
            ),
            &["service:s"],
        ),
        // Only an identity provider may send this, and `ACTORS` has none.
        (enrolment(&[], "a new one", Revision(0)), &[]),
        (Command::Approve(Revision(1)), &["root", "rita"]),
        (Command::Decline(Revision(1)), &["root", "rita"]),
        (sign_in("ann", "a new one", &[], Revision(0)), &[]),
        (Command::SignOut, &["root", "rita", "rob", "ada"]),
        (people::log_in(people::stranger(), "a new one"), &[]),
        (Command::ConfirmPeople(Vec::new()), nodes),
        (Command::NotePeople(Vec::new()), nodes),
        (crate::pools::create(), admins),
        (crate::pools::removal(true), admins),
        (crate::pools::joining(9, "first", "10.0.0.1"), nodes),
        (
            Command::ReleaseNames {
                identity_provider: principal("staff"),
                people: Vec::new(),
            },
            &["root"],
        ),
        (
            Command::ExposeKey(InstanceNumber(1)),
            &["root", "rita", "rob", "ada"],
        ),
        (
            Command::ReportCall {
                number: Revision(1),
                holder: 1,
                status: 200,
            },
            &["service:s"],
        ),
        (
            Command::HoldCall(people::call(&world.state, &agent_id("a"), None, 1).into()),
            &["service:s"],
        ),
        (
            people::reply(Revision(1), CallAnswer::Once),
            &["rita", "rob"],
        ),
        (people::reply(Revision(1), CallAnswer::No), &["rita", "rob"]),
        (people::claim(Revision(1), 1, false), &["service:s"]),
        (people::claim(Revision(1), 1, true), &["service:s"]),
        (
            Command::ShareGrantSet {
                name: set("base"),
                owners: vec![],
            },
            registrars,
        ),
        (Command::RenewInstances(vec![InstanceNumber(1)]), nodes),
        (Command::ExpireInstances, nodes),
        (
            Command::BeginRun {
                instance: InstanceNumber(1),
                previous: 0,
                number: 1,
                from: Ipv4Addr::LOCALHOST.into(),
                exclusive: None,
            },
            &["agent:a", "agent:b"],
        ),
        (
            Command::EndInstance(InstanceNumber(1)),
            &["rita", "rob", "agent:a", "agent:b"],
        ),
    ]
}

fn is_about_permission(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::RoleMissing
            | Reason::NotYourToken
            | Reason::NotYourNode
            | Reason::AlreadyBootstrapped
    )
}

#[test]
fn the_list_of_command_names_is_complete() {
    let named: BTreeSet<_> = table(&world())
        .iter()
        .map(|(command, _)| command.name())
        .collect();
    let all: BTreeSet<_> = Command::NAMES.into_iter().collect();
    assert_eq!(named, all);
}

#[test]
fn each_command_is_permitted_for_exactly_the_expected_actors() {
    for (command, allowed) in table(&world()) {
        for name in ACTORS {
            let may = allowed.contains(&name);
            let (actor, _) = World::actor(name);
            let roles = match name {
                "root" => Roles::of(&[Role::Admin]),
                "rita" => Roles::of(&[Role::Registrar]),
                "rob" => Roles::of(&[Role::Responder]),
                "ada" => Roles::of(&[Role::Auditor]),
                _ => Roles::NONE,
            };
            let validated = command.check_permission(&actor, roles);
            assert_eq!(validated.is_ok(), may, "{name}: {command:?}");
            let may = match (name, &command) {
                // The state also lets a node finish a removal.
                ("node:1", Command::RemoveNode { .. }) => true,
                // Of the services, it accepts only gateways.
                ("service:s", _) => false,
                _ => may,
            };
            match world().by(name, command.clone()) {
                Ok(_) => assert!(may, "{name}: {command:?}"),
                Err(rejection) if may => {
                    let reason = rejection.reason();
                    assert!(
                        !is_about_permission(reason),
                        "{name}: {command:?}: {reason:?}"
                    );
                }
                Err(rejection) => {
                    let reason = rejection.reason();
                    assert!(
                        is_about_permission(reason),
                        "{name}: {command:?}: {reason:?}"
                    );
                }
            }
        }
    }
}

#[test]
fn gateways_may_send_the_commands_of_services() {
    let mut world = world();
    world.must("root", Command::PutGateway(gateway_spec("g")));
    for (command, allowed) in table(&world) {
        if allowed.contains(&"service:s")
            && let Err(rejection) = world.by("service:g", command.clone())
        {
            let reason = rejection.reason();
            let is_accepted = !is_about_permission(reason) && !reason.code().starts_with("ACTOR_");
            assert!(is_accepted, "{command:?}: {reason:?}");
        }
    }
}

#[test]
fn combining_roles_grants_only_the_union_of_their_permissions() {
    let auditor = Roles::of(&[Role::Auditor]);
    let all = Roles::of(&Role::ALL);
    for (command, allowed) in table(&world()) {
        let actor = Actor::Operator(principal("x"));
        let validated = |roles| command.check_permission(&actor, roles);
        // Every role may sign out and report that its own key is exposed, so an auditor may send
        // these two commands.
        let is_own = matches!(command, Command::SignOut | Command::ExposeKey(_));
        assert_eq!(validated(auditor).is_ok(), is_own, "{command:?}");
        assert!(validated(Roles::NONE).is_err(), "{command:?}");
        let by_operators = allowed.iter().any(|name| !name.contains(':'));
        assert_eq!(validated(all).is_ok(), by_operators, "{command:?}");
    }
}

/// Builds a command from `actor`, runs `lose` to remove the actor's authorization, then applies the
/// command and returns why it is rejected.
fn lost(lose: impl FnOnce(&mut World), actor: &str) -> Reason {
    let mut world = world();
    let token = TokenId::new(SigningKeyNumber(1), [1; 12]);
    let command = match actor {
        "agent:a" => Command::RevokeToken {
            token,
            agent: Some(agent_id("a")),
        },
        _ => Command::Suspend(agent("b")),
    };
    let (by, proved) = World::actor(actor);
    let stamped = world.stamped(by, proved, command);
    lose(&mut world);
    let mut stamped = stamped;
    stamped.stamp.time_ms = world.now_ms;
    stamped.meta.request.time_ms = world.now_ms;
    world.apply(stamped).unwrap_err().reason()
}

#[test]
fn a_command_is_rejected_if_its_actor_loses_authorization_before_it_is_applied() {
    let remove_rob = |world: &mut World| {
        world.must("root", Command::RemoveOperator(principal("rob")));
    };
    assert_eq!(lost(remove_rob, "rob"), Reason::ActorUnknown);
    let rob_comes_back = |world: &mut World| {
        world.must("root", Command::RemoveOperator(principal("rob")));
        let mut spec = operator_spec("rob", &[Role::Responder]);
        spec.keys = [key("another")].into();
        world.must("root", Command::AddOperator(spec));
    };
    assert_eq!(lost(rob_comes_back, "rob"), Reason::ActorKeyNotTheirs);
    let rob_is_demoted = |world: &mut World| {
        world.must("root", Command::RemoveOperator(principal("rob")));
        let spec = operator_spec("rob", &[Role::Auditor]);
        world.must("root", Command::AddOperator(spec));
    };
    assert_eq!(lost(rob_is_demoted, "rob"), Reason::RoleMissing);
    let rob_expires = |world: &mut World| {
        world.must("root", Command::RemoveOperator(principal("rob")));
        let mut spec = operator_spec("rob", &[Role::Responder]);
        spec.expires_at = world.now_ms / 1_000 + 30;
        world.must("root", Command::AddOperator(spec));
        world.pass_ms(30_000);
    };
    assert_eq!(lost(rob_expires, "rob"), Reason::ActorExpired);

    let suspend = |world: &mut World| {
        world.must("rob", Command::Suspend(agent("a")));
    };
    assert_eq!(lost(suspend, "agent:a"), Reason::ActorSuspended);
    let suspend_owner = |world: &mut World| {
        world.must(
            "rob",
            Command::Suspend(Subject::Owner(crate::support::owner("alice"))),
        );
    };
    assert_eq!(lost(suspend_owner, "agent:a"), Reason::ActorSuspended);
    let other_key = |world: &mut World| {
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
    };
    assert_eq!(lost(other_key, "agent:a"), Reason::ActorKeyNotTheirs);
    let remove = |world: &mut World| {
        world.must("rita", Command::RemoveAgent(agent_id("a")));
    };
    assert_eq!(lost(remove, "agent:a"), Reason::ActorUnknown);
}

#[test]
fn invalid_command_metadata_is_rejected() {
    let mut world = world();
    let mut refused = |change: &dyn Fn(&mut chancery_authority::Meta)| {
        let (actor, proved) = World::actor("rob");
        let mut stamped = world.stamped(actor, proved, Command::Suspend(agent("a")));
        change(&mut stamped.meta);
        world.apply(stamped).unwrap_err().reason()
    };
    assert_eq!(
        refused(&|meta| meta.evidence = Evidence::Nothing),
        Reason::ActorKeyNotTheirs
    );
    assert_eq!(
        refused(&|meta| meta.evidence = Evidence::RegisteredKey(key("rita"))),
        Reason::ActorKeyNotTheirs
    );
    assert_eq!(
        refused(&|meta| meta.via = NodeNumber(9)),
        Reason::ViaUnknown
    );
    let ahead = |meta: &mut chancery_authority::Meta| meta.authorised_at = Revision(u64::MAX);
    assert_eq!(refused(&ahead), Reason::AuthorisedAhead);
    assert_eq!(
        refused(&|meta| meta.reason = "x".repeat(513)),
        Reason::ReasonTooLong
    );
    assert_eq!(
        refused(&|meta| meta.actor = Actor::Bootstrap),
        Reason::ActorUnknown
    );
    assert_eq!(
        refused(&|meta| meta.actor = Actor::Node(NodeNumber(9))),
        Reason::ActorUnknown
    );
}

#[test]
fn a_nodes_command_is_rejected_if_authenticated_with_another_key() {
    let mut world = world();
    let tick = |world: &mut World, proved| {
        let (actor, _) = World::actor("node:1");
        let stamped = world.stamped(actor, proved, Command::Tick);
        world
            .apply(stamped)
            .map(|_| ())
            .map_err(|rejection| rejection.reason())
    };
    let own = crate::support::peer_key(1).public().thumbprint();
    let other = crate::support::peer_key(2).public().thumbprint();
    assert_eq!(tick(&mut world, Some(own)), Ok(()));
    assert_eq!(
        tick(&mut world, None),
        Ok(()),
        "a leader proposes to itself"
    );
    assert_eq!(
        tick(&mut world, Some(other)),
        Err(Reason::ActorKeyNotTheirs)
    );
}

#[test]
fn a_quarantined_node_may_send_only_ticks() {
    let mut world = world();
    world.must("root", Command::RevokeNode(NodeNumber(1)));
    world.must("node:1", Command::Tick);
    world.pass_ms(3_600_000);
    for command in [
        Command::OpenEpoch { emergency: false },
        Command::OpenSigningKey(world.open_request(1, 200, &signing_key(900))),
        Command::RetireSigningKey(SigningKeyNumber(1)),
        Command::ExpireSigningKey(SigningKeyNumber(1)),
        Command::RaiseGcHorizon(world.state.view_revision()),
    ] {
        assert_eq!(world.refused("node:1", command), Reason::NodeQuarantined);
    }
    world.readmit(1);
    world.must("node:1", Command::ExpireSigningKey(SigningKeyNumber(1)));
}

#[test]
fn requests_through_a_quarantined_node_are_rejected() {
    let mut world = world();
    let revoke = Command::RevokeToken {
        token: TokenId::new(SigningKeyNumber(1), [1; 12]),
        agent: Some(agent_id("a")),
    };
    let decided = world.through(2, "rob", Command::Suspend(agent("b")));
    let first = world.apply(decided.clone()).unwrap();
    // Forwarded before the node was quarantined, and applied afterwards.
    let late = [
        world.through(2, "root", Command::RevokeNode(NodeNumber(1))),
        world.through(2, "rob", Command::Resume(agent("b"))),
        world.through(2, "agent:a", revoke),
    ];
    world.must("root", Command::RevokeNode(NodeNumber(2)));
    for stamped in &late {
        let rejection = world.apply(stamped.clone()).unwrap_err();
        assert_eq!(rejection.reason(), Reason::ViaQuarantined, "{stamped:?}");
    }
    let again = world.apply(decided).unwrap();
    assert_eq!(again.last(), first.last(), "it was done before the bar");
    for mut stamped in late.into_iter().skip(1) {
        stamped.meta.via = NodeNumber(1);
        let heard = world.apply(stamped);
        assert!(
            heard.is_ok(),
            "the same request, through another: {heard:?}"
        );
    }
}

#[test]
fn an_operator_who_revokes_the_last_node_can_still_readmit_it() {
    let mut world = world();
    world.must("root", Command::AdmitNode(node_spec(3)));
    world.must("root", Command::RetireNode(NodeNumber(3)));
    world.must("root", Command::AdmitNode(node_spec(4)));
    for number in [2, 1] {
        world.must("root", Command::RevokeNode(NodeNumber(number)));
    }
    // The only nodes that are not quarantined are one that is being removed and one that never
    // started, and neither can be used instead.
    let suspend = world.through(2, "rob", Command::Suspend(agent("a")));
    world.apply(suspend).unwrap();
    let request = world.open_request(1, 200, &signing_key(900));
    let reason = world.refused("node:1", Command::OpenSigningKey(request));
    assert_eq!(
        reason,
        Reason::NodeQuarantined,
        "nodes speak for themselves"
    );
    let back = world.through(1, "root", readmit(1));
    world.apply(back).unwrap();

    let resume = world.through(2, "rob", Command::Resume(agent("a")));
    let rejection = world.apply(resume).unwrap_err();
    assert_eq!(rejection.reason(), Reason::ViaQuarantined);
}
