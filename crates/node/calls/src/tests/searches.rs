//! Searches return what a plain filter over all reports returns.

use std::{cmp::Reverse, ops::Range};

use super::*;

fn random_request(rng: &mut Rng) -> v1::ListCallsRequest {
    let mut sometimes = |text: String| {
        if rng.u8(..4) == 0 {
            text
        } else {
            String::new()
        }
    };
    let mut request = v1::ListCallsRequest {
        principal: sometimes("spiffe://test.example/agent-1".to_owned()),
        token_id: sometimes("token-2".to_owned()),
        audience: sometimes("https://service-1.example".to_owned()),
        tool: sometimes("tool-3".to_owned()),
        ..v1::ListCallsRequest::default()
    };
    let mut time = |range| {
        if rng.bool() {
            NOW_MS + rng.u64(range)
        } else {
            0
        }
    };
    (request.since_ms, request.until_ms) = (time(0..200), time(200..400));
    request.received_since_ms = time(0..200);
    request.outcomes = (0..rng.u8(..3)).map(|_| rng.i32(1..=3)).collect();
    request.page_size = [37, 400, 2_000][rng.usize(..3)];
    request
}

fn filtered(
    reports: &[v1::ReportCallsRequest],
    request: &v1::ListCallsRequest,
) -> Vec<v1::CallRecord> {
    let is = |filter: &String, value: &String| filter.is_empty() || filter == value;
    let mut found = Vec::new();
    for report in reports {
        let id = batch(report).id();
        for (number, entry) in report.tokens.iter().enumerate() {
            let token = entry.token.as_ref().unwrap();
            let mut principals = token.actors.iter().chain([&token.subject]);
            let is_listed = principals.any(|it| is(&request.principal, it))
                && is(&request.token_id, &token.token_id)
                && is(&request.audience, &token.audience)
                && report.time_ms >= request.received_since_ms;
            for (position, call) in entry.calls.iter().enumerate() {
                if is_listed
                    && is(&request.tool, &call.tool)
                    && (request.outcomes.is_empty() || request.outcomes.contains(&call.outcome))
                    && call.time_ms >= request.since_ms
                    && (request.until_ms == 0 || call.time_ms < request.until_ms)
                {
                    found.push(v1::CallRecord {
                        id: format!("{id:032x}{number:04x}{position:04x}"),
                        token: Some(token.clone()),
                        calls: Some(call.clone()),
                        reporter: "service:ledger".to_owned(),
                    });
                }
            }
        }
    }
    found.sort_by_cached_key(|record| {
        Reverse((record.calls.as_ref().unwrap().time_ms, record.id.clone()))
    });
    found
}

#[tokio::test]
async fn pages_from_three_nodes_list_each_matching_record_once() {
    compare_searches(0..1).await;
}

#[tokio::test]
#[ignore = "under load or faults: make test-load"]
async fn pages_from_three_nodes_list_each_matching_record_once_with_more_seeds() {
    compare_searches(1..3).await;
}

async fn compare_searches(seeds: Range<u64>) {
    for seed in seeds {
        let rng = &mut Rng::with_seed(seed);
        let homes = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let mut logs = Vec::new();
        for home in &homes {
            logs.push(open(home.path()).await);
        }
        let reports: Vec<_> = (1..=40).map(|number| report(rng, number, 120)).collect();
        for report in &reports {
            // Store each report 2 to 4 times at random nodes, like replication and retries.
            for _ in 0..rng.u8(2..5) {
                append(&logs[rng.usize(..3)], report).await;
            }
            if report.sequence.is_multiple_of(7) {
                let node = rng.usize(..3);
                logs[node].close().await;
                logs[node] = open(homes[node].path()).await;
            }
        }
        let logs: Vec<_> = logs.iter().collect();
        for _ in 0..25 {
            let request = random_request(rng);
            let (found, expected) = (list(&logs, request.clone()), filtered(&reports, &request));
            assert!(found.records == expected, "seed {seed}: {request:?}");
        }
        let gaps = list(&logs, v1::ListCallsRequest::default()).gaps;
        let counts = Vec::from_iter(gaps.iter().map(|gap| gap.count));
        assert_eq!(counts, [40, 35, 30, 25, 20, 15, 10, 5]);
    }
}

#[tokio::test]
async fn the_index_spares_reading_and_a_long_search_ends_its_page_early() {
    let (home, rng) = (tempfile::tempdir().unwrap(), &mut Rng::with_seed(1));
    let log = open(home.path()).await;
    for sequence in 1..=60 {
        let mut report = report(rng, sequence, 120);
        if sequence == 1 {
            report.tokens[0].token.as_mut().unwrap().token_id = "rare".to_owned();
        }
        append(&log, &report).await;
    }
    let first_page = |token_id: &str, tool: &str| {
        let request = v1::ListCallsRequest {
            token_id: token_id.to_owned(),
            tool: tool.to_owned(),
            ..v1::ListCallsRequest::default()
        };
        let page = log
            .find(&Query::new(request, NOW_MS).unwrap())
            .unwrap()
            .page;
        (page.records.is_empty(), page.next_page_token.is_empty())
    };
    assert_eq!(first_page("rare", ""), (false, true));
    assert_eq!(first_page("token-1", "unknown"), (true, false));
}

#[test]
fn the_default_period_is_fixed_by_the_first_page() {
    let request = |page_token: &str| v1::ListCallsRequest {
        page_token: page_token.to_owned(),
        ..v1::ListCallsRequest::default()
    };
    let since = |token| Query::new(request(token), NOW_MS).map(|query| query.request().since_ms);
    assert_eq!(since(""), Ok(NOW_MS - 3_600_000));
    let token = format!("5.9.{:040}", 0);
    assert_eq!(since(&token), Ok(5));
    for token in ["5", "5.9.", "5.9.éééééééééééééééééééé"] {
        assert_eq!(since(token).unwrap_err().field, "page_token");
    }
}

#[test]
fn a_gap_that_nodes_noticed_at_different_times_is_listed_once() {
    let page = |ids: [&str; 2]| v1::SearchCallsResponse {
        gaps: Vec::from(ids.map(|id| v1::CallGap {
            id: id.to_owned(),
            ..v1::CallGap::default()
        })),
        ..v1::SearchCallsResponse::default()
    };
    let query = Query::new(v1::ListCallsRequest::default(), NOW_MS).unwrap();
    let pages = vec![
        page(["silent-a-412", "silent-b-412"]),
        page(["silent-a-413", "dropped-1"]),
        page(["silent-a-412", "dropped-2"]),
    ];
    let gaps = crate::merge(&query, pages).gaps;
    assert_eq!(
        Vec::from_iter(gaps.iter().map(|it| &*it.id)),
        ["dropped-1", "dropped-2", "silent-a-412", "silent-b-412"]
    );
}
