//! Records in advance, sequential reads, spending totals and heads.

use std::{
    fs,
    path::Path,
    task::{Context, Waker},
    time::Duration,
};

use chancery_wire::v1::{self, CallOutcome};
use fastrand::Rng;
use prost::Message as _;
use tempfile::tempdir;

use super::{NOW_MS, append, batch, list, open, records, report};
use crate::{
    Batch, CallLog, Ledger, Query, Tail, TailPage, cursor::DAY_MS, files, merge_reads, read_log,
    segment_path, verify_heads,
};

const MINUTE: Duration = Duration::from_secs(60);

/// Reads to the end of the logs, saving and restoring the tail at every step.
fn drain(tail: &mut Tail, logs: &[&Path], now_ms: u64) -> TailPage {
    let mut all = TailPage::default();
    loop {
        let reads = logs
            .iter()
            .map(|it| read_log(it, &tail.request(), true).unwrap());
        let response = merge_reads(reads.collect(), now_ms);
        let has_more = response.has_more;
        let page = tail.advance(response, MINUTE);
        all.records.extend(page.records);
        all.gaps.extend(page.gaps);
        *tail = Tail::decode(&*tail.encode_to_vec()).unwrap();
        if !has_more {
            return all;
        }
    }
}

async fn store(log: &CallLog, sequence: u64, is_open: bool, calls: Vec<v1::DetailedCall>) {
    let token = Some(v1::CallToken {
        audience: "connection:api".to_owned(),
        subject: "spiffe://test.example/a".to_owned(),
        ..v1::CallToken::default()
    });
    let mut report = v1::RecordCallsRequest::default();
    (report.sequence, report.time_ms, report.is_open) = (sequence, NOW_MS, is_open);
    if !calls.is_empty() {
        report.tokens.push(v1::DetailedCalls { token, calls });
    }
    let (_, encoded) = Batch::encode_report("service:gateway".to_owned(), &report);
    log.append(encoded, NOW_MS).await.unwrap();
}

fn call(outcome: CallOutcome, fill: impl FnOnce(&mut v1::CallDetails)) -> v1::DetailedCall {
    let mut details = v1::CallDetails::default();
    fill(&mut details);
    v1::DetailedCall {
        time_ms: NOW_MS,
        count: 1,
        outcome: outcome.into(),
        details: Some(details),
        ..v1::DetailedCall::default()
    }
}

fn pending() -> v1::DetailedCall {
    call(CallOutcome::Accepted, |it| {
        (it.number, it.is_pending) = (1, true)
    })
}

#[tokio::test]
async fn a_tail_yields_the_records_of_a_search_once_despite_copies_and_a_late_node() {
    let (one, two, rng) = (
        tempdir().unwrap(),
        tempdir().unwrap(),
        &mut Rng::with_seed(1),
    );
    let logs = [
        open(one.path()).await,
        CallLog::open(two.path(), &super::limits(), 2).unwrap(),
    ];
    for sequence in 1..=40 {
        let report = report(rng, sequence, 150);
        for _ in 0..2 {
            append(&logs[rng.usize(..2)], &report).await;
        }
    }
    let tail = &mut Tail::new(0);
    let early = drain(tail, &[one.path()], NOW_MS);
    let late = drain(tail, &[one.path(), two.path()], NOW_MS + DAY_MS);
    assert_eq!(early.gaps.len() + late.gaps.len(), 8);
    let mut read = Vec::from_iter(
        early
            .records
            .into_iter()
            .chain(late.records)
            .map(|it| it.id),
    );
    let found = list(&[&logs[0], &logs[1]], v1::ListCallsRequest::default());
    let mut found = Vec::from_iter(found.records.into_iter().map(|it| it.id));
    read.sort();
    found.sort();
    assert_eq!(read, found);
}

#[tokio::test]
async fn a_batch_that_a_crash_has_cut_does_not_hide_its_retry() {
    let directory = tempdir().unwrap();
    let (path, tail) = (directory.path(), &mut Tail::new(0));
    let mut report = report(&mut Rng::with_seed(2), 1, 1);
    report.tokens = vec![report.tokens[0].clone(); 200];
    let log = open(path).await;
    append(&log, &report).await;
    log.close().await;
    let head = log.head().unwrap();
    assert_eq!(verify_heads(path, &[head]).unwrap(), (1, None));
    let file = fs::File::options().write(true).open(segment_path(path, 1));
    file.unwrap().set_len(head.length - 1).unwrap();
    fs::remove_file(files::index_path(path, 1)).unwrap();
    assert!(verify_heads(path, &[head]).unwrap().1.is_some());
    assert!(drain(tail, &[path], NOW_MS).records.is_empty());
    append(&open(path).await, &report).await;
    let page = drain(tail, &[path], NOW_MS);
    assert_eq!((page.records.len(), page.gaps.len()), (records(&report), 0));
}

