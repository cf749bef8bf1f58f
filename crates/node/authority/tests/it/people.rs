//! Runs for people: who may start and end them, how long they last, and each person's budget.

use chancery_authority::{Command, MAX_LOGINS, Reason, Role, SliceReport};
use chancery_credential::{InstanceNumber, Subject};

use crate::support::{
    World, agent_spec, budget, key, operator_spec,
    people::{person, person_id, staff, start},
    principal, set,
};

const GRACE_S: u64 = 600;

/// Why a node would refuse the key with this name; `None` if it would accept it.
fn denial(world: &World, name: &str) -> Option<&'static str> {
    let directory = &world.consumers.directory;
    let principal = directory.active_principal(&key(name), world.now_ms / 1_000);
    principal.err().map(|denial| denial.code().as_str())
}

/// The number of seconds for which the run can mint without another ID token.
fn left_s(world: &World, run: InstanceNumber) -> u64 {
    let until = (world.state).person_valid_until(world.state.instance(run).unwrap());
    until.unwrap().saturating_sub(world.now_ms / 1_000)
}

#[test]
fn a_person_runs_only_the_rules_agents_and_only_as_themselves() {
    let mut world = World::with_people();
    let (ann, bea) = (world.person("ann"), world.person("bea"));
    let old = person(&world.state, "ann", "ann", world.now_ms / 1_000 - GRACE_S);
    for (actor, agent, person, reason) in [
        ("person:ann", "b", Some(&ann), Reason::AgentNotForPerson),
        ("person:ann", "a", Some(&bea), Reason::OtherPerson),
        ("person:ann", "a", old.as_ref(), Reason::IdTokenTooOld),
        ("person:ann", "a", None, Reason::RoleMissing),
        ("rita", "a", Some(&ann), Reason::RoleMissing),
    ] {
        let command = start(agent, "secret", person.cloned(), true);
        assert_eq!(world.refused(actor, command), reason);
    }
    let run = world.run("person:ann", "run", true);
    assert_eq!(world.state.instance(run).unwrap().person(), Some(&ann));
}

#[test]
fn a_person_ends_their_own_runs_and_learns_nothing_about_others() {
    let mut world = World::with_people();
    let run = world.run("person:ann", "run", true);
    for number in [run, InstanceNumber(999)] {
        let reason = world.refused("person:bea", Command::EndInstance(number));
        assert_eq!(reason, Reason::InstanceUnknown);
    }
    world.must("person:ann", Command::EndInstance(run));
    assert!(denial(&world, "run").is_some());
}

#[test]
fn only_a_newer_id_token_of_the_same_account_extends_a_run() {
    let mut world = World::with_people();
    let first = world.person("ann");
    let run = world.run("person:ann", "run", true);
    world.pass_ms(100_000);
    let mut impostor = world.person("ann");
    impostor.account = world.person("bea").account;
    let (other, newer) = (world.person("bea"), world.person("ann"));
    for (person, expected_s) in [
        (first.clone(), GRACE_S - 100),
        (other, GRACE_S - 100),
        (impostor, GRACE_S - 100),
        (newer, GRACE_S),
        (first, GRACE_S),
    ] {
        world.must("node:1", Command::ConfirmPeople(vec![(run, person)]));
        assert_eq!(left_s(&world, run), expected_s);
    }
}

#[test]
fn a_confirmation_extends_a_persons_instance_but_its_own_calls_do_not() {
    let mut world = World::with_people();
    let run = world.run("person:ann", "run", true);
    let first = world.state.instance(run).unwrap().clone();
    world.pass_ms(first.lifetime_ms / 2);
    world.must("node:1", Command::RenewInstances(vec![run]));
    assert!(!first.is_renewal_due(world.state.log_time_ms()));
    assert_eq!(world.state.instance(run).unwrap().ends_ms, first.ends_ms);

    let ann = world.person("ann");
    world.must("node:1", Command::ConfirmPeople(vec![(run, ann)]));
    assert!(world.state.instance(run).unwrap().ends_ms > first.ends_ms);
}

