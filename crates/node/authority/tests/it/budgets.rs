//! Budgets: who may change and lease them, their findings, and what they survive.

use chancery_authority::{
    Answer, BudgetKey, BudgetUnit, BudgetUsage, Command, Event, MAX_BUDGET_FINDINGS,
    MAX_BUDGET_LIMIT, MAX_SLICE_REPORTS, OperatorSpec, Reason, Role, RowKey, SliceReport,
};
use chancery_credential::ClusterId;

use crate::support::{
    World, agent_id, agent_spec,
    budget::{calls, put, remove},
    finding::finding,
    gateway, operator_spec, owner, service_spec,
};

/// A cluster with gateway `g`, connections `pay` and `chat`, and alice's agent `a`, which has a
/// budget of 100 calls a day at `pay`.
fn world() -> World {
    let mut world = World::with_owners_and_set();
    world.must("root", Command::PutGateway(gateway::gateway_spec("g")));
    world.must("root", gateway::create("pay"));
    world.must("root", gateway::create("chat"));
    world.must("rita", put("a", "pay", 100));
    world.must("rita", Command::RegisterAgent(agent_spec("a")));
    world
}

/// A slice report for the connection `pay` that requests 10 more than it has spent.
fn report(world: &World, subject: &str, spent: u64) -> SliceReport {
    SliceReport {
        budget: world.state.budget(&calls(subject, "pay")).unwrap().id,
        slice: 1,
        sequence: world.state.revision().0,
        spent,
        wanted: spent + 10,
        needed: 0,
        is_new: true,
        overdraft: Default::default(),
        person: None,
    }
}

fn spend(world: &mut World, subjects: &[&str], spent: u64) -> Vec<Event> {
    let reports = subjects.iter().map(|it| report(world, it, spent)).collect();
    world
        .by("service:g", Command::LeaseBudgets(reports))
        .unwrap()
}

fn usage(world: &World) -> BudgetUsage {
    world
        .state
        .budget(&calls("a", "pay"))
        .unwrap()
        .ledger
        .usage(world.now_ms)
}

#[test]
fn only_a_gateway_may_lease_and_a_lease_writes_only_the_budget_row() {
    let mut world = world();
    world.must("rita", Command::AddService(service_spec("s")));
    let one = report(&world, "a", 1);
    let lease = |count| Command::LeaseBudgets(vec![one.clone(); count]);
    assert_eq!(world.refused("service:s", lease(1)), Reason::RoleMissing);
    assert_eq!(
        world.refused("service:g", lease(MAX_SLICE_REPORTS + 1)),
        Reason::SliceReportsCount
    );
    assert!(matches!(
        spend(&mut world, &["a"], 5)[..],
        [Event::Answer { .. }]
    ));
    assert_eq!(
        world.state.take_changed_rows(),
        [RowKey::Clock, RowKey::Budget(one.budget)]
    );
    assert_eq!((usage(&world).spent, usage(&world).leased), (5, 10));
}

#[test]
fn budget_usage_survives_a_limit_change_re_registering_the_agent_and_a_restore() {
    let mut world = world();
    spend(&mut world, &["a"], 5);
    world.must("rita", put("a", "pay", 50));
    world.must("rita", Command::RemoveAgent(agent_id("a")));
    world.pass_ms(1_000);
    world.must("rita", Command::RegisterAgent(agent_spec("a")));
    assert_eq!(usage(&world).left, 45);
    let cluster_id = ClusterId {
        generation: 2,
        random: 9,
    };
    world.state.succeed(cluster_id, None).unwrap();
    world.state.validate().unwrap();
    assert_eq!((usage(&world).spent, usage(&world).leased), (15, 0));
}

#[test]
fn a_budget_needs_its_connection_and_a_valid_limit_and_unit() {
    let mut world = world();
    assert_eq!(
        world.refused("rita", put("a", "pay", MAX_BUDGET_LIMIT + 1)),
        Reason::BudgetInvalid
    );
    let mut mcp = gateway::connection("mcp");
    mcp.spec.mcp_path = "/mcp".to_owned();
    world.must("root", gateway::put(mcp, None));
    let key = BudgetKey {
        unit: BudgetUnit::Tokens,
        ..calls("a", "mcp")
    };
    assert_eq!(
        world.refused(
            "rita",
            Command::PutBudget {
                key,
                limit: 1,
                reservation: None
            }
        ),
        Reason::BudgetInvalid
    );
    world.must("rita", put("a", "chat", 1));
    world.must("root", gateway::remove("pay"));
    assert_eq!(
        world.refused("rita", put("a", "pay", 1)),
        Reason::ConnectionUnknown
    );
    assert_eq!(
        world.refused("rita", remove("a", "pay")),
        Reason::BudgetUnknown
    );
    let left: Vec<_> = world.state.budgets_after(None).map(|it| &it.key).collect();
    assert_eq!(left, [&calls("a", "chat")]);
    assert_eq!(world.state.budgets_after(Some(left[0])).count(), 0);
}

