use chancery_activity::{Activity, AgentActivity};
use chancery_credential::NodeNumber;
use v1::CallOutcome::{Accepted, Refused, Throttled};

use super::*;
use crate::{AgentsActivity, messages, outbox::Outbox};

const LEDGER: &str = "https://ledger.example";
const NOW: u64 = 1_800_000_000;

fn id(name: &str) -> SpiffeId {
    format!("spiffe://example.org/{name}").parse().unwrap()
}

/// A call report for one token. `chain` lists the token's subject, then its actors.
fn batch(chain: &[&str], calls: &[(v1::CallOutcome, &str, u32)]) -> v1::ReportCallsRequest {
    let mut chain = chain.iter().map(|name| id(name).to_string());
    let token = v1::CallToken {
        audience: LEDGER.to_owned(),
        subject: chain.next().unwrap_or_default(),
        actors: chain.collect(),
        ..v1::CallToken::default()
    };
    let calls = calls.iter().map(|(outcome, reason, count)| v1::CallCount {
        count: *count,
        outcome: (*outcome).into(),
        reason: (*reason).to_owned(),
        ..v1::CallCount::default()
    });
    v1::ReportCallsRequest {
        tokens: vec![v1::TokenCalls {
            token: Some(token),
            calls: calls.collect(),
        }],
        ..v1::ReportCallsRequest::default()
    }
}

#[test]
fn calls_count_for_the_caller_and_as_delegated_for_the_other_agents() {
    let mut sums = CallSums::default();
    let calls = [
        (Accepted, "", 7),
        (Refused, "TOOL_CALL_NOT_ALLOWED", 2),
        (Refused, "AGENT_REVOKED", 10),
        (Refused, "STALE", 20),
        (Throttled, "AGENT_THROTTLED", 30),
    ];
    sums.add(&batch(&["person", "worker", "planner"], &calls));
    sums.add(&batch(&["worker"], &[(Accepted, "", 1)]));
    sums.add(&batch(&[], &[(Refused, "MALFORMED", 50)]));
    let report = sums.into_report(NOW, |agent| *agent != id("person"));
    let counted = report.calls.iter();
    let counted: Vec<_> = counted
        .map(|it| (it.agent.clone(), it.kind, it.count))
        .collect();
    let expected = [
        (id("worker"), CallKind::Accepted, 8),
        (id("worker"), CallKind::Refused, 2),
        (id("worker"), CallKind::Blocked, 60),
        (id("planner"), CallKind::Delegated, 7),
    ];
    assert_eq!(counted, expected);
    assert!(report.incomplete.is_empty());
    assert_eq!(messages::read_calls(&messages::calls(&report)), report);
}

#[test]
fn a_replicated_call_batch_updates_the_last_call_time_but_not_the_count() {
    let (known, peer) = (AgentsActivity::default(), AgentsActivity::default());
    known.now.store(NOW, std::sync::atomic::Ordering::Relaxed);
    peer.now.store(NOW, std::sync::atomic::Ordering::Relaxed);
    let copy = batch(&["worker"], &[(Accepted, "", 7), (Refused, "NO", 2)]);
    known.add_copied_calls(&copy.tokens);
    let report = known.take_calls(|_| true);
    peer.add_call_report(&messages::read_calls(&messages::calls(&report)));
    for node in [known, peer] {
        let evidence = node.read(|table| {
            let agent = table.agent(&id("worker")).unwrap();
            agent.call_evidence(&LEDGER.parse().unwrap(), &table.reporting, NOW)
        });
        assert_eq!((evidence.calls, evidence.last_call), (0, Some(NOW)));
    }
}