#[test]
fn a_name_that_is_in_use_is_not_given_to_another_account() {
    let world = World::with_people();
    assert_eq!(person(&world.state, "ann", "a new employee", 1), None);
    assert!(person(&world.state, "cai", "a new employee", 1).is_some());
}

#[test]
fn the_runs_of_a_removed_agent_do_not_count_towards_a_persons_limit() {
    let mut world = World::with_people();
    let runs = (0..chancery_authority::MAX_PERSON_RUNS)
        .map(|it| world.run("person:ann", &format!("run {it}"), true));
    let last = runs.max().unwrap();
    let agent = world.state.instance(last).unwrap().agent.clone();
    world.must("rita", Command::RemoveAgent(agent));
    world.must("rita", Command::RegisterAgent(agent_spec("a")));
    assert!(world.run("person:ann", "one more", true) > last);
}

#[test]
fn suspending_a_person_stops_their_runs_and_keys_and_nobody_elses() {
    let mut world = World::with_people();
    world.run("person:ann", "ann's run", true);
    world.run("person:bea", "bea's run", true);
    let ann = Subject::Agent(person_id("ann"));
    world.must("rob", Command::Suspend(ann.clone()));
    for name in ["ann", "ann's run"] {
        assert_eq!(denial(&world, name), Some("PERSON_SUSPENDED"));
    }
    assert_eq!(denial(&world, "bea's run"), None);
    world.must("rob", Command::Resume(ann));
    for name in ["ann", "ann's run"] {
        assert_eq!(denial(&world, name), Some("UNKNOWN_KEY"));
    }
    assert_eq!(denial(&world, "bea's run"), None);
}

#[test]
fn a_login_ends_with_its_identity_provider() {
    let mut world = World::with_people();
    let staff = crate::support::principal("staff");
    world.must("rita", Command::RemoveIdentityProvider(staff));
    assert_eq!(denial(&world, "ann"), Some("REGISTRATION_EXPIRED"));
}

#[test]
fn taking_an_agent_from_the_rule_stops_its_runs_and_revokes_their_tokens() {
    let mut world = World::with_people();
    let run = world.run("person:ann", "run", true);
    let base = Subject::GrantSet(set("base"));
    let before = world.state.watermark(&base);
    world.must("rita", Command::PutIdentityProvider(staff(&["a", "b"])));
    assert_eq!(left_s(&world, run), GRACE_S);
    assert_eq!(world.state.watermark(&base), before);
    world.must("rita", Command::PutIdentityProvider(staff(&["b"])));
    assert_eq!(left_s(&world, run), 0);
    assert!(world.state.watermark(&base) > before);
}

#[test]
fn a_further_login_replaces_the_oldest_and_logging_out_keeps_the_runs() {
    let mut world = World::with_people();
    world.run("person:ann", "run", true);
    world.run("person:bea", "bea's run", true);
    for laptop in 0..MAX_LOGINS {
        assert_eq!(denial(&world, "ann"), None);
        world.pass_ms(1_000);
        let name = format!("laptop {laptop}");
        world.log_in(world.person("ann"), &name).unwrap();
    }
    world.must("person:bea", Command::SignOut);
    let names = ["ann", "bea", "laptop 0", "run", "bea's run"];
    let refused = names.map(|it| denial(&world, it).is_some());
    assert_eq!(refused, [true, true, false, false, false]);
}

#[test]
fn removing_an_operator_ends_their_interactive_runs_but_expiry_does_not() {
    let mut world = World::with_people();
    let mut spec = operator_spec("olga", &[Role::Registrar]);
    spec.expires_at = world.now_ms / 1_000 + 60;
    world.must("root", Command::AddOperator(spec));
    let run = world.run("olga", "olga's run", true);
    world.must("olga", start("a", "unused", None, true));
    world.run("rita", "rita's run", true);
    world.enrol("a", "service");
    world.pass_ms(120_000);
    world.must("node:1", Command::ExpireRegistrations);
    assert_eq!(denial(&world, "olga's run"), None);

    world.must("root", Command::RemoveOperator(principal("olga")));
    assert!(denial(&world, "olga's run").is_some());
    assert!(world.state.watermark(&run.subject()).is_some());
    let enrol = Command::Enrol {
        key: key("late"),
        description: "".into(),
    };
    assert!(world.with_secret("a", "unused", enrol).is_err());
    world.must("root", Command::RemoveOperator(principal("rita")));
    assert_eq!(denial(&world, "service"), None);
}

