//! A disk that accepts no writes: what mints do meanwhile, and that nothing is lost when it
//! recovers.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, Waker},
};

use chancery_machine::SystemClock;

use super::{
    faulty_disk::{Faults, FaultyDisk},
    *,
};
use crate::{
    Cause, disk::Directory, recover::NextSegment, start::start_on_disk, writer::BATCH_RECORDS,
};

const WAITING: u64 = 1_024;
/// Enough space for everything that can wait: a batch that was taken and not written, of at most 1
/// MiB, and the full queues.
const ROOM_FOR_ALL: u64 = 4 << 20;

pub(super) fn start_on(node: &TestNode, faults: &Arc<Faults>) -> Records {
    let disk = FaultyDisk {
        directory: Directory::open(node.path()).unwrap(),
        faults: faults.clone(),
    };
    let beginning = NextSegment {
        number: 1,
        ..NextSegment::default()
    };
    start_on_disk(
        disk,
        &node.limits,
        2,
        author(1),
        (beginning, Vec::new()),
        Arc::new(SystemClock::wall_ms),
        (),
    )
    .unwrap()
}

fn node() -> TestNode {
    TestNode::with(RecordLimits {
        waiting: WAITING,
        ..plain()
    })
}

fn is_behind(records: &Records) -> bool {
    records.recorder().is_behind(SystemClock::boot())
}

/// Mints until the queues are full. Returns how many records were taken.
fn mint_until_refused(recorder: &Recorder) -> u64 {
    let mut minted = 0;
    while recorder
        .record(issued(1, 1_000), WhenBehind::Refuse)
        .is_ok()
    {
        minted += 1;
    }
    minted
}

#[test]
fn in_refuse_mode_a_full_disk_refuses_mints_and_loses_no_accepted_record() {
    let (node, faults) = (node(), Faults::none());
    let records = start_on(&node, &faults);
    let recorder = records.recorder().clone();
    let mut minted = mint(&recorder, 1, 50).len() as u64;
    until("they were written", || {
        fs::exists(node.segment(1)).unwrap() && node.verify().records == 50
    });
    assert!(!is_behind(&records));

    // The disk fills up within a frame.
    faults.room.store(333, Ordering::SeqCst);
    minted += mint_until_refused(&recorder);
    until("the node was behind", || is_behind(&records));
    // The writer keeps what it could not write, and takes nothing more from the queues.
    until("a write was refused", || {
        faults.refused.load(Ordering::SeqCst) > 0
    });
    minted += mint_until_refused(&recorder);
    assert_eq!(recorder.waiting(), recorder.room(), "what waits is bounded");
    assert!(recorder.is_full());

    faults.room.store(u64::MAX, Ordering::SeqCst);
    until("it was not behind any more", || !is_behind(&records));
    minted += mint(&recorder, 1, 50).len() as u64;
    close(records);
    let report = node.verify();
    assert_eq!((report.damage, report.gaps), (Vec::new(), Vec::new()));
    assert_eq!(report.records, minted, "each token has its record");
}

#[test]
fn in_drop_mode_a_full_disk_drops_records_and_counts_them_exactly() {
    let (node, faults) = (node(), Faults::none());
    let records = start_on(&node, &faults);
    let recorder = records.recorder().clone();
    let mut minted = 0_u64;
    until_it_may_drop(&recorder);
    faults.room.store(1_000, Ordering::SeqCst);
    for _ in 0..10 * WAITING {
        recorder.record(issued(1, 1_000), WhenBehind::Drop).unwrap();
        minted += 1;
    }
    until("the node was behind", || is_behind(&records));
    faults.room.store(u64::MAX, Ordering::SeqCst);
    until("it was not behind any more", || !is_behind(&records));
    minted += mint(&recorder, 1, 50).len() as u64;
    close(records);

    let report = node.verify();
    assert_eq!(report.damage, []);
    let dropped: u64 = report.gaps.iter().map(|(_, gap)| gap.records).sum();
    assert!(dropped > 0);
    assert_eq!(
        report.records + dropped,
        minted,
        "each is there, or counted"
    );
    for (_, gap) in &report.gaps {
        assert_eq!((gap.cause, gap.is_exact()), (Cause::Dropped, true));
        assert_eq!(gap.signing_keys, [ISSUER]);
    }
}

