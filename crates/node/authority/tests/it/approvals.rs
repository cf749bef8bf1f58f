//! Two-person approval of commands.

use crate::support::{
    World, agent_id, agent_spec, grant, identity_provider::identity_provider, key, node_spec,
    operator_spec, principal, set,
};
use chancery_authority::{
    AgentSpec, Answer, Command, KeyChange, OperatorChange, Reason, Role, Roles, SettingsChange,
};
use chancery_credential::{NodeNumber, Revision, Subject};

const WEEK_MS: u64 = 7 * 24 * 3_600_000;

fn two_person_approval(wanted: bool) -> Command {
    Command::SetSettings(SettingsChange {
        two_person_approval: Some(wanted),
        sensitive: Some(vec!["payments/*".parse().unwrap()]),
        ..SettingsChange::default()
    })
}

/// A cluster with two-person approval enabled, the admins root, anna and ben, and the registrars
/// rita and ron.
fn world() -> World {
    let mut world = World::with_owners_and_set();
    assert_eq!(
        world.refused("root", two_person_approval(true)),
        Reason::TooFewAdmins
    );
    for admin in ["anna", "ben"] {
        world.must(
            "root",
            Command::AddOperator(operator_spec(admin, &[Role::Admin])),
        );
    }
    let ron = operator_spec("ron", &[Role::Registrar]);
    world.must("root", Command::AddOperator(ron));
    world.must("root", two_person_approval(true));
    world
}

/// Sends a command that must need approval, and returns the pending change's number.
fn waits(world: &mut World, actor: &str, command: Command) -> Revision {
    match world.must(actor, command) {
        Answer::Pending(number) => number,
        other => panic!("it does not wait, but {other:?}"),
    }
}

/// Removes the admin anna: root requests the removal, and ben approves it.
fn remove_anna(world: &mut World) {
    let remove = Command::RemoveOperator(principal("anna"));
    let number = waits(world, "root", remove);
    world.must("ben", Command::Approve(number));
}

fn update(spec: AgentSpec) -> Command {
    Command::UpdateAgent {
        spec,
        keep_tokens: false,
        changed_at: None,
    }
}

fn add_eve() -> Command {
    Command::AddOperator(operator_spec("eve", &[Role::Admin]))
}

#[test]
fn adding_an_operator_needs_a_second_admins_approval() {
    let mut world = world();
    let number = waits(&mut world, "anna", add_eve());
    assert!(world.state.operator(&principal("eve")).is_none());
    assert_eq!(
        waits(&mut world, "anna", add_eve()),
        number,
        "it waits once"
    );

    // Neither the sender nor an operator without the required role may approve it.
    assert_eq!(
        world.refused("anna", Command::Approve(number)),
        Reason::PendingOwn
    );
    assert_eq!(
        world.refused("rita", Command::Approve(number)),
        Reason::RoleMissing
    );
    world.must("ben", Command::Approve(number));
    assert!(world.state.operator(&principal("eve")).is_some());
    assert_eq!(
        world.refused("ben", Command::Approve(number)),
        Reason::PendingUnknown
    );
}

#[test]
fn a_change_cannot_be_approved_once_declined_or_expired_or_its_sender_is_removed() {
    let mut world = world();
    let number = waits(&mut world, "anna", add_eve());
    world.must("ben", Command::Decline(number));
    assert_eq!(
        world.refused("ben", Command::Approve(number)),
        Reason::PendingUnknown
    );

    let number = waits(&mut world, "anna", add_eve());
    world.pass_ms(WEEK_MS);
    assert_eq!(
        world.refused("ben", Command::Approve(number)),
        Reason::PendingUnknown
    );
    let again = waits(&mut world, "anna", add_eve());
    assert_ne!(again, number);

    remove_anna(&mut world);
    assert_eq!(
        world.refused("ben", Command::Approve(again)),
        Reason::PendingUnknown
    );
    assert!(world.state.operator(&principal("eve")).is_none());
}