#[tokio::test]
async fn a_deleted_segment_is_a_gap_only_if_it_was_not_read() {
    let directory = tempdir().unwrap();
    let (path, mut tails) = (directory.path(), [Tail::new(0), Tail::new(0)]);
    let log = open(path).await;
    for (sequence, tail) in (1..).zip(&mut tails) {
        store(&log, sequence, false, Vec::new()).await;
        drain(tail, &[path], NOW_MS);
    }
    log.close().await;
    store(&open(path).await, 3, false, Vec::new()).await;
    files::remove(path, 1).unwrap();
    assert_eq!(
        tails.map(|mut it| drain(&mut it, &[path], NOW_MS).gaps.len()),
        [1, 0]
    );
}

#[tokio::test]
async fn a_result_replaces_its_pending_record_in_either_order() {
    let refused = call(CallOutcome::Refused, |it| it.number = 1);
    for calls in [[pending(), refused.clone()], [refused, pending()]] {
        let directory = tempdir().unwrap();
        let log = open(directory.path()).await;
        for (sequence, call) in (1..).zip(calls) {
            store(&log, sequence, false, vec![call]).await;
        }
        let search = |outcome: CallOutcome| {
            let request = v1::ListCallsRequest {
                outcomes: vec![outcome.into()],
                ..v1::ListCallsRequest::default()
            };
            let query = Query::new(request, NOW_MS).unwrap();
            let mut records = log.find(&query).unwrap().page.records;
            records.retain(|it| query.matches(it));
            records
        };
        assert!(search(CallOutcome::Accepted).is_empty());
        let read = drain(&mut Tail::new(0), &[directory.path()], NOW_MS + DAY_MS);
        assert_eq!(read.records.len(), 1);
        assert_eq!(read.records, search(CallOutcome::Refused));
    }
}

#[tokio::test]
async fn a_reporter_that_vanishes_leaves_its_pending_calls_and_one_gap() {
    for is_open in [true, false] {
        let directory = tempdir().unwrap();
        let (log, mut tail) = (open(directory.path()).await, Tail::new(0));
        store(&log, 2, is_open, Vec::new()).await;
        store(&log, 1, true, vec![pending()]).await;
        let counts = [0, DAY_MS, 2 * DAY_MS].map(|later| {
            let page = drain(&mut tail, &[directory.path()], NOW_MS + later);
            (page.records.len(), page.gaps.len())
        });
        assert_eq!(counts, [(0, 0), (1, 0), (0, 0)]);
        assert_eq!(tail.clone().take_gaps().len(), usize::from(is_open));
        let gaps = (0..200).flat_map(|second| {
            drain(
                &mut tail,
                &[directory.path()],
                NOW_MS + 2 * DAY_MS + second * 1_000,
            )
            .gaps
        });
        assert_eq!(gaps.count(), usize::from(is_open));
        assert!(tail.take_gaps().is_empty());
    }
}

#[tokio::test]
async fn a_reporter_that_returns_after_an_outage_leaves_no_gap() {
    let directory = tempdir().unwrap();
    let (log, mut tail) = (open(directory.path()).await, Tail::new(0));
    let mut gaps_at = |later_ms| {
        drain(&mut tail, &[directory.path()], NOW_MS + later_ms)
            .gaps
            .len()
    };
    store(&log, 1, true, Vec::new()).await;
    assert_eq!([0, DAY_MS, DAY_MS + 5_000].map(&mut gaps_at), [0; 3]);
    store(&log, 2, false, Vec::new()).await;
    assert!((2..20).all(|day| gaps_at(day * DAY_MS) == 0));
}

