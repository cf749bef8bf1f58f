use super::{CallKind::*, *};
use crate::{Activity, AgentAnomaly, DAY_S, Level, Reports, Uses};

/// The tests' current time: noon of an arbitrary day, in Unix seconds.
const NOW: u64 = 20_000 * DAY_S + 12 * HOUR_S;
const START: u64 = NOW - 10 * DAY_S;
const LEDGER: &str = "https://ledger.example";
const MAIL: &str = "https://mail.example";

fn id(agent: &str) -> SpiffeId {
    format!("spiffe://example.org/{agent}").parse().unwrap()
}

fn call(
    table: &mut Activity,
    (agent, audience): (&str, &str),
    (kind, count): (CallKind, u32),
    at: u64,
) -> Vec<AgentAnomaly> {
    let calls = Calls {
        agent: id(agent),
        audience: audience.into(),
        kind,
        count,
        at,
    };
    table.add_calls(&[calls], at)
}

fn mint(table: &mut Activity, audience: &str, requests: u32, at: u64) -> Vec<AgentAnomaly> {
    let uses = Uses {
        agent: id("a"),
        audience: Some(audience.into()),
        grant: Some(audience.into()),
        key: None,
        network: None,
        delegator: None,
        refusal: None,
        requests,
        at,
        instance: None,
        is_prefetch: false,
    };
    table.add(&[uses], at)
}

/// For ten days, every hour, `a` mints 20 tokens for the ledger and `caller` makes 500 calls to it.
fn steady(caller: &str) -> Activity {
    let mut table = Activity::default();
    for at in (START..NOW).step_by(HOUR_S as usize) {
        assert_eq!(mint(&mut table, LEDGER, 20, at), []);
        assert_eq!(call(&mut table, (caller, LEDGER), (Accepted, 500), at), []);
    }
    table
}

fn agent(table: &Activity) -> &AgentActivity {
    table.agent(&id("a")).unwrap()
}

fn evidence(table: &Activity, pattern: &str, now: u64) -> CallEvidence {
    agent(table).call_evidence(&pattern.parse().unwrap(), &table.reporting, now)
}

fn reported_since(table: &Activity, pattern: &str, now: u64) -> Option<u64> {
    let reported = evidence(table, pattern, now).reported;
    reported.map(|(since, _)| since)
}

#[test]
fn a_burst_of_calls_raises_an_alert_and_leaves_mint_statistics_unchanged() {
    let mut table = steady("a");
    let before = agent(&table).clone();
    assert_eq!(call(&mut table, ("a", LEDGER), (Blocked, 9_000), NOW), []);
    let noticed = call(&mut table, ("a", MAIL), (Accepted, 2_000), NOW);
    let [AgentAnomaly { signal, mostly, .. }] = &noticed[..] else {
        panic!("{noticed:?}");
    };
    assert_eq!((signal.name(), signal.level()), ("call-pace", Level::Alert));
    assert_eq!(mostly, &Some((MAIL.into(), 100)));
    let mut after = agent(&table).clone();
    assert_eq!(after.last_active(), NOW);
    after.calls.clone_from(&before.calls);
    assert_eq!(after, before);
}

#[test]
fn twenty_refused_calls_within_ten_minutes_are_noticed() {
    let mut table = Activity::default();
    let mut refuse = |count, at| call(&mut table, ("a", LEDGER), (Refused, count), at);
    assert_eq!(refuse(19, NOW), []);
    assert_eq!(refuse(19, NOW + 600), []);
    let noticed = refuse(1, NOW + 601);
    assert_eq!(noticed[0].signal, Signal::RefusedCalls { refused: 20 });
    assert_eq!(agent(&table).last_active(), 0);
    assert_eq!(table.reporting.period(LEDGER, NOW), None);
}

