//! Tests that people are identified by their accounts: renames, reused names, and who may still
//! approve calls.

use chancery_authority::{
    CallAnswer::{For, Once},
    CallSpec, Command, MAX_HELD_CALLS_OF_RUN, OperatorChange, Person, Reason, ReservationRule,
    Role, Roles, SettingsChange, SliceReport,
};
use chancery_credential::{InstanceNumber, Revision, Subject};

use crate::support::{
    World, agent_id, budget, key,
    people::{call, claim, naming, person_id, reply, shown, start},
    principal,
    sign_in::{company, rule},
};

const GATEWAY: &str = "service:g";

/// The `Person` that a node derives from a new ID token with this name and `sub`, or the reason for
/// its refusal.
fn token(world: &World, name: &str, account: &str) -> Result<Person, Reason> {
    let identity_provider = world.state.identity_provider(&principal("staff")).unwrap();
    let person = (world.state).person_in(
        identity_provider,
        &shown(name, account),
        world.now_ms / 1_000,
    );
    person.map_err(|it| it.reason())
}

fn note(world: &mut World, name: &str, account: &str) {
    let naming = naming(&world.state, name, account, world.now_ms / 1_000).unwrap();
    world.must("node:1", Command::NotePeople(vec![naming]));
}

fn person(name: &str) -> Subject {
    Subject::Agent(person_id(name))
}

fn release(names: &[&str]) -> Command {
    Command::ReleaseNames {
        identity_provider: principal("staff"),
        people: names.iter().map(|it| person_id(it)).collect(),
    }
}

fn hold(world: &mut World, run: InstanceNumber, digest: u8) -> Revision {
    let spec = call(&world.state, &agent_id("a"), Some(run), digest);
    world.must(GATEWAY, Command::HoldCall(spec.clone().into()));
    world.state.held_call_for(&spec).unwrap().number
}

#[test]
fn a_renamed_person_keeps_their_old_name_and_can_be_suspended_by_the_old_or_new_name() {
    for (suspended, resumed) in [("ann", "smith"), ("smith", "ann")] {
        let mut world = World::with_people();
        note(&mut world, "smith", "ann");
        assert_eq!(token(&world, "smith", "ann").unwrap().id, person_id("ann"));
        world.must("rob", Command::Suspend(person(suspended)));
        assert!(world.state.is_suspended(&person("ann")));
        note(&mut world, "third", "ann");
        for (name, account) in [("third", "ann"), ("smith", "other")] {
            assert_eq!(token(&world, name, account), Err(Reason::ActorSuspended));
        }
        world.must("rob", Command::Resume(person(resumed)));
        token(&world, "smith", "ann").unwrap();
    }
}

#[test]
fn renaming_a_person_to_someone_elses_name_does_not_link_their_suspensions() {
    let mut world = World::with_people();
    note(&mut world, "bea", "ann");
    world.must("rob", Command::Suspend(person("ann")));
    assert!(!world.state.is_suspended(&person("bea")));
    world.must("rob", Command::Resume(person("bea")));
    assert!(world.state.is_suspended(&person("ann")));
}

#[test]
fn a_person_who_was_suspended_before_their_first_login_cannot_escape_by_a_rename() {
    let mut world = World::with_people();
    world.must("rob", Command::Suspend(person("cai")));
    note(&mut world, "cai", "cai");
    assert_eq!(token(&world, "other", "cai"), Err(Reason::ActorSuspended));
}

#[test]
fn another_account_cannot_lift_a_suspension_by_taking_the_suspended_persons_new_name() {
    let mut world = World::with_people();
    world.must("rob", Command::Suspend(person("smith")));
    for (name, account) in [("smith", "ann"), ("third", "ann"), ("smith", "other")] {
        note(&mut world, name, account);
    }
    assert_eq!(token(&world, "third", "ann"), Err(Reason::ActorSuspended));
}