#[test]
fn restricting_a_non_admin_needs_no_approval_and_two_admins_must_remain() {
    let mut world = world();
    let change = |roles: &[Role], added: Vec<_>| {
        Command::UpdateOperator(OperatorChange {
            name: principal("rita"),
            roles: Some(Roles::of(roles)),
            keys: KeyChange {
                added,
                removed: Vec::new(),
            },
            expires_at: None,
            owners: None,
        })
    };
    waits(
        &mut world,
        "root",
        change(&[Role::Registrar, Role::Admin], Vec::new()),
    );
    waits(
        &mut world,
        "root",
        change(&[Role::Registrar], vec![key("another")]),
    );
    let narrowed = world.must("root", change(&[Role::Registrar], Vec::new()));
    assert_eq!(narrowed, Answer::Nothing);
    // Limiting an operator to some owners needs no approval, but lifting the limit does.
    let limit = |owners| {
        Command::UpdateOperator(OperatorChange {
            name: principal("rita"),
            roles: None,
            keys: KeyChange::default(),
            expires_at: None,
            owners: Some(owners),
        })
    };
    let limited = world.must("root", limit(vec!["alice".parse().unwrap()]));
    assert_eq!(limited, Answer::Nothing);
    waits(&mut world, "root", limit(Vec::new()));
    world.must("rob", Command::Suspend(crate::support::agent("a")));
    remove_anna(&mut world);
    let last = Command::RemoveOperator(principal("ben"));
    assert_eq!(world.refused("root", last), Reason::LastApprovers);

    // Disabling two-person approval also needs approval.
    let number = waits(&mut world, "root", two_person_approval(false));
    world.must("ben", Command::Approve(number));
    assert_eq!(world.must("root", add_eve()), Answer::Nothing);
}

#[test]
fn new_grants_and_keys_for_a_sensitive_audience_need_approval() {
    let mut world = world();
    let register = |name: &str, text: &str| {
        let mut spec = agent_spec(name);
        spec.terms_mut().grants = [grant(text)].into();
        spec
    };
    world.must("rita", Command::RegisterAgent(register("a", "files:read")));
    let pays = register("p", "payments/eu:send");
    let number = waits(&mut world, "rita", Command::RegisterAgent(pays.clone()));
    waits(
        &mut world,
        "rita",
        Command::RegisterAgents(vec![register("all", "*:send")]),
    );
    world.must("ron", Command::Approve(number));

    let mut another_key = pays.clone();
    another_key.keys = [key("p"), key("another")].into();
    waits(&mut world, "rita", update(another_key));
    let mut renamed = pays;
    renamed.description = "pays".into();
    assert!(!matches!(
        world.must("rita", update(renamed)),
        Answer::Pending(_)
    ));
    waits(
        &mut world,
        "rita",
        update(register("a", "payments/us:send")),
    );
    let put = |text: &str| Command::PutGrantSet {
        name: set("readers"),
        grants: vec![grant(text)],
        keep_tokens: false,
    };
    waits(&mut world, "rita", put("payments/us:send"));
    assert!(!matches!(
        world.must("rita", put("files:list")),
        Answer::Pending(_)
    ));
    assert!(world.state.agent(&agent_id("all")).is_none());
}

/// A node is trusted to report who called it, so adding one must itself need approval.
#[test]
fn an_admin_cannot_forge_an_approval_by_adding_a_rogue_node() {
    let mut world = world();
    let number = waits(&mut world, "anna", add_eve());
    let rogue = match world.must("anna", Command::AdmitNode(node_spec(2))) {
        Answer::Node(node) => node,
        Answer::Pending(_) => return,
        other => panic!("{other:?}"),
    };
    // The log records only the thumbprint of ben's key, which is public, so a rogue node can claim
    // it.
    let forged = world.through(rogue.0, "ben", Command::Approve(number));
    let _ = world.apply(forged);
    assert!(
        world.state.operator(&principal("eve")).is_none(),
        "anna alone has added an admin"
    );
}

#[test]
fn replacing_the_workload_root_needs_approval() {
    let mut world = world();
    world.must(
        "root",
        Command::CertifyIssuingCas(crate::support::certification(Vec::new())),
    );
    let before = world.state.workload_root().unwrap().certificate.clone();
    let mut own = crate::support::certification(Vec::new());
    own.root = [66].into();
    world.must("anna", Command::CertifyIssuingCas(own));
    assert_eq!(world.state.workload_root().unwrap().certificate, before);
}

#[test]
fn a_stale_pending_settings_change_does_not_undo_a_newer_one() {
    let mut world = world();
    let cap = |seconds| {
        Command::SetSettings(SettingsChange {
            ttl_cap_s: Some(seconds),
            ..SettingsChange::default()
        })
    };
    let old = waits(&mut world, "anna", cap(1_800));
    world.pass_ms(24 * 3_600_000);
    let new = waits(&mut world, "ben", cap(600));
    world.must("root", Command::Approve(new));
    world.pass_ms(24 * 3_600_000);
    let _ = world.by("root", Command::Approve(old));
    assert_eq!(world.state.settings().unwrap().ttl_cap_s, 600);
}

