//! How long records are kept, and that the chain says which were deleted.

use std::sync::Arc;

use chancery_machine::SystemClock;

use super::*;
use crate::{
    disk::Directory,
    recover::{recover, set_end_times},
    start::start_on_disk,
};

fn small() -> TestNode {
    TestNode::with(RecordLimits {
        segment_bytes: 64 << 10,
        keep_bytes: Some(256 << 10),
        ..plain()
    })
}

#[test]
fn retention_deletes_the_oldest_segments_and_records_the_deletion() {
    let node = small();
    let records = node.start(1, 1);
    let mut minted = 0;
    until("a segment was begun", || {
        fs::exists(node.segment(1)).unwrap()
    });
    while fs::exists(node.segment(1)).unwrap() {
        mint_slowly(records.recorder(), 6, 500);
        minted += 500;
    }
    mint_slowly(records.recorder(), 6, 3_000);
    close(records);

    let report = node.verify();
    assert_eq!(report.damage, []);
    let first = report.segments[0].segment;
    assert!(first > 1);
    assert_eq!(report.deleted_through, first - 1);
    assert_eq!(report.records_before + report.records, minted + 3_000);
    let bytes: u64 = report.segments.iter().map(|segment| segment.bytes).sum();
    // A segment ends after the batch that exceeds its size.
    assert!(
        bytes <= node.limits.keep_bytes.unwrap() + (64 << 10),
        "{bytes}"
    );

    // A missing segment that the chain does not name as deleted is damage.
    fs::remove_file(node.segment(first)).unwrap();
    let damage = node.verify().damage;
    assert_eq!(damage[0].segment, first, "{damage:?}");
}

#[test]
fn expired_segments_are_also_deleted_at_startup() {
    let node = TestNode::new();
    for process in 1..=2 {
        let records = node.start(process, 1);
        mint(records.recorder(), 6, 2);
        close(records);
    }
    let mut node = node;
    node.limits.keep_seconds = 0;
    let records = node.start(3, 1);
    mint(records.recorder(), 6, 2);
    close(records);
    let report = node.verify();
    assert_eq!((report.damage.len(), report.deleted_through), (0, 2));
    assert_eq!((report.records_before, report.records), (4, 2));
}

/// A segment's age is the node's cumulative uptime since the segment ended.
#[test]
fn segments_expire_by_cumulative_uptime() {
    let node = TestNode::with(RecordLimits {
        keep_seconds: 3_600,
        ..plain()
    });
    for process in 1..=2 {
        let records = node.start(process, 1);
        mint(records.recorder(), 6, 2);
        close(records);
    }
    let goes_on_after = |process: u64, ran_ms: u64| {
        let directory = Directory::open(node.path()).unwrap();
        let mut kept = directory.segments().unwrap();
        let boot = author(process).boot;
        let mut next = recover(&directory, &kept, 0, boot, &|_| Vec::new()).unwrap();
        set_end_times(&directory, &mut kept, &next);
        next.uptime_ms += ran_ms;
        let found = (next, kept);
        start_on_disk(
            directory,
            &node.limits,
            1,
            author(process),
            found,
            Arc::new(SystemClock::wall_ms),
            (),
        )
        .unwrap()
    };
    close(goes_on_after(3, 3_000_000));
    assert_eq!(node.verify().deleted_through, 0);
    close(goes_on_after(4, 3_000_000));
    // Segment 2 is kept: its age counts from the start of segment 3, under an hour of uptime ago.
    let report = node.verify();
    assert_eq!((report.damage.len(), report.deleted_through), (0, 1));
    assert_eq!(report.records_before, 2);
}

/// An auditor who searches the last hour does not read the last year.
#[test]
fn a_search_skips_segments_outside_its_time_range() {
    let node = TestNode::new();
    for process in 1..=2 {
        let records = node.start(process, 1);
        mint(records.recorder(), 6, 2);
        close(records);
    }
    let mut bytes = fs::read(node.segment(1)).unwrap();
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    fs::write(node.segment(1), &bytes).unwrap();
    let in_an_hour = chancery_machine::SystemClock::wall_ms() / 1000 + 3_600;
    let since = |since| Filter {
        since: Some(since),
        ..Filter::default()
    };
    let (found, damage) = search(node.path(), &since(in_an_hour));
    assert_eq!((found, damage), (Vec::new(), Vec::new()));
    let (_, damage) = search(node.path(), &since(0));
    assert_eq!(damage[0].segment, 1);
    // Segments whose records are all later than the search are not read either.
    let until = |until| Filter {
        until: Some(until),
        ..Filter::default()
    };
    let (found, damage) = search(node.path(), &until(999));
    assert_eq!((found, damage), (Vec::new(), Vec::new()));
    let (_, damage) = search(node.path(), &until(1_000));
    assert_eq!(damage[0].segment, 1);
}
