//! Tests of whole logs, on seeded random reports.

mod files;
mod reading;
mod searches;

use std::path::Path;

use chancery_wire::v1;
use fastrand::Rng;
use prost::Message as _;

use crate::{Batch, CallLimits, CallLog, Query};

const NOW_MS: u64 = 1_800_000_000_000;

/// Call log limits that are small enough for a test to fill several segments.
fn limits() -> CallLimits {
    CallLimits {
        keep_bytes: Some(1 << 20),
        keep_seconds: 3_600,
        ..CallLimits::default()
    }
}

async fn open(directory: &Path) -> CallLog {
    let log = CallLog::open(directory, &limits(), 1).unwrap();
    log.maintain(NOW_MS).await;
    log
}

fn principal(rng: &mut Rng) -> String {
    format!("spiffe://test.example/agent-{}", rng.u8(..12))
}

/// A report with up to `tokens` entries. Some calls are late, and many share a millisecond.
fn report(rng: &mut Rng, sequence: u64, tokens: usize) -> v1::ReportCallsRequest {
    let time_ms = NOW_MS + 10 * sequence;
    let call = |rng: &mut Rng| v1::CallCount {
        time_ms: time_ms
            - if rng.u8(..200) == 0 {
                500
            } else {
                rng.u64(..15)
            },
        count: rng.u32(1..),
        tool: format!("tool-{}", rng.u8(..4)),
        outcome: rng.i32(1..=3),
        ..v1::CallCount::default()
    };
    let entry = |rng: &mut Rng| v1::TokenCalls {
        token: Some(v1::CallToken {
            audience: format!("https://service-{}.example", rng.u8(..3)),
            token_id: format!("token-{}", rng.u8(..30)),
            subject: principal(rng),
            actors: (0..rng.u8(..3)).map(|_| principal(rng)).collect(),
            instance: rng.u64(..),
        }),
        calls: (0..rng.u8(1..4)).map(|_| call(rng)).collect(),
    };
    v1::ReportCallsRequest {
        process: 7,
        sequence,
        time_ms,
        tokens: (0..rng.usize(1..=tokens)).map(|_| entry(rng)).collect(),
        dropped: if sequence.is_multiple_of(5) {
            sequence
        } else {
            0
        },
    }
}

fn batch(report: &v1::ReportCallsRequest) -> Batch {
    let report = v1::RecordCallsRequest::decode(&*report.encode_to_vec()).unwrap();
    let (id, encoded) = Batch::encode_report("service:ledger".to_owned(), &report);
    let batch = Batch::decode(encoded).unwrap();
    assert_eq!(batch.id(), id);
    batch
}

async fn append(log: &CallLog, report: &v1::ReportCallsRequest) {
    let encoded = batch(report).encode_to_vec().into();
    log.append(encoded, report.time_ms).await.unwrap();
}

/// All pages of a search of several nodes' logs, as one response.
fn list(logs: &[&CallLog], mut request: v1::ListCallsRequest) -> v1::ListCallsResponse {
    let mut all = v1::ListCallsResponse::default();
    loop {
        let query = Query::new(request.clone(), NOW_MS).unwrap();
        let pages = logs.iter().map(|log| log.find(&query).unwrap().page);
        let page = crate::without_details(crate::merge(&query, pages.collect()));
        assert!(page.records.len() <= query.page_size);
        all.records.extend(page.records);
        all.gaps.extend(page.gaps);
        if page.next_page_token.is_empty() {
            return all;
        }
        assert_ne!(page.next_page_token, request.page_token, "no progress");
        request.page_token = page.next_page_token;
    }
}

fn count(log: &CallLog) -> usize {
    let request = v1::ListCallsRequest {
        page_size: 2_000,
        ..v1::ListCallsRequest::default()
    };
    list(&[log], request).records.len()
}

fn records(report: &v1::ReportCallsRequest) -> usize {
    report.tokens.iter().map(|entry| entry.calls.len()).sum()
}