#[test]
fn the_usual_limit_ignores_a_burst_and_covers_delegated_calls() {
    let mut table = steady("a");
    call(&mut table, ("a", LEDGER), (Delegated, 70), NOW - 1);
    let mut without_calls = steady("b");
    // The burst lasts past midnight.
    for at in (NOW..NOW + DAY_S).step_by(300) {
        call(&mut table, ("a", LEDGER), (Accepted, 30_000), at);
        mint(&mut without_calls, LEDGER, 30_000, at);
        let delegated = agent(&table).usual_limit(at) - 500;
        assert_eq!(delegated, if at < NOW + HOUR_S { 0 } else { 70 });
        assert_eq!(agent(&without_calls).usual_limit(at), 20);
    }
    // A node that started during the burst gets the same limit from its peer.
    let (mut started, at) = (Activity::default(), NOW + DAY_S);
    call(&mut started, ("a", LEDGER), (Accepted, 30_000), at);
    assert_eq!(agent(&started).usual_limit(at), LOWEST_LIMIT);
    started.merge(id("a"), agent(&table).clone(), at);
    assert_eq!(agent(&started).usual_limit(at), 570);
}

#[test]
fn delegated_calls_count_as_use_of_the_delegators_grant() {
    let mut table = steady("b");
    let unused = CallEvidence {
        reported: Some((START, NOW - HOUR_S)),
        ..CallEvidence::default()
    };
    assert_eq!(evidence(&table, LEDGER, NOW), unused);
    call(&mut table, ("a", LEDGER), (Delegated, 3), NOW);
    let used = evidence(&table, "*", NOW);
    assert_eq!((used.calls, used.last_call), (3, Some(NOW)));
    assert_eq!(evidence(&table, MAIL, NOW), CallEvidence::default());
    assert_eq!(agent(&table).last_active(), NOW);
}

#[test]
fn a_wildcard_grant_has_no_call_evidence_while_a_matching_audience_does_not_report() {
    let mut table = steady("b");
    assert_eq!(reported_since(&table, "https://*", NOW), Some(START));
    mint(&mut table, MAIL, 1, NOW - DAY_S);
    let expiry = NOW - DAY_S + HOUR_S;
    assert_eq!(reported_since(&table, "https://*", NOW), Some(expiry));
    mint(&mut table, MAIL, 1, NOW);
    assert_eq!(reported_since(&table, "https://*", NOW), None);
    assert_eq!(reported_since(&table, LEDGER, NOW), Some(START));
}

#[test]
fn the_reported_period_restarts_after_a_silent_service_or_lost_calls() {
    let mut table = steady("b");
    assert_eq!(reported_since(&table, LEDGER, NOW + DAY_S), None);
    mint(&mut table, LEDGER, 1, NOW + HOUR_S);
    assert_eq!(reported_since(&table, LEDGER, NOW + HOUR_S), None);
    let back = NOW + 2 * DAY_S;
    call(&mut table, ("b", LEDGER), (Accepted, 1), back);
    assert_eq!(reported_since(&table, LEDGER, back), Some(back));
    table.reporting.note_loss(LEDGER, back + 9);
    // Merging a peer's older reports does not undo the silence or the loss.
    let older = Reports {
        first: START,
        last: NOW,
        lost: 0,
    };
    table.reporting.add(&LEDGER.into(), older);
    assert_eq!(reported_since(&table, LEDGER, back + 60), Some(back + 10));
}

#[test]
fn eviction_makes_no_grant_look_unused() {
    let mut table = steady("a");
    for number in 0..64 {
        let other = format!("https://{number}.example");
        mint(&mut table, &other, 1, NOW - 60);
        call(&mut table, ("a", &other), (Accepted, 1), NOW - 60);
    }
    assert_eq!(agent(&table).of(Kind::Grant).count(), 65);
    assert_eq!(evidence(&table, LEDGER, NOW).last_call, None);
    assert_eq!(reported_since(&table, LEDGER, NOW), Some(NOW - 59));
    assert_eq!(reported_since(&table, "*", NOW), None);
}
