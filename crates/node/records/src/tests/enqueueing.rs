//! Records from many threads: the file has every one that was taken, and no other.

use std::{collections::BTreeSet, sync::Barrier, thread};

use super::*;
use crate::SegmentState;

/// Four threads write a million records over several segments; a search finds all of one agent's.
#[test]
#[ignore = "under load or faults: make test-load"]
fn a_million_mints_are_all_recorded_and_searchable_by_agent() {
    const EACH: u64 = 250_000;
    const AGENTS: u64 = 100;
    let node = TestNode::with(RecordLimits {
        segment_bytes: 16 << 20,
        ..plain()
    });
    let records = node.start(1, 4);
    let recorder = records.recorder().clone();
    let sought = thread::scope(|scope| {
        let minters: Vec<_> = (0..4)
            .map(|_| {
                scope.spawn(|| {
                    let mut sought = Vec::new();
                    for _ in 0..EACH / AGENTS / 10 {
                        for agent in 0..AGENTS {
                            let ids = mint(&recorder, agent, 10);
                            if agent == 42 {
                                sought.extend(ids);
                            }
                        }
                    }
                    sought
                })
            })
            .collect();
        let sought = minters
            .into_iter()
            .flat_map(|minter| minter.join().unwrap());
        sought.collect::<BTreeSet<_>>()
    });
    close(records);

    let report = node.verify();
    assert_eq!((report.records, report.damage.len()), (4 * EACH, 0));
    assert_eq!(report.gaps, []);
    assert!(report.segments.len() > 3, "{}", report.segments.len());
    let found = node.find(&Filter {
        agent: Some("spiffe://example.org/agent/42".to_owned()),
        ..Filter::default()
    });
    assert_eq!(found.len() as u64, 4 * EACH / AGENTS);
    let found: BTreeSet<_> = found.into_iter().map(|found| found.id).collect();
    assert_eq!(found, sought);
}

/// A node stops while threads mint: the file has every record that was taken, and none that was
/// refused.
#[test]
fn after_shutdown_the_log_has_exactly_the_accepted_records() {
    for _ in 0..10 {
        let node = TestNode::new();
        let records = node.start(1, 3);
        let recorder = records.recorder().clone();
        let begin = Barrier::new(4);
        let taken: BTreeSet<TokenId> = thread::scope(|scope| {
            let minters: Vec<_> = (0..3)
                .map(|agent| {
                    let (begin, recorder) = (&begin, &recorder);
                    scope.spawn(move || {
                        begin.wait();
                        let mut taken = Vec::new();
                        loop {
                            let record = issued(agent, 1_000);
                            let id = record.id;
                            match recorder.record(record, WhenBehind::Refuse) {
                                Ok(()) => taken.push(id),
                                Err(RecordError::Full) => thread::yield_now(),
                                Err(why) => {
                                    assert_eq!(why, RecordError::Closed);
                                    return taken;
                                }
                            }
                        }
                    })
                })
                .collect();
            begin.wait();
            until("something was minted", || recorder.waiting() > 0);
            close(records);
            let taken = minters
                .into_iter()
                .flat_map(|minter| minter.join().unwrap());
            taken.collect()
        });
        let found = node.find(&Filter::default());
        let found: BTreeSet<_> = found.into_iter().map(|found| found.id).collect();
        assert_eq!(found, taken);
        let report = node.verify();
        assert_eq!(report.records, taken.len() as u64);
        assert_eq!((report.gaps, report.damage), (Vec::new(), Vec::new()));
    }
}

/// A record is written promptly, without a later record or a shutdown to flush it.
#[test]
fn a_record_is_in_the_file_while_the_node_runs() {
    let node = TestNode::new();
    let records = node.start(1, 1);
    let ids = mint(records.recorder(), 4, 3);
    until("the file had them", || {
        fs::exists(node.segment(1)).unwrap() && node.verify().records == 3
    });
    assert!(
        !records
            .recorder()
            .is_behind(chancery_machine::SystemClock::boot())
    );
    let report = node.verify();
    assert!(matches!(
        report.segments[0].ending,
        SegmentState::Open { .. }
    ));
    let found = node.find(&Filter::default());
    assert_eq!(found.iter().map(|found| found.id).collect::<Vec<_>>(), ids);
    close(records);
}

/// Shutdown waits for a mint that is enqueueing its record.
#[test]
fn shutdown_waits_for_an_enqueue_in_progress() {
    let node = TestNode::new();
    let records = node.start(1, 1);
    let recorder = records.recorder().clone();
    let queue = &recorder.queues()[0];
    until("a segment was begun", || {
        fs::exists(node.segment(1)).unwrap()
    });
    let enqueueing = queue.enter();
    recorder.close();
    let closed_ms = chancery_machine::SystemClock::wall_ms();
    until("the writer had looked since", || {
        let segment = node.verify().segments[0].clone();
        segment.ending == SegmentState::Closed || segment.as_of_ms > closed_ms
    });
    queue.push(issued(1, 1_000)).unwrap();
    drop(enqueueing);
    close(records);
    let report = node.verify();
    assert_eq!((report.records, report.gaps.len()), (1, 0));
    assert_eq!(report.segments[0].ending, SegmentState::Closed);
}

/// Somebody moves the records away while the node runs.
#[test]
fn a_node_whose_file_was_removed_begins_another_one() {
    let node = TestNode::new();
    let records = node.start(1, 1);
    mint(records.recorder(), 6, 3);
    until("they were in the file", || node.verify().records == 3);
    fs::remove_file(node.segment(1)).unwrap();
    until("another segment was begun", || {
        fs::exists(node.segment(2)).unwrap()
    });
    mint(records.recorder(), 6, 2);
    close(records);
    let report = node.verify();
    assert_eq!(
        (report.records, report.damage[0].segment),
        (2, 1),
        "{report:?}"
    );
}