/// Enables dropping, and waits until the log has recorded that records may be missing.
fn until_it_may_drop(recorder: &Recorder) {
    until("its first segment was begun", || !recorder.is_full());
    assert!(!recorder.may_drop(), "nobody has asked for it");
    recorder.expect_drops();
    until("records may be dropped", || recorder.may_drop());
}

/// While nothing can be written, dropped records are only counted in memory. The file says
/// beforehand how many there can be.
#[test]
fn the_gap_after_a_crash_covers_dropped_records() {
    const UNCOUNTED: u64 = 15_000;
    let (mut node, faults) = (node(), Faults::none());
    node.limits.uncounted = UNCOUNTED;
    let records = start_on(&node, &faults);
    let recorder = records.recorder().clone();
    until_it_may_drop(&recorder);
    faults.room.store(0, Ordering::SeqCst);
    let mut given = 0_u64;
    while recorder.record(issued(1, 1_000), WhenBehind::Drop).is_ok() {
        given += 1;
    }
    assert!(given >= UNCOUNTED, "{given}");
    let killed = node.copy();
    close(killed.start(2, 1));
    let report = killed.verify();
    assert_eq!(report.damage, []);
    let [(_, gap)] = &report.gaps[..] else {
        panic!("{:?}", report.gaps);
    };
    assert_eq!((gap.cause, gap.is_exact()), (Cause::Crash, false));
    let missing = given - report.records;
    assert!(missing <= gap.records, "{missing} are missing: {gap:?}");
    // The whole drop budget was used before mints were refused.
    assert!(missing >= UNCOUNTED, "{missing}");

    // Once the file counts the dropped records, as many more may be dropped.
    faults.room.store(u64::MAX, Ordering::SeqCst);
    until("records may be dropped again", || recorder.may_drop());
    close(records);
    let report = node.verify();
    assert_eq!(report.damage, []);
    let dropped: u64 = report.gaps.iter().map(|(_, gap)| gap.records).sum();
    assert_eq!(report.records + dropped, given);
}

/// The disk is full when the node starts, and when a segment ends.
#[test]
fn segment_creation_that_fails_on_a_full_disk_is_retried() {
    let faults = Faults::none();
    let node = TestNode::with(RecordLimits {
        segment_bytes: 1,
        ..node().limits
    });
    faults.room.store(10, Ordering::SeqCst);
    let records = start_on(&node, &faults);
    let recorder = records.recorder().clone();
    // Without a first segment, a crash would leave no trace, so all records are refused.
    let mut minted = mint_until_refused(&recorder);
    assert_eq!(minted, 0);
    until("the node was behind", || is_behind(&records));
    for _ in 0..3 {
        faults.room.store(ROOM_FOR_ALL, Ordering::SeqCst);
        until("there was room again", || !recorder.is_full());
        faults.room.store(0, Ordering::SeqCst);
        minted += mint_until_refused(&recorder);
        until("the node was behind", || is_behind(&records));
    }
    faults.room.store(u64::MAX, Ordering::SeqCst);
    close(records);
    let report = node.verify();
    assert_eq!((report.damage, report.gaps), (Vec::new(), Vec::new()));
    assert_eq!(report.records, minted);
    assert!(report.segments.len() > 1);
}

/// The data that a failed sync lost is written again.
#[test]
fn data_lost_by_a_failed_sync_is_rewritten() {
    let (node, faults) = (node(), Faults::none());
    let records = start_on(&node, &faults);
    let recorder = records.recorder().clone();
    mint(&recorder, 1, 100);
    faults.forgets.store(true, Ordering::SeqCst);
    until("it forgot", || faults.forgot.load(Ordering::SeqCst) > 0);
    mint(&recorder, 1, 100);
    faults.forgets.store(false, Ordering::SeqCst);
    close(records);
    let report = node.verify();
    assert_eq!((report.damage, report.gaps), (Vec::new(), Vec::new()));
    assert_eq!(report.records, 200);
}