#[test]
fn suspending_a_persons_new_name_revokes_their_access_once_the_rename_is_detected() {
    let mut world = World::with_people();
    let run = world.run("person:ann", "run", true);
    let number = hold(&mut world, run, 1);
    world.must("rob", Command::Suspend(person("smith")));
    note(&mut world, "smith", "ann");
    assert_eq!(
        world.state.watermark(&person("ann")),
        Some(world.state.revision())
    );
    assert!(world.state.held_call(number).is_none());
    world.must("rob", Command::Resume(person("ann")));
    token(&world, "smith", "ann").unwrap();
}

#[test]
fn resuming_a_person_does_not_lift_an_earlier_suspension_of_a_name_they_no_longer_use() {
    let mut world = World::with_people();
    world.must("rob", Command::Suspend(person("smith")));
    note(&mut world, "smith", "ann");
    note(&mut world, "ann", "ann");
    assert_eq!(token(&world, "ann", "ann"), Err(Reason::ActorSuspended));
    world.must("rob", Command::Resume(person("ann")));
    token(&world, "ann", "ann").unwrap();
    assert_eq!(token(&world, "smith", "smith"), Err(Reason::ActorSuspended));
}

#[test]
fn a_name_passes_to_another_account_only_when_an_admin_releases_it() {
    let mut world = World::with_people();
    let run = world.run("person:ann", "run", true);
    assert_eq!(token(&world, "ann", "new"), Err(Reason::PersonNameTaken));
    world.must("rob", Command::Suspend(person("bea")));
    for (sender, name, reason) in [
        ("rita", "ann", Reason::RoleMissing),
        ("root", "cai", Reason::PersonUnknown),
        ("root", "bea", Reason::SuspensionBypassed),
    ] {
        assert_eq!(world.refused(sender, release(&[name])), reason);
    }
    world.must("root", release(&[]));
    assert_eq!(token(&world, "other", "bea"), Err(Reason::ActorSuspended));
    let new = token(&world, "ann", "new").unwrap();
    world.log_in(new, "new").unwrap();
    assert!(world.state.instance(run).is_none() && world.state.login(&key("ann")).is_none());
    assert_eq!(token(&world, "ann", "ann"), Err(Reason::PersonNameTaken));
}

#[test]
fn a_login_key_is_marked_exposed_if_it_existed_during_a_run_without_isolation() {
    let mut world = World::with_people();
    let run = world.run("person:ann", "run", false);
    world.log_in(world.person("ann"), "during").unwrap();
    world.must("rob", Command::EndInstance(run));
    world.log_in(world.person("ann"), "after").unwrap();
    let is_exposed = |name| world.state.login(&key(name)).unwrap().is_exposed;
    assert_eq!(
        ["ann", "during", "after", "bea"].map(is_exposed),
        [true, true, false, false]
    );
    // After a sign-out, logging in again with the exposed key must fail. The run's program could
    // try that: it has the key, and a refresh token with which it may get new ID tokens that are
    // bound to the key.
    world.must("person:ann", Command::SignOut);
    let again = world.log_in(world.person("ann"), "ann").unwrap_err();
    assert_eq!(again.reason(), Reason::SignInTokenUsed);
}

#[test]
fn a_login_can_approve_calls_only_while_its_account_has_a_recent_id_token() {
    let mut world = World::with_people();
    let run = world.run("person:ann", "run", true);
    let number = hold(&mut world, run, 1);
    world.pass_ms(600_000);
    assert_eq!(
        world.refused("person:ann", reply(number, Once)),
        Reason::PersonUnconfirmed
    );
    note(&mut world, "ann", "ann");
    world.must("person:ann", reply(number, Once));
}

#[test]
fn an_approval_ends_when_its_approver_is_removed_or_loses_a_role() {
    let change = |roles, expires_at| {
        Command::UpdateOperator(OperatorChange {
            roles: Some(Roles::of(roles)),
            name: principal("rob"),
            keys: Default::default(),
            expires_at,
            owners: None,
        })
    };
    for (command, stays) in [
        (Command::RemoveOperator(principal("rob")), false),
        (change(&[Role::Auditor], None), false),
        (change(&[Role::Responder], Some(u32::MAX.into())), false),
        (change(&[Role::Auditor, Role::Responder], None), true),
        (Command::RemoveOperator(principal("ada")), true),
    ] {
        let mut world = World::with_people();
        let run = world.run("person:ann", "run", true);
        let number = hold(&mut world, run, 1);
        world.must("rob", reply(number, For(3_600_000)));
        world.must("root", command);
        assert_eq!(world.state.held_call(number).is_some(), stays);
    }
}