#[test]
fn a_delayed_request_does_not_undo_a_later_limit() {
    let mut world = world();
    let delayed = [put("a", "pay", 500), remove("a", "pay")].map(|it| world.through(1, "rita", it));
    world.pass_ms(1_000);
    world.must("rita", put("a", "pay", 10));
    for stamped in delayed {
        assert_eq!(
            world.apply(stamped).unwrap_err().reason(),
            Reason::AskedBefore
        );
    }
}

#[test]
fn a_team_only_creates_and_lowers_its_own_budgets() {
    let mut world = world();
    let tina = OperatorSpec {
        owners: vec![owner("alice")],
        ..operator_spec("tina", &[Role::Registrar])
    };
    world.must("root", Command::AddOperator(tina));
    world.must("tina", put("a", "pay", 50));
    world.must("tina", put("owner:alice", "pay", 50));
    for command in [
        put("a", "pay", 51),
        remove("a", "pay"),
        put("owner:alice", "pay", 51),
        put("owner:bob", "pay", 1),
        put("unregistered", "pay", 1),
    ] {
        assert_eq!(world.refused("tina", command), Reason::OutsideTeam);
    }
}

#[test]
fn relaxing_a_budget_at_a_sensitive_connection_needs_approval() {
    let mut world = world();
    let owned_by = |owners: &[&str]| {
        let mut spec = agent_spec("b");
        spec.terms_mut().owners = owners.iter().map(|it| owner(it)).collect();
        spec.terms_mut().grants = [gateway::grant_with_rules("connection:pay", &["/*"])].into();
        spec
    };
    world.must("rita", Command::RegisterAgent(owned_by(&["alice", "bob"])));
    world.require_approval("connection:pay");
    for command in [
        put("a", "chat", 1),
        put("a", "chat", 2),
        remove("a", "chat"),
        put("owner:bob", "pay", 1),
    ] {
        assert_eq!(world.must("rita", command), Answer::Nothing);
    }
    for command in [put("a", "pay", 101), remove("a", "pay")] {
        assert!(world.must("rita", command).pending().is_some());
    }
    assert_eq!(world.must("rita", put("a", "pay", 99)), Answer::Nothing);
    assert_eq!(
        world.state.all_pending().count(),
        0,
        "they would undo the lower limit"
    );
    world.must("rita", put("a", "pay", 200));
    world.must("anna", Command::Approve(world.state.revision()));
    assert_eq!(usage(&world).left, 200);
    let leave = Command::UpdateAgent {
        spec: owned_by(&["alice"]),
        keep_tokens: false,
        changed_at: None,
    };
    assert!(world.must("rita", leave).pending().is_some());
}

#[test]
fn spending_80_percent_of_a_budget_raises_one_finding_per_period() {
    let mut world = world();
    for (spent, findings) in [(79, 0), (80, 1), (90, 1)] {
        spend(&mut world, &["a"], spent);
        assert_eq!(world.state.findings().len(), findings);
    }
    let raised = world.state.findings().next().unwrap();
    assert_eq!(
        (&raised.agent, raised.throttled),
        (&Some(agent_id("a")), None)
    );
    assert_eq!(
        &*raised.what,
        "reached 80 % of a budget: 80 of 100 calls/day at connection pay"
    );
    world.pass_ms(86_400_000);
    spend(&mut world, &["a"], 80);
    assert_eq!(world.state.findings().len(), 2);
}

#[test]
fn findings_about_budgets_are_bounded_and_displace_only_each_other() {
    let mut world = world();
    world.must("node:1", Command::RaiseFinding(finding("a", 1)));
    let anomaly = world.state.revision();
    let names: Vec<_> = (0..40).map(|it| format!("owner:team-{it}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    for name in &names {
        world.must("rita", put(name, "pay", 1));
    }
    spend(&mut world, &names, 1);
    let what = &world.state.finding(world.state.revision()).unwrap().what;
    assert!(what.contains("40 budgets: 1 of 1 calls/day at connection pay for owner:team-0;"));
    for round in 1..=MAX_BUDGET_FINDINGS as u64 {
        world.must("rita", put("a", "pay", 1 << 20));
        world.must("rita", put("a", "pay", round));
        spend(&mut world, &["a"], round);
    }
    assert_eq!(world.state.findings().len(), MAX_BUDGET_FINDINGS + 1);
    assert!(world.state.finding(anomaly).is_some());
}