#[test]
fn a_stale_pending_agent_update_does_not_restore_a_stolen_key() {
    let mut world = world();
    let mut spec = agent_spec("p");
    world.must("rita", Command::RegisterAgent(spec.clone()));
    spec.terms_mut().grants = [grant("payments/eu:send")].into();
    let old = waits(&mut world, "rita", update(spec));
    world.pass_ms(24 * 3_600_000);
    // Replace the agent's key, as if it had been stolen.
    let mut replaced = agent_spec("p");
    replaced.keys = [key("new")].into();
    world.must("rita", update(replaced));
    world.pass_ms(24 * 3_600_000);
    let _ = world.by("ron", Command::Approve(old));
    let agent = world.state.agent(&agent_id("p")).unwrap();
    assert!(!agent.keys.contains(&key("p")), "the stolen key is back");
}

#[test]
fn approving_an_earlier_change_does_not_bypass_a_later_suspension() {
    let mut world = world();
    let (owner, base) = (
        Subject::Owner("alice".parse().unwrap()),
        Subject::GrantSet(set("base")),
    );
    let mut spec = agent_spec("p");
    spec.terms_mut().owners = ["alice".parse().unwrap()].into();
    spec.terms_mut().grant_sets = [set("base")].into();
    world.must("rita", Command::RegisterAgent(spec.clone()));
    let grants = [grant("payments/eu:send")];
    let mut elsewhere = spec.clone();
    elsewhere.terms_mut().grants = grants.clone().into();
    elsewhere.terms_mut().owners = ["bob".parse().unwrap()].into();
    let mut without_set = spec.clone();
    without_set.terms_mut().grants = grants.clone().into();
    without_set.terms_mut().grant_sets = [].into();
    let mut stays = spec;
    stays.terms_mut().grants = grants.into();

    for (update_to, suspended) in [(elsewhere, &owner), (without_set, &base)] {
        let old = waits(&mut world, "rita", update(update_to));
        let kept = waits(&mut world, "rita", update(stays.clone()));
        world.must("rob", Command::Suspend(suspended.clone()));
        assert_eq!(
            world.refused("ron", Command::Approve(old)),
            Reason::PendingUnknown
        );
        // A pending change that does not bypass the suspension is kept.
        world.must("ron", Command::Decline(kept));
        world.must("rob", Command::Resume(suspended.clone()));
    }
}

#[test]
fn a_stale_pending_addition_does_not_restore_a_removed_operator() {
    let mut world = world();
    let old = waits(&mut world, "anna", add_eve());
    let other = waits(&mut world, "ben", add_eve());
    world.must("root", Command::Approve(other));
    world.pass_ms(24 * 3_600_000);
    let removal = Command::RemoveOperator(principal("eve"));
    let number = waits(&mut world, "root", removal);
    world.must("anna", Command::Approve(number));
    world.pass_ms(24 * 3_600_000);
    let _ = world.by("ben", Command::Approve(old));
    assert!(world.state.operator(&principal("eve")).is_none());
}

#[test]
fn a_superseded_change_can_be_resent_and_approved() {
    let mut world = world();
    let change = |added: Vec<_>| {
        Command::UpdateOperator(OperatorChange {
            name: principal("rita"),
            roles: Some(Roles::of(&[Role::Registrar])),
            keys: KeyChange {
                added,
                removed: Vec::new(),
            },
            expires_at: None,
            owners: None,
        })
    };
    waits(&mut world, "anna", change(vec![key("another")]));
    world.pass_ms(3_600_000);
    world.must("root", change(Vec::new()));
    world.pass_ms(3_600_000);
    let number = waits(&mut world, "anna", change(vec![key("another")]));
    let approved = world.by("ben", Command::Approve(number));
    assert!(approved.is_ok(), "{approved:?}");
}

