//! Wall clocks that are wrong, and are corrected: no record is deleted or hidden for that, or
//! reported with another time.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::SystemTime,
};

use chancery_machine::SystemClock;

use super::*;
use crate::start::start_with_clock;

const TEN_YEARS: Duration = Duration::from_secs(10 * 366 * 86_400);
const TEN_YEARS_MS: u64 = 10 * 366 * 86_400_000;

/// A wall clock that can be set.
#[derive(Clone)]
struct Wall(Arc<AtomicU64>);

impl Wall {
    fn at(ms: u64) -> Self {
        Self(Arc::new(AtomicU64::new(ms)))
    }

    fn right() -> Self {
        Self::at(SystemClock::wall_ms())
    }

    fn set(&self, ms: u64) {
        self.0.store(ms, Ordering::SeqCst);
    }

    fn ms(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}

/// Starts a process of the node on a machine with the clock `wall`.
fn process_by(node: &TestNode, process: u64, wall: &Wall) -> Records {
    let clock = wall.clone();
    let records = start_with_clock(
        node.path(),
        &node.limits,
        1,
        author(process),
        &|_| Vec::new(),
        Arc::new(move || clock.ms()),
        (),
    )
    .unwrap();
    until("its first segment was begun", || {
        !records.recorder().is_full()
    });
    records
}

/// Enqueues `count` records dated by `wall`, waits for the queues to drain, and returns their ids.
fn mint_by(wall: &Wall, records: &Records, count: u64) -> Vec<TokenId> {
    let mut ids = Vec::new();
    for _ in 0..count {
        let record = issued(6, wall.ms() / 1_000);
        ids.push(record.id);
        records
            .recorder()
            .record(record, WhenBehind::Refuse)
            .unwrap();
    }
    let recorder = records.recorder();
    until("the lanes were empty", || recorder.waiting() == 0);
    ids
}

/// The time, in Unix milliseconds, up to which the last segment claims to have every record.
fn complete_until_ms(node: &TestNode) -> u64 {
    node.verify().segments.last().unwrap().as_of_ms
}

/// A clock that is ten years ahead after a repair, or jumps there while the node runs, loses no
/// record; nor does correcting it.
#[test]
fn a_wrong_wall_clock_deletes_no_segments() {
    let node = TestNode::with(RecordLimits {
        keep_seconds: 3_600,
        segment_bytes: 2_000,
        ..plain()
    });
    let right = SystemClock::wall_ms();
    let clocks = [right, right + TEN_YEARS_MS, right, 0, right];
    for (process, begins) in (1..).zip(clocks) {
        let wall = Wall::at(begins);
        let records = process_by(&node, process, &wall);
        for jumps_to in [begins, right + TEN_YEARS_MS, right] {
            wall.set(jumps_to);
            let last = || node.verify().segments.last().unwrap().segment;
            let before = last();
            mint_by(&wall, &records, 30);
            until("another segment was begun", || last() > before);
        }
        close(records);
        // The files also look ten years old.
        let then = SystemTime::now() - TEN_YEARS;
        for segment in node.verify().segments {
            let path = node.segment(segment.segment);
            let file = fs::File::options().write(true).open(path).unwrap();
            file.set_modified(then).unwrap();
        }
    }
    let report = node.verify();
    assert_eq!((report.damage, report.deleted_through), (Vec::new(), 0));
    assert_eq!(report.records, 5 * 3 * 30);
    assert_eq!(report.gaps, []);
}

/// The clock went back to 1970 after yesterday's mints: an auditor still finds them.
#[test]
fn a_clock_that_was_set_back_hides_no_mint() {
    let node = TestNode::new();
    let (right, nineteen_seventy) = (Wall::right(), Wall::at(0));
    let mut minted = Vec::new();
    for (process, wall) in [(1, &right), (2, &nineteen_seventy)] {
        let records = process_by(&node, process, wall);
        minted.push(mint_by(wall, &records, 3));
        close(records);
    }
    let since = |since| Filter {
        since: Some(since),
        ..Filter::default()
    };
    let found = |filter: &Filter| -> Vec<_> {
        let found = node.find(filter);
        found.iter().map(|found| found.id).collect()
    };
    let an_hour_before = right.ms() / 1_000 - 3_600;
    assert_eq!(found(&since(an_hour_before)), minted[0]);
    // The mints of the wrong clock are found at the times that it gave them.
    let until = Filter {
        until: Some(3_600),
        ..Filter::default()
    };
    assert_eq!(found(&until), minted[1]);
}

/// Killed while the clock was ten years ahead, and started after it was corrected: the missing
/// records were enqueued before the present time.
#[test]
fn a_gap_starts_in_the_past_even_if_the_clock_was_ahead_at_the_crash() {
    let node = TestNode::new();
    let right = SystemClock::wall_ms();
    let wall = Wall::at(right);
    let records = process_by(&node, 1, &wall);
    mint_by(&wall, &records, 3);
    until("they were in the file", || node.verify().records == 3);
    wall.set(right + TEN_YEARS_MS);
    until("the clock's jump was in the file", || {
        complete_until_ms(&node) == right + TEN_YEARS_MS
    });
    let killed = node.copy();
    close(records);
    let now = right + 60_000;
    close(process_by(&killed, 2, &Wall::at(now)));
    let report = killed.verify();
    let [(_, gap)] = &report.gaps[..] else {
        panic!("{:?}", report.gaps);
    };
    // The gap runs from the last correct timestamp in the file to the future timestamp.
    assert_eq!(gap.from_ms, right);
    assert_eq!(gap.to_ms, right + TEN_YEARS_MS);

    // If the clock was ahead all the time, the gap has no lower limit.
    let node = TestNode::new();
    let ahead = Wall::at(right + TEN_YEARS_MS);
    let records = process_by(&node, 1, &ahead);
    let killed = node.copy();
    close(records);
    close(process_by(&killed, 2, &Wall::at(now)));
    let gap = &killed.verify().gaps[0].1;
    assert!(gap.from_ms <= now, "{gap:?}");
    assert!(gap.to_ms >= now, "{gap:?}");
}

/// The clock is corrected while the node runs and mints nothing: from then on the file has the
/// right time, and so has the gap after a crash.
#[test]
fn timestamps_follow_a_clock_that_is_set_back_while_the_node_runs() {
    let node = TestNode::new();
    let right = SystemClock::wall_ms();
    let wall = Wall::at(right + TEN_YEARS_MS);
    let records = process_by(&node, 1, &wall);
    mint_by(&wall, &records, 3);
    until("they were in the file", || node.verify().records == 3);
    wall.set(right);
    until("the file was complete up to now", || {
        complete_until_ms(&node) == right
    });
    let killed = node.copy();
    close(records);
    close(process_by(&killed, 2, &Wall::at(right + 1_000)));
    let gap = &killed.verify().gaps[0].1;
    assert_eq!((gap.from_ms, gap.to_ms), (right, right + 1_000));
}
