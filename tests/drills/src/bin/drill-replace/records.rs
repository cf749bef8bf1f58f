//! Finds every mint and call of the drill on the nodes that remain.

use std::{collections::BTreeSet, future::ready, sync::atomic::Ordering::Relaxed};

use chancery_client::v1;
use chancery_tests::{calls, gateway::Deployment, until::until};
use serde_json::Value;

use crate::{NEW_NODES, load::Totals, run};

pub async fn check(deployment: &Deployment, totals: &Totals) {
    let token_ids = totals.token_ids.lock().unwrap().clone();
    let (mints, api_calls) = (token_ids.len(), totals.api_calls.load(Relaxed));
    let made = mints as u64 + api_calls;
    let operator = deployment.cluster.operator();
    let what = format!("all {made} calls were found");
    let recorded = until(&what, || async {
        let found = calls::list(&operator, v1::ListCallsRequest::default()).await;
        assert_eq!(found.gaps, [], "the call log has gaps");
        let counts = found.records.into_iter().filter_map(|record| record.calls);
        let accepted = counts.filter(|it| it.outcome() == v1::CallOutcome::Accepted);
        Some(accepted.map(|it| u64::from(it.count)).sum::<u64>()).filter(|sum| *sum >= made)
    });
    assert_eq!(recorded.await, made, "calls were recorded twice");
    until("every mint was found", || {
        let logged = logged_tokens(deployment);
        ready(token_ids.iter().all(|it| logged.contains(it)).then_some(()))
    })
    .await;
    run(
        deployment,
        &format!("prove --out proof.json -- {}", token_ids[0]),
    );
    println!("ok: found all {mints} mints, {mints} service calls and {api_calls} API calls");
}

/// The token IDs in the issuance logs, whose hash chains the search verifies.
fn logged_tokens(deployment: &Deployment) -> BTreeSet<String> {
    let mut logged = BTreeSet::new();
    for node in NEW_NODES {
        let name = &deployment.cluster.nodes[node].name;
        let found = run(
            deployment,
            &format!("records find --data-dir {name} --output json"),
        );
        for line in found.lines() {
            let record: Value = serde_json::from_str(line).unwrap();
            logged.extend(record["token_id"].as_str().map(str::to_owned));
        }
    }
    logged
}
