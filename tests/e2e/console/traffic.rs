//! Fills the call log with an hour of calls, as a service reports them.

use chancery_client::v1::{self, CallOutcome};
use chancery_tests::{
    calls::{batch, entry, now_ms, report},
    cluster::{Cluster, TRUST_DOMAIN},
    service::Service,
};

/// A tool name that would add an element to the page if it were not escaped.
pub const MARKUP_TOOL: &str = "<img/src=x>";

pub fn id(path: &str) -> String {
    format!("spiffe://{TRUST_DOMAIN}/{path}")
}

/// Registers the service `ledger`, which reports 2,160 accepted, 250 throttled and 13 refused calls
/// by `billing`. 70 of them are for the person `people/ann`. The refusals are too few for a finding.
pub async fn report_an_hour(cluster: &Cluster, dropped: u64) {
    let now = now_ms();
    let calls = |ago_s: u64, count, tool: &str, outcome: CallOutcome| v1::CallCount {
        time_ms: now - ago_s * 1_000,
        count,
        method: "tools/call".to_owned(),
        tool: tool.to_owned(),
        outcome: outcome.into(),
        reason: match outcome {
            CallOutcome::Refused => "TOOL_CALL_NOT_ALLOWED".to_owned(),
            _ => String::new(),
        },
        ..v1::CallCount::default()
    };
    let mut own = entry(&id("billing"), "own", "");
    let usual = |minute: u32| {
        let (ago_s, count) = (u64::from(minute) * 60, 20 + minute % 5 * 5);
        calls(ago_s, count, "ledger.read", CallOutcome::Accepted)
    };
    own.calls = (3..53).map(usual).collect();
    own.calls.extend([
        calls(120, 210, "ledger.read", CallOutcome::Accepted),
        calls(62, 260, "ledger.read", CallOutcome::Accepted),
        calls(61, 12, "pay.send", CallOutcome::Refused),
        calls(2, 120, "ledger.read", CallOutcome::Accepted),
        calls(1, 250, "ledger.read", CallOutcome::Throttled),
        calls(1_800, 1, MARKUP_TOOL, CallOutcome::Refused),
    ]);
    let mut delegated = entry(&id("people/ann"), "delegated", "");
    delegated.token.as_mut().unwrap().actors = vec![id("billing")];
    delegated.calls = vec![calls(30, 70, "ledger.search", CallOutcome::Accepted)];
    let batch = v1::ReportCallsRequest {
        dropped,
        ..batch(1, vec![own, delegated])
    };
    let ledger = Service::register(cluster, "ledger").await;
    report(&ledger.at(cluster, &[0]), &batch).await.unwrap();
}