/// A node on a full disk stops nevertheless; its next start records what is missing.
#[test]
fn shutdown_does_not_hang_on_a_full_disk() {
    let (node, faults) = (node(), Faults::none());
    let records = start_on(&node, &faults);
    let recorder = records.recorder().clone();
    mint(&recorder, 1, 10);
    until("they were written", || {
        fs::exists(node.segment(1)).unwrap() && node.verify().records == 10
    });
    faults.room.store(0, Ordering::SeqCst);
    mint(&recorder, 1, 7);
    close(records);
    close(node.start(2, 1));
    let report = node.verify();
    assert_eq!((report.damage.len(), report.records), (0, 10));
    let [(_, gap)] = &report.gaps[..] else {
        panic!("{:?}", report.gaps);
    };
    assert_eq!(
        (gap.cause, &gap.signing_keys[..]),
        (Cause::Crash, &[ISSUER][..])
    );
    assert!(gap.records >= 7);
}

/// The disk fails in every pass of the writer and accepts the repeated write in the next. Segments
/// are ended and synced nevertheless.
#[test]
fn segments_still_rotate_when_every_write_fails_once() {
    const SEGMENT_BYTES: u64 = 64 << 10;
    const MINTED: u64 = 40 * WAITING;
    let (mut node, faults) = (node(), Faults::none());
    node.limits.segment_bytes = SEGMENT_BYTES;
    let records = start_on(&node, &faults);
    let recorder = records.recorder().clone();
    until("its first segment was begun", || !recorder.is_full());
    faults.fails_once.store(true, Ordering::SeqCst);
    mint(&recorder, 1, MINTED);
    faults.fails_once.store(false, Ordering::SeqCst);
    close(records);
    let report = node.verify();
    assert_eq!((report.damage, report.gaps), (Vec::new(), Vec::new()));
    assert_eq!(report.records, MINTED);
    // The size of one batch, with its frame and names.
    let batch = BATCH_RECORDS * 110;
    for segment in &report.segments {
        assert!(segment.bytes <= SEGMENT_BYTES + batch, "{segment:?}");
    }
}

#[tokio::test]
async fn synced_returns_only_once_the_record_is_on_disk() {
    let (node, faults) = (node(), Faults::none());
    let records = start_on(&node, &faults);
    let recorder = records.recorder().clone();
    until("its first segment was begun", || !recorder.is_full());
    for count in 1..=3 {
        mint(&recorder, 1, 1);
        recorder.synced().await.unwrap();
        assert_eq!(node.copy().find(&Filter::default()).len(), count);
    }
    // What was synced already needs no other sync.
    recorder.synced().await.unwrap();
    faults.unsynced.store(true, Ordering::SeqCst);
    mint(&recorder, 1, 1);
    assert_eq!(recorder.synced().await, Err(RecordError::Unsynced));
}

#[tokio::test]
async fn nobody_waits_for_a_sync_while_the_disk_is_full() {
    let (node, faults) = (node(), Faults::none());
    let records = start_on(&node, &faults);
    let recorder = records.recorder().clone();
    until("its first segment was begun", || !recorder.is_full());
    let is_refused_at_once = || {
        let polled = pin!(recorder.synced()).poll(&mut Context::from_waker(Waker::noop()));
        polled == Poll::Ready(Err(RecordError::Unsynced))
    };
    faults.room.store(0, Ordering::SeqCst);
    mint(&recorder, 1, 1);
    until("the writer noticed the full disk", is_refused_at_once);
    faults.room.store(ROOM_FOR_ALL, Ordering::SeqCst);
    until("the writer recovered", || !is_refused_at_once());
    recorder.synced().await.unwrap();
}