#[test]
fn an_approval_survives_the_end_of_an_sso_session_but_not_the_loss_of_the_approvers_role() {
    let readers = rule("readers", &[Role::Auditor], &[]);
    let both = company(vec![
        rule("on-call", &[Role::Responder], &[]),
        readers.clone(),
    ]);
    for is_rule_removed in [true, false] {
        let mut world = World::with_people();
        world.must("root", Command::PutIdentityProvider(both.clone()));
        world.sign_in("t1", "cai@acme", &["on-call"]).unwrap();
        let run = world.run("person:ann", "run", true);
        let number = hold(&mut world, run, 1);
        world.must("cai@acme", reply(number, For(3_600_000)));
        world.must("cai@acme", Command::SignOut);
        world.must("root", Command::PutIdentityProvider(both.clone()));
        assert!(world.state.held_call(number).is_some());
        if is_rule_removed {
            world.must(
                "root",
                Command::PutIdentityProvider(company(vec![readers.clone()])),
            );
        } else {
            world.sign_in("t2", "cai@acme", &["readers"]).unwrap();
        }
        assert!(world.state.held_call(number).is_none());
    }
}

#[test]
fn a_renewed_id_token_is_refused_after_person_login_s_until_the_person_logs_in_again() {
    let mut world = World::with_people();
    let change = SettingsChange {
        person_login_s: Some(300),
        ..SettingsChange::default()
    };
    world.must("root", Command::SetSettings(change));
    let run = world.run("person:ann", "run", true);
    world.pass_ms(300_000);
    world.must("node:1", Command::Tick);
    let confirm = |world: &World| {
        let instance = world.state.instance(run).unwrap();
        (world
            .state
            .check_confirmation(instance, &world.person("ann")))
        .map_err(|it| it.reason())
    };
    assert_eq!(confirm(&world), Err(Reason::LoginTooOld));
    let another = start("a", "secret", Some(world.person("ann")), true);
    assert_eq!(world.refused("person:ann", another), Reason::LoginTooOld);
    world.log_in(world.person("ann"), "second").unwrap();
    assert_eq!(confirm(&world), Ok(()));
}

#[test]
fn a_retried_call_becomes_a_new_request_only_if_the_api_definitely_refused_it() {
    for (status, is_new) in [
        (405, true),
        (429, true),
        (408, false),
        (200, false),
        (502, false),
    ] {
        let mut world = World::with_people();
        let run = world.run("person:ann", "run", true);
        let number = hold(&mut world, run, 1);
        world.must("rob", reply(number, Once));
        world.must(GATEWAY, claim(number, 1, false));
        let report = |holder| Command::ReportCall {
            number,
            holder,
            status,
        };
        world.refused(GATEWAY, report(2));
        world.must(GATEWAY, report(1));
        for release in [false, true] {
            world.refused(GATEWAY, claim(number, 1, release));
        }
        assert_eq!(hold(&mut world, run, 1) != number, is_new, "{status}");
    }
}

#[test]
fn a_shared_services_limit_on_held_calls_applies_to_each_person_separately() {
    let mut world = World::with_people();
    let service = call(&world.state, &agent_id("a"), None, 0);
    let ask = |name, digest| {
        Command::HoldCall(Box::new(CallSpec {
            subject: person_id(name),
            actors: vec![agent_id("a")],
            digest: [digest; 32],
            ..service.clone()
        }))
    };
    for digest in 0..MAX_HELD_CALLS_OF_RUN as u8 {
        world.must(GATEWAY, ask("ann", digest));
    }
    assert_eq!(
        world.refused(GATEWAY, ask("ann", 99)),
        Reason::HeldCallsFull
    );
    world.must(GATEWAY, ask("bea", 99));
}