#[tokio::test]
async fn totals_count_a_call_once_and_outlive_its_record_and_its_node() {
    let (directory, other) = (tempdir().unwrap(), tempdir().unwrap());
    let (path, later_ms) = (directory.path(), NOW_MS + 90 * DAY_MS);
    let log = open(path).await;
    let model_call = call(CallOutcome::Accepted, |it| {
        it.owners = vec!["one".to_owned(), "two".to_owned()];
        it.usage.get_or_insert_default().cost_nanodollars = Some(7);
    });
    for (sequence, now_ms) in [(1, NOW_MS), (1, NOW_MS), (2, later_ms)] {
        store(&log, sequence, false, vec![model_call.clone(), pending()]).await;
        let ledger = Ledger::open(path, NOW_MS).unwrap();
        ledger.advance(
            merge_reads(
                vec![read_log(path, &ledger.request(), true).unwrap()],
                now_ms,
            ),
            |_| false,
        );
        ledger.save(now_ms).unwrap();
    }
    let [old, new] = [path, other.path()].map(|it| Ledger::open(it, later_ms).unwrap());
    let read = |file: u64| fs::read(old.path(file)).unwrap();
    let wanted = |ledger: &Ledger, is_copy| {
        (ledger.files_to_adopt(&read(Ledger::STATE_FILE), is_copy)).unwrap()
    };
    assert_eq!(wanted(&new, true), [NOW_MS / DAY_MS]);
    for file in [NOW_MS / DAY_MS, Ledger::STATE_FILE] {
        assert!(new.adopt(file, &read(file)[1..]).is_err());
        new.adopt(file, &read(file)).unwrap();
    }
    assert_eq!([true, false].map(|it| wanted(&new, it).len()), [0, 1]);
    let mut request = v1::ListSpendingRequest::default();
    request.group_by.push("owner".to_owned());
    let sums = new.spending(&request);
    let groups = Vec::from_iter(
        sums.groups
            .iter()
            .map(|it| (&*it.owner, it.cost_nanodollars)),
    );
    assert_eq!(groups, [("one", 14), ("two", 14)]);
    assert_eq!(
        (sums.total.unwrap().cost_nanodollars, sums.has_gaps),
        (14, false)
    );

    let restored = tempdir().unwrap();
    for file in old.backup() {
        let (number, bytes) = file.unwrap();
        Ledger::restore(restored.path(), number, &bytes).unwrap();
    }
    let restored = Ledger::open(restored.path(), later_ms + DAY_MS).unwrap();
    assert_eq!(restored.spending(&request).groups, sums.groups);
    assert!(restored.spending(&request).has_gaps);
    request.until_ms = NOW_MS + DAY_MS;
    assert!(!restored.spending(&request).has_gaps);
}

#[tokio::test]
async fn closing_with_a_full_queue_still_syncs_and_indexes_the_log() {
    let directory = tempdir().unwrap();
    let log = open(directory.path()).await;
    let encoded = batch(&report(&mut Rng::with_seed(3), 1, 1)).encode_to_vec();
    let mut closing = Box::pin(log.close());
    {
        let (_stalled, context) = (log.catalog.write(), &mut Context::from_waker(Waker::noop()));
        for _ in 0..1_000 {
            let _ = Box::pin(log.append(encoded.clone().into(), NOW_MS))
                .as_mut()
                .poll(context);
        }
        assert!(closing.as_mut().poll(context).is_pending());
    }
    closing.await;
    assert!(files::index_path(directory.path(), 1).exists());
}

#[tokio::test]
async fn another_log_under_the_same_node_number_is_read_after_a_restore() {
    let (restored_ms, mut rng) = (NOW_MS - 600_000, Rng::with_seed(1));
    let (previous, restored) = (tempdir().unwrap(), tempdir().unwrap());
    // The previous cluster has kept running after the restore.
    let mut tail = Tail::new(0);
    let log = open(previous.path()).await;
    store(&log, 1, false, Vec::new()).await;
    drain(&mut tail, &[previous.path()], NOW_MS);
    let mut report = report(&mut rng, 2, 1);
    report.time_ms = restored_ms + 1;
    let log = open(restored.path()).await;
    append(&log, &report).await;

    tail.follow_restore(restored_ms);
    for is_original in [true, false] {
        let read = read_log(restored.path(), &tail.request(), is_original).unwrap();
        assert_eq!(read.reports.len(), 1, "{is_original}");
    }
}

#[test]
fn a_second_loss_of_a_node_number_is_another_gap() {
    let mut tail = Tail::new(0);
    let mut gaps = |lost_ms, read_ms| {
        let mut response = v1::ReadCallLogsResponse {
            read_until_ms: read_ms,
            ..Default::default()
        };
        response.gaps.push(v1::CallGap {
            id: "removed-102".to_owned(),
            time_ms: lost_ms,
            ..v1::CallGap::default()
        });
        tail.advance(response, MINUTE).gaps.len()
    };
    assert_eq!(
        [gaps(50, 10), gaps(50, 20), gaps(50, 60), gaps(90, 95)],
        [1, 0, 0, 1]
    );
}
