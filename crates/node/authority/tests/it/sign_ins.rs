//! Operators who sign in with their company's account.

use crate::support::{
    World, agent, agent_spec,
    identity_provider::{HOUR_MS, identity_provider},
    key, operator_spec, owner, principal,
    sign_in::{company, rule, sign_in},
};
use chancery_authority::{
    Command, KeyChange, OperatorChange, OperatorRecord, ProviderRule, Reason, Role, Roles,
};

/// SSO rules: the payments group registers alice's agents, and the on-call group can suspend any
/// agent.
fn rules() -> Vec<ProviderRule> {
    vec![
        rule("payments", &[Role::Registrar], &["alice"]),
        rule("on-call", &[Role::Responder, Role::Auditor], &[]),
    ]
}

fn world() -> World {
    let mut world = World::with_owners_and_set();
    world.must("rita", Command::RegisterAgent(agent_spec("a")));
    world.must("root", Command::PutIdentityProvider(company(rules())));
    world
}

fn operator<'a>(world: &'a World, name: &str) -> Option<&'a OperatorRecord> {
    world
        .state
        .operator(&principal(name))
        .map(|record| &**record)
}

#[test]
fn an_sso_sign_in_grants_roles_until_it_expires() {
    let mut world = world();
    world.sign_in("t1", "ann@acme", &["on-call"]).unwrap();
    world.must("ann@acme", Command::Suspend(agent("a")));
    let refused = world.refused("ann@acme", Command::RegisterAgent(agent_spec("b")));
    assert_eq!(refused, Reason::RoleMissing);
    let ends = operator(&world, "ann@acme").unwrap().expires_at;
    assert_eq!(ends, (world.now_ms + 10 * HOUR_MS) / 1_000);

    world.pass_ms(10 * HOUR_MS);
    let refused = world.refused("ann@acme", Command::Resume(agent("a")));
    assert_eq!(refused, Reason::ActorExpired);
    world.must("node:1", Command::ExpireRegistrations);
    assert!(operator(&world, "ann@acme").is_none());
    // The same person can sign in again after the expiry.
    world.sign_in("t2", "ann@acme", &["on-call"]).unwrap();
    world.must("ann@acme", Command::Resume(agent("a")));
}

#[test]
fn an_id_token_is_single_use_and_bound_to_one_key() {
    let mut world = world();
    let checked_by = world
        .state
        .identity_provider(&principal("acme"))
        .unwrap()
        .changed_at;
    let refused = |world: &mut World, token: &str, command| {
        let refused = world.show_id_token(token, command).unwrap_err();
        refused.reason()
    };
    let Command::SignIn(mut stolen) = sign_in("ann@acme", "ann", &["on-call"], checked_by) else {
        unreachable!()
    };
    stolen.key = key("thief");
    let reason = refused(&mut world, "t1", Command::SignIn(stolen));
    assert_eq!(reason, Reason::SignInKey);

    world.sign_in("t1", "ann@acme", &["on-call"]).unwrap();
    world.must("ann@acme", Command::SignOut);
    assert!(operator(&world, "ann@acme").is_none());
    let again = sign_in("ann@acme", "ann@acme", &["on-call"], checked_by);
    assert_eq!(refused(&mut world, "t1", again), Reason::SignInTokenUsed);
}

#[test]
fn signing_in_from_another_machine_replaces_the_previous_key() {
    let mut world = world();
    let checked_by = world
        .state
        .identity_provider(&principal("acme"))
        .unwrap()
        .changed_at;
    world.sign_in("t1", "ann@acme", &["on-call"]).unwrap();
    let laptop = sign_in("ann@acme", "laptop", &["on-call"], checked_by);
    world.show_id_token("t2", laptop).unwrap();
    assert_eq!(operator(&world, "ann@acme").unwrap().keys, [key("laptop")]);
    assert_eq!(world.state.holder(&key("ann@acme")), None);
}