#[test]
fn a_persons_own_budget_inherits_the_reservation_rule_and_its_spending_survives_removal() {
    let mut world = World::with_people();
    let [default, own] = ["each person", "users/ann"].map(|it| chancery_authority::BudgetKey {
        unit: chancery_authority::BudgetUnit::Tokens,
        ..budget::calls(it, "pay")
    });
    let rule = ReservationRule::WorstCase;
    let put = |key: &chancery_authority::BudgetKey, reservation| Command::PutBudget {
        key: key.clone(),
        limit: 100,
        reservation,
    };
    let spend = |world: &mut World, report, spent| {
        let report = SliceReport {
            spent,
            wanted: spent,
            needed: 0,
            ..report
        };
        world.must(GATEWAY, Command::LeaseBudgets(vec![report]));
    };
    world.must("rita", put(&default, Some(rule)));
    let report = budget::first_report(world.state.revision(), "ann");
    spend(&mut world, report.clone(), 7);
    for expected in [10, 13] {
        world.must("rita", put(&own, None));
        assert_eq!(world.state.budget(&own).unwrap().ledger.reservation, rule);
        let report = SliceReport {
            budget: world.state.revision(),
            person: None,
            ..report.clone()
        };
        spend(&mut world, report, 3);
        world.must("rita", Command::RemoveBudget(own.clone()));
        let usage =
            (world.state).person_budget(world.state.budget(&default).unwrap(), &person_id("ann"));
        assert_eq!(usage.ledger.usage(world.now_ms).spent, expected);
    }
}

/// Builds a command that makes the identity provider `staff` identify accounts by `claim`.
fn identify_by(world: &World, claim: &str) -> Command {
    let mut spec = world
        .state
        .identity_provider(&principal("staff"))
        .unwrap()
        .spec
        .clone();
    claim.clone_into(&mut spec.account_claim);
    Command::PutIdentityProvider(spec)
}

/// Records the account and name from an ID token with these `name`, `sub` and `oid` claims. Returns
/// the name that is bound to the account, or the reason for the refusal.
fn name_by_oid(world: &mut World, [name, sub, oid]: [&str; 3]) -> Result<String, Reason> {
    let claims = [
        shown(name, sub),
        crate::support::identity_provider::claims(&[("oid", oid)]),
    ]
    .concat();
    let spec = &world
        .state
        .identity_provider(&principal("staff"))
        .unwrap()
        .spec;
    let naming = world.state.naming(spec, &claims).unwrap();
    let kept = world.state.kept_name(&naming).map_err(|it| it.reason())?;
    world.must("node:1", Command::NotePeople(vec![naming]));
    Ok(kept.as_str().rsplit('/').next().unwrap().to_owned())
}

#[test]
fn the_account_claim_finds_existing_accounts_and_takes_precedence_over_a_reused_sub() {
    let mut world = World::with_people();
    for name in ["cy", "dee"] {
        assert_eq!(
            name_by_oid(&mut world, [name, name, "unused"]).unwrap(),
            name
        );
    }
    world.must("rita", identify_by(&world, "oid"));
    for (token, expected) in [
        (["cy", "cy", "C"], Ok("cy")),
        (["cyril", "new", "C"], Ok("cy")),
        (["eli", "eli", "E"], Ok("eli")),
        // Dee has presented no token since `oid` became the account claim. The provider gives her
        // `sub` to other accounts, which must not take over her account.
        (["dee", "dee", "C"], Ok("cy")),
        (["dee", "dee", "E"], Ok("eli")),
        (["dee", "dee", "D"], Ok("dee")),
        (["cy", "cy", "F"], Err(Reason::PersonNameTaken)),
    ] {
        assert_eq!(
            name_by_oid(&mut world, token),
            expected.map(str::to_owned),
            "{token:?}"
        );
    }
    for other in ["", "email"] {
        assert_eq!(
            world.refused("rita", identify_by(&world, other)),
            Reason::IdentityProviderInvalid
        );
    }
}