#[test]
fn an_agent_that_is_only_for_people_enrols_no_other_instance() {
    let mut world = World::with_people();
    let mut spec = agent_spec("a");
    spec.terms_mut().limits.people_only = true;
    let update = Command::UpdateAgent {
        spec,
        keep_tokens: false,
        changed_at: None,
    };
    world.must("rita", update);
    let reason = world.refused("rita", start("a", "secret", None, true));
    assert_eq!(reason, Reason::AgentOnlyForPeople);
    world.run("person:ann", "run", true);
}

fn each_person(limit: u64) -> Command {
    budget::put("each person", "pay", limit)
}

#[test]
fn each_person_spends_a_default_budget_separately() {
    let mut world = World::with_people();
    world.must("rita", each_person(100));
    let key = budget::calls("each person", "pay");
    let reports = ["ann", "bea"].map(|it| budget::first_report(world.state.revision(), it));
    let later = SliceReport {
        sequence: 2,
        spent: 7,
        is_new: false,
        ..reports[0].clone()
    };
    world.must("service:g", Command::LeaseBudgets(reports.into()));
    world.must("service:g", Command::LeaseBudgets(vec![later]));
    world.must("rita", each_person(200));
    let of = |name| {
        let default = world.state.budget(&key).unwrap();
        let ledger = world.state.person_budget(default, &person_id(name)).ledger;
        (ledger.usage(world.now_ms).spent, ledger.limit)
    };
    assert_eq!(
        ["ann", "bea", "cai"].map(of),
        [(7, 200), (0, 200), (0, 200)]
    );

    world.must("rita", budget::put("users/ann", "pay", 5));
    let own = world.state.budget(&budget::calls("users/ann", "pay"));
    assert_eq!(own.unwrap().ledger.usage(world.now_ms).spent, 7);

    world.must("rita", Command::RemoveBudget(key.clone()));
    world.must("rita", each_person(100));
    let default = world.state.budget(&key).unwrap();
    let anns = world.state.person_budget(default, &person_id("ann"));
    assert_eq!(anns.ledger.usage(world.now_ms).spent, 0);
}

#[test]
fn a_person_whom_two_patterns_name_has_one_default_budget() {
    let mut world = World::with_people();
    world.must("rita", each_person(100));
    let budget = world.state.revision();
    let first = budget::first_report(budget, "ann");
    let spent = SliceReport {
        sequence: 2,
        spent: 30,
        wanted: 30,
        needed: 0,
        is_new: false,
        ..first.clone()
    };
    let small = SliceReport {
        wanted: 30,
        needed: 30,
        ..first
    };
    world.must("service:g", Command::LeaseBudgets(vec![small]));
    world.must("service:g", Command::LeaseBudgets(vec![spent]));

    let mut provider = staff(&["a"]);
    provider.rules[0].agent = "spiffe://example.org/users/senior/{name}".to_owned();
    world.must("rita", Command::PutIdentityProvider(provider));
    world.log_in(world.person("ann"), "second login").unwrap();
    let key = budget::calls("each person", "pay");
    let default = world.state.budget(&key).unwrap();
    let limit_of = |name| {
        let record = world.state.person_budget(default, &person_id(name));
        record.ledger.limit
    };
    assert_eq!(["senior/ann", "bea"].map(limit_of), [70, 100]);
}

#[test]
fn a_persons_own_budget_above_the_default_needs_two_person_approval() {
    let mut world = World::with_people();
    world.must("rita", each_person(100));
    world.require_approval("connection:pay");
    for (name, limit, waits) in [("users/ann", 50, false), ("users/bea", 500, true)] {
        let answer = world.must("rita", budget::put(name, "pay", limit));
        assert_eq!(answer.pending().is_some(), waits, "{name}");
    }
}
