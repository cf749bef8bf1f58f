//! Prices and money budgets: who may change them, and which connections they cover.

use chancery_authority::{
    Answer, BudgetKey, BudgetUnit, Command, OperatorSpec, Reason, ReservationRule, Role,
    SliceReport,
};

use crate::support::{
    World, agent_spec,
    budget::{self, calls, prices},
    gateway, operator_spec, owner,
};

/// Connections pay and chat, which are not known as model APIs, and agent a of alice and bob.
fn world() -> World {
    let mut world = World::with_owners_and_set();
    world.must("root", Command::PutGateway(gateway::gateway_spec("g")));
    world.must("root", gateway::create("pay"));
    world.must("root", gateway::create("chat"));
    world.must("rita", Command::RegisterAgent(agent_spec("a")));
    world.must("rita", owned_by(&["alice", "bob"]));
    world
}

fn owned_by(owners: &[&str]) -> Command {
    let mut spec = agent_spec("a");
    spec.terms_mut().owners = owners.iter().map(|it| owner(it)).collect();
    spec.terms_mut().grants = [gateway::grant_with_rules("connection:pay", &["/*"])].into();
    Command::UpdateAgent {
        spec,
        keep_tokens: false,
        changed_at: None,
    }
}

fn money(subject: &str, connection: &str, limit: u64) -> Command {
    let key = BudgetKey {
        unit: BudgetUnit::Nanodollars,
        ..calls(subject, connection)
    };
    Command::PutBudget {
        key,
        limit,
        reservation: None,
    }
}

fn set_prices(world: &mut World, connection: &str, models: &[(&str, u64)]) -> Answer {
    let current = world.state.prices(&connection.parse().unwrap());
    let replaces = current.map_or(0, |it| it.revision.0);
    world.must("rita", prices(connection, replaces, models))
}

#[test]
fn a_budget_across_connections_covers_those_with_prices_and_outlives_them() {
    let mut world = world();
    let covered = |world: &World| {
        let all = world.state.requirements().into_iter();
        Vec::from_iter(
            all.filter(|it| it.is_model_api)
                .map(|it| it.connection.to_string()),
        )
    };
    assert!(covered(&world).is_empty());
    set_prices(&mut world, "pay", &[("m", 5)]);
    world.must("rita", money("a", "*", 1));
    assert_eq!(covered(&world), ["pay"]);
    world.must("rita", money("a", "chat", 1));
    assert_eq!(covered(&world), ["pay"]);
    for (command, reason) in [
        (budget::put("a", "*", 1), Reason::BudgetInvalid),
        (prices("pay", 0, &[("m", 6)]), Reason::PricesChanged),
        (
            prices("chat", 0, &[("m", 1), ("m", 2)]),
            Reason::PricesInvalid,
        ),
        (prices("none", 0, &[]), Reason::ConnectionUnknown),
    ] {
        assert_eq!(world.refused("rita", command), reason);
    }
    world.must("root", gateway::remove("pay"));
    assert!(world.state.prices(&"pay".parse().unwrap()).is_none());
    assert_eq!(world.state.budget_count(), 2);
}

#[test]
fn a_team_cannot_change_prices_or_leave_a_budget_across_connections() {
    let mut world = world();
    let tina = OperatorSpec {
        owners: vec![owner("alice"), owner("bob")],
        ..operator_spec("tina", &[Role::Registrar])
    };
    world.must("root", Command::AddOperator(tina));
    world.must("tina", money("owner:bob", "*", 5));
    for command in [money("owner:bob", "*", 6), prices("pay", 0, &[("m", 1)])] {
        assert_eq!(world.refused("tina", command), Reason::OutsideTeam);
    }
    // A direct grant would be refused first.
    let mut leave = owned_by(&["alice"]);
    if let Command::UpdateAgent { spec, .. } = &mut leave {
        spec.terms_mut().grants = Default::default();
    }
    assert_eq!(world.refused("tina", leave), Reason::LimitBypassed);
}

#[test]
fn whatever_buys_more_at_a_sensitive_connection_needs_approval() {
    let mut world = world();
    set_prices(&mut world, "pay", &[("m", 5), ("*", 1)]);
    world.require_approval("connection:pay");
    assert_eq!(set_prices(&mut world, "chat", &[("m", 0)]), Answer::Nothing);
    for models in [
        &[("m", 4), ("*", 1)][..],
        &[("*", 1), ("m", 5)],
        &[("*", 1)],
        &[("n", 0), ("m", 5), ("*", 1)],
        &[],
    ] {
        assert!(
            set_prices(&mut world, "pay", models).pending().is_some(),
            "{models:?}"
        );
    }
    assert_eq!(
        set_prices(&mut world, "pay", &[("m", 6), ("*", 1)]),
        Answer::Nothing
    );
    assert_eq!(world.state.all_pending().count(), 0);
    assert_eq!(
        world.must("rita", money("owner:bob", "*", 5)),
        Answer::Nothing
    );
    for command in [money("owner:bob", "*", 6), owned_by(&["alice"])] {
        assert!(world.must("rita", command).pending().is_some());
    }
}

#[test]
fn a_budget_is_blocking_from_a_refusal_until_it_is_used_again() {
    let (mut world, key) = (world(), calls("a", "pay"));
    world.must("rita", budget::put("a", "pay", 100));
    for (spent, refused, expected) in [
        (40, 64, Some(64)),
        (40, 0, Some(64)),
        (41, 0, None),
        (41, 70, Some(70)),
    ] {
        let report = SliceReport {
            budget: world.state.budget(&key).unwrap().id,
            slice: 1,
            sequence: world.state.revision().0,
            spent,
            wanted: spent,
            needed: spent + refused,
            is_new: true,
            overdraft: Default::default(),
            person: None,
        };
        world.must("service:g", Command::LeaseBudgets(vec![report]));
        let budget = world.state.budget(&key).unwrap();
        assert_eq!(budget.blocked_amount(world.now_ms), expected);
        assert_eq!(budget.blocked_amount(budget.ledger.resets_ms), None);
        assert_eq!(world.state.findings().len(), 1);
    }
}

#[test]
fn only_a_new_budget_is_incremental_and_only_the_worst_case_needs_no_approval() {
    use ReservationRule::{Incremental, Requested, WorstCase};
    let key = |subject| BudgetKey {
        unit: BudgetUnit::Nanodollars,
        ..calls(subject, "pay")
    };
    let rule = |world: &World, subject| {
        world
            .state
            .budget(&key(subject))
            .unwrap()
            .ledger
            .reservation
    };
    let change = |rule| Command::PutBudget {
        key: key("a"),
        limit: 5,
        reservation: Some(rule),
    };
    let mut world = world();
    world.must("rita", change(Requested));
    world.must("rita", money("a", "pay", 5));
    world.must("rita", money("b", "pay", 5));
    assert_eq!(
        [rule(&world, "a"), rule(&world, "b")],
        [Requested, Incremental]
    );
    world.require_approval("connection:pay");
    for (next, is_gain) in [(Incremental, true), (WorstCase, false), (Requested, true)] {
        assert_eq!(
            world.must("rita", change(next)).pending().is_some(),
            is_gain,
            "{next}"
        );
    }
    assert_eq!(rule(&world, "a"), WorstCase);
}