#[test]
fn a_replicated_call_is_shared_only_if_no_recent_call_like_it_is_known() {
    let known = AgentsActivity::default();
    let calls = batch(&["worker"], &[(Accepted, "", 7)]);
    let shared = |at: u64, copy: &v1::ReportCallsRequest| {
        known.now.store(at, std::sync::atomic::Ordering::Relaxed);
        known.add_copied_calls(&copy.tokens);
        known.take_calls(|_| true).calls.len()
    };
    assert_eq!([shared(NOW, &calls), shared(NOW + 3, &calls)], [1, 0]);
    let mut elsewhere = calls.clone();
    elsewhere.tokens[0].token.as_mut().unwrap().audience = "https://shop.example".to_owned();
    assert_eq!(shared(NOW + 3, &elsewhere), 1);
    assert_eq!(shared(NOW + COPY_PRECISION_S, &calls), 1);
    known.add_calls(&calls);
    assert_eq!(shared(NOW + COPY_PRECISION_S, &calls), 1, "it is counted");
}

#[test]
fn call_counts_over_the_memory_limit_are_dropped_and_their_audience_is_flagged() {
    let mut sums = CallSums::default();
    let padding = "x".repeat(2_000);
    for number in 0..10_000 {
        let person = format!("{padding}{number}");
        sums.add(&batch(&[&person, "worker"], &[(Accepted, "", 1)]));
    }
    assert!(sums.delegators.of_agent.len() < MAX_BYTES / 2_000);
    sums.add(&batch(&["other"], &[(Accepted, "", 1)]));
    let report = sums.into_report(NOW, |agent| *agent == id("other"));
    assert_eq!(report.calls.len(), 1);
    assert!(report.incomplete.contains(LEDGER));
}

#[test]
fn encoded_call_counts_round_trip_and_are_never_counted_as_mints() {
    let (known, peer) = (AgentsActivity::default(), AgentsActivity::default());
    known.now.store(NOW, std::sync::atomic::Ordering::Relaxed);
    peer.now.store(NOW, std::sync::atomic::Ordering::Relaxed);
    known.table.write().known_since(1);
    known.add_calls(&batch(&["planner", "worker"], &[(Accepted, "", 7)]));
    known.note_lost_calls([LEDGER]);
    let mut outbox = Outbox::new(7);
    outbox.add(
        &[],
        &known.take_calls(|_| true),
        &Default::default(),
        &[NodeNumber(2)],
    );
    for report in outbox.queues().flat_map(|(_, queue)| queue.clone()) {
        assert_eq!(report.uses, []);
        peer.share(NodeNumber(1), report.as_ref().clone());
        peer.share(NodeNumber(1), report.as_ref().clone());
    }
    peer.take_waiting(false);

    let (page, mut loaded) = (known.page(None), Activity::default());
    messages::read_times(page.times.as_ref(), &mut loaded, NOW);
    for message in &page.agents {
        assert_eq!((message.last, message.minted), (0, 0));
        assert!(message.used.is_empty() && message.spans.iter().all(|it| it.minted == 0));
        let (id, agent) = messages::read_agent(message).unwrap();
        assert_eq!(
            known.read(|table| table.agent(&id).cloned()),
            Some(agent.clone())
        );
        loaded.merge(id, agent, NOW);
    }
    for table in [&loaded, &*peer.table.read()] {
        let count = |calls: Option<&AgentActivity>| calls.map(|it| it.minted);
        let counts = |name| {
            let agent = table.agent(&id(name)).unwrap();
            [&agent.calls, &agent.delegated_calls].map(|it| count(it.as_deref()))
        };
        assert_eq!(counts("worker"), [Some(7), None]);
        assert_eq!(counts("planner"), [None, Some(7)]);
        assert_eq!(table.reporting.period(LEDGER, NOW), Some((NOW + 1, NOW)));
    }
}

#[test]
fn the_default_throttle_limit_round_trips_and_falls_back_to_the_peak_in_old_files() {
    let (mut agent, now) = (AgentActivity::default(), NOW + 600);
    agent.pace.add(NOW - 3 * 86_400, 40);
    agent.pace.add(NOW, 900);
    agent.pace.add(now, 1);
    let mut message = messages::agent(&id("a"), &agent);
    let limit = |message: &_| messages::read_agent(message).unwrap().1.usual_limit(now);
    assert_eq!(limit(&message), 40);
    message.spans.truncate(3);
    assert_eq!(limit(&message), 900);
}