/// An attacker who controls a quarantined node sends requests from it in any caller's name.
#[test]
fn a_pending_change_sent_through_a_now_quarantined_node_is_not_executed() {
    let mut world = world();
    world.open_signing_key(1, 100);
    let number = waits(&mut world, "root", Command::AdmitNode(node_spec(2)));
    world.must("anna", Command::Approve(number));
    let forged = world.through(2, "anna", add_eve());
    let answer = crate::support::answer(&world.apply(forged).unwrap());
    let Answer::Pending(number) = answer else {
        panic!("{answer:?}");
    };
    world.must("root", Command::RevokeNode(NodeNumber(2)));
    let again = world.through(2, "anna", add_eve());
    let refused = world.apply(again).unwrap_err();
    assert_eq!(refused.reason(), Reason::ViaQuarantined);
    let _ = world.by("ben", Command::Approve(number));
    assert!(world.state.operator(&principal("eve")).is_none());
}

/// If one stolen admin key could remove another of three admins, too few would remain to remove the
/// attacker.
#[test]
fn one_stolen_key_does_not_lock_the_other_admins_out() {
    let mut world = world();
    world.must("anna", Command::RemoveOperator(principal("root")));
    let removed = world.by("ben", Command::RemoveOperator(principal("anna")));
    let can_add = matches!(world.must("ben", add_eve()), Answer::Nothing);
    let can_end = matches!(
        world.must("ben", two_person_approval(false)),
        Answer::Nothing
    );
    assert!(removed.is_ok() || can_add || can_end, "{removed:?}");
}

#[test]
fn renewing_an_expired_agent_that_has_sensitive_access_needs_approval() {
    let mut world = world();
    let mut spec = agent_spec("p");
    spec.terms_mut().grants = [grant("payments/eu:send")].into();
    spec.expires_at = world.now_ms / 1_000 + 3_600;
    let number = waits(&mut world, "rita", Command::RegisterAgent(spec.clone()));
    world.must("ron", Command::Approve(number));
    // Let the registration expire.
    world.pass_ms(2 * 3_600_000);
    spec.expires_at = 0;
    let answer = world.must("rita", update(spec));
    assert!(matches!(answer, Answer::Pending(_)), "{answer:?}");
}

#[test]
fn a_pending_identity_provider_change_shows_the_approver_its_rules_template() {
    let mut world = world();
    let mut pays = agent_spec("pays");
    pays.terms_mut().grants = [grant("payments/eu:send")].into();
    let number = waits(&mut world, "rita", Command::RegisterAgent(pays));
    world.must("ron", Command::Approve(number));
    for name in ["a", "template"] {
        world.must("rita", Command::RegisterAgent(agent_spec(name)));
    }
    let harmless = identity_provider();
    let mut evil = identity_provider();
    evil.rules[1].like = Some(agent_id("pays"));
    let shown = |world: &mut World, spec| {
        let number = waits(world, "rita", Command::PutIdentityProvider(spec));
        let command = &world.state.pending(number).unwrap().command;
        (command.about(), command.details())
    };
    assert_ne!(shown(&mut world, harmless), shown(&mut world, evil));
}

fn put_provider(audience: &str) -> Command {
    let mut spec = identity_provider();
    spec.rules.truncate(1);
    spec.audience = audience.to_owned();
    Command::PutIdentityProvider(spec)
}

#[test]
fn approving_a_change_names_the_one_that_it_supersedes() {
    let mut world = world();
    let [first, second] = ["one", "two"].map(|it| waits(&mut world, "rita", put_provider(it)));
    let approval = world.through(1, "ron", Command::Approve(first));
    assert_eq!(world.state.discarded_by(&approval), [second]);
    assert_eq!(
        world.state.consequences(&approval.command).side_effects,
        [format!("superseded pending change {second}")]
    );
    world.apply(approval).unwrap();
    assert!(world.state.pending(second).is_none());
}

#[test]
fn a_pending_change_and_a_resumption_survive_an_outage() {
    let mut world = world();
    let first = waits(&mut world, "rita", put_provider("one"));
    world.must("ron", Command::Approve(first));
    world.pass_ms(25_000);
    let second = waits(&mut world, "rita", put_provider("two"));
    world.must("rob", Command::Suspend(Subject::Everything));
    // Log time stands still for 45 seconds, during which the resumption is sent.
    world.wall_clock_ms = Some(world.now_ms + 45_000);
    for (actor, command, delay_ms) in [
        ("rob", Command::Resume(Subject::Everything), 10_000),
        ("ron", Command::Approve(second), 45_000),
    ] {
        let mut request = world.through(1, actor, command);
        request.meta.request.time_ms += delay_ms;
        world.apply(request).unwrap();
    }
}