#[test]
fn an_sso_sign_in_cannot_take_a_registered_operators_name() {
    let mut world = world();
    let refused = world.sign_in("t1", "root", &["on-call"]).unwrap_err();
    assert_eq!(refused.reason(), Reason::SignInNameTaken);
    world.sign_in("t2", "ann@acme", &["on-call"]).unwrap();
    let add = Command::AddOperator(operator_spec("ann@acme", &[Role::Admin]));
    assert_eq!(world.refused("root", add), Reason::OperatorExists);
    let persistent = Command::UpdateOperator(OperatorChange {
        name: principal("ann@acme"),
        roles: None,
        keys: KeyChange::default(),
        expires_at: Some(0),
        owners: None,
    });
    assert_eq!(world.refused("root", persistent), Reason::OperatorSignedIn);
    assert_eq!(world.refused("root", Command::SignOut), Reason::NotSignedIn);
}

#[test]
fn all_matching_sso_rules_are_combined() {
    let mut world = world();
    let mut both = |token: &str, rules, groups: &[&str]| {
        world.must("root", Command::PutIdentityProvider(company(rules)));
        world.sign_in(token, "ann@acme", groups).unwrap();
        let operator = operator(&world, "ann@acme").unwrap();
        (operator.roles, operator.owners.clone())
    };
    let groups = ["on-call", "payments"];
    let (roles, owners) = both("t1", rules(), &groups);
    assert_eq!(
        roles,
        Roles::of(&[Role::Registrar, Role::Responder, Role::Auditor])
    );
    assert_eq!(owners, [owner("alice")]);
    // A team's owner limit does not apply to a person who has the same roles for all agents.
    let mut more = rules();
    more.push(rule("platform", &[Role::Registrar], &[]));
    let (_, owners) = both("t2", more, &["on-call", "payments", "platform"]);
    assert!(owners.is_empty());
    let refused = world.sign_in("t3", "bob@acme", &["sales"]).unwrap_err();
    assert_eq!(refused.reason(), Reason::ProviderNoRule);
}

#[test]
fn removing_an_sso_rule_signs_out_its_operators() {
    let mut world = world();
    for (token, name, group) in [
        ("t1", "ann@acme", "payments"),
        ("t2", "bob@acme", "on-call"),
    ] {
        world.sign_in(token, name, &[group]).unwrap();
    }
    let left = rules().split_off(1);
    world.must("root", Command::PutIdentityProvider(company(left)));
    assert!(operator(&world, "ann@acme").is_none());
    assert!(
        operator(&world, "bob@acme").is_some(),
        "his rule is the same"
    );
    let mut elsewhere = company(rules());
    elsewhere.issuer = "https://other.example".to_owned();
    world.must("root", Command::PutIdentityProvider(elsewhere));
    assert!(operator(&world, "bob@acme").is_none());

    world.sign_in("t3", "bob@acme", &["on-call"]).unwrap();
    world.must("root", Command::RemoveIdentityProvider(principal("acme")));
    assert!(operator(&world, "bob@acme").is_none());
}

#[test]
fn a_registrar_cannot_become_admin_by_adding_an_sso_rule() {
    let mut world = world();
    world.must("rita", Command::RegisterAgent(agent_spec("template")));
    let mut made = company(vec![rule("all", &[Role::Admin], &[])]);
    let put = Command::PutIdentityProvider(made.clone());
    assert_eq!(world.refused("rita", put), Reason::RoleMissing);
    // A registrar cannot replace or remove the SSO provider either.
    let mut other = identity_provider();
    other.name = principal("acme");
    let put = Command::PutIdentityProvider(other.clone());
    assert_eq!(world.refused("rita", put.clone()), Reason::RoleMissing);
    assert_eq!(world.refused("root", put), Reason::IdentityProviderInvalid);
    let remove = Command::RemoveIdentityProvider(principal("acme"));
    assert_eq!(world.refused("rita", remove), Reason::RoleMissing);

    made.name = principal("copy");
    made.audience = "other".to_owned();
    let same_names = Command::PutIdentityProvider(made.clone());
    assert_eq!(world.refused("root", same_names), Reason::ProviderRule);
    made.name = principal("acme");
    made.rules = vec![rule("team", &[Role::Admin], &["alice"])];
    let limited = Command::PutIdentityProvider(made);
    assert_eq!(world.refused("root", limited), Reason::AdminLimited);
}
