//! A process that was interrupted: the next one records what may be missing.

use std::sync::atomic::Ordering;

use super::{disk_faults::start_on, faulty_disk::Faults, *};
use crate::{
    Cause, SegmentState,
    power_loss::synced_by_marks_after,
    read::SegmentReader,
    writer::{BATCH_RECORDS, UNSYNCED_RECORDS},
};

/// Simulates `kill -9`: copies a running node's files once they contain `minted` records.
fn killed(minted: u64) -> TestNode {
    let node = TestNode::new();
    let records = node.start(1, 1);
    mint(records.recorder(), 6, minted);
    until("the records were in the file", || {
        fs::exists(node.segment(1)).unwrap() && node.verify().records == minted
    });
    let killed = node.copy();
    close(records);
    killed
}

/// Tries truncating the segment at every fifth byte after its header.
#[test]
fn a_restart_after_a_crash_records_a_gap_that_names_the_signing_keys() {
    let killed = killed(3);
    let whole = fs::read(killed.segment(1)).unwrap();
    let reader = SegmentReader::open(killed.path(), 1, u64::MAX).unwrap();
    let header = usize::try_from(reader.offset()).unwrap();
    for length in (header..=whole.len()).step_by(5) {
        let node = killed.copy();
        fs::write(node.segment(1), &whole[..length]).unwrap();
        let before = node.verify();
        assert!(matches!(
            before.segments[0].ending,
            SegmentState::Open { .. }
        ));
        let opened = |process| {
            assert_eq!(process, Some(1));
            vec![ISSUER, SigningKeyNumber(9)]
        };
        let again = node.start_after(2, 1, &opened);
        let minted = mint(again.recorder(), 6, 2);
        close(again);

        let report = node.verify();
        assert_eq!(report.damage, [], "{length} bytes");
        assert_eq!(report.records, before.records + 2);
        assert_eq!(report.segments[0].ending, SegmentState::Cut);
        let [(segment, gap)] = &report.gaps[..] else {
            panic!("{length} bytes: {:?}", report.gaps);
        };
        assert_eq!((*segment, gap.cause), (2, Cause::Crash));
        assert_eq!(gap.signing_keys, [ISSUER, SigningKeyNumber(9)]);
        assert!(gap.records >= node.limits.waiting && !gap.is_exact());
        assert!(gap.from_ms <= gap.to_ms && gap.from_ms > 0);
        let torn = match before.segments[0].ending {
            SegmentState::Open { torn_bytes } => torn_bytes,
            _ => 0,
        };
        assert_eq!(gap.torn_bytes, torn);
        let found = node.find(&Filter::default());
        assert_eq!(found.len() as u64, before.records + 2);
        assert_eq!(found.last().unwrap().id, minted[1]);
    }
}

#[test]
fn a_restart_after_a_clean_stop_has_no_gap() {
    let node = TestNode::new();
    for process in 1..=3 {
        let records = node.start(process, 1);
        mint(records.recorder(), 6, 2);
        close(records);
    }
    let report = node.verify();
    assert_eq!((report.records, report.segments.len()), (6, 3));
    assert_eq!((report.gaps, report.damage), (Vec::new(), Vec::new()));
}

/// The machine lost power, and its disk has zeros where it did not finish writing.
#[test]
fn trailing_zeros_mean_power_loss_after_a_reboot_and_volume_loss_otherwise() {
    let node = killed(3);
    let whole = fs::read(node.segment(1)).unwrap();
    fs::write(node.segment(1), [&whole[..], &[0; 5_000]].concat()).unwrap();
    let changed = node.copy();
    close(node.start_after_power_loss(2));
    let report = node.verify();
    assert_eq!(report.damage, []);
    assert_eq!(report.gaps[0].1.cause, Cause::PowerLoss);
    assert_eq!(report.gaps[0].1.torn_bytes, 5_000);
    assert_eq!(
        report.gaps[0].1.signing_keys,
        [ISSUER],
        "as its records say"
    );

    // Without a reboot, lost data means that the volume was detached.
    close(changed.start(2, 1));
    let report = changed.verify();
    assert_eq!(report.damage, []);
    assert_eq!(report.gaps[0].1.cause, Cause::VolumeLoss);
    assert_eq!(report.gaps[0].1.torn_bytes, 5_000);
}

/// Copies a node's log and zeroes 40 bytes of segment 1 at `at`, like an unfinished write.
fn with_a_hole(killed: &TestNode, at: usize) -> TestNode {
    let node = killed.copy();
    let mut bytes = fs::read(node.segment(1)).unwrap();
    bytes[at..at + 40].fill(0);
    fs::write(node.segment(1), &bytes).unwrap();
    node
}

/// Simulates killing a node whose `minted` records were all written, but none synced.
fn killed_unsynced(node: &TestNode, minted: u64) -> TestNode {
    let faults = Faults::none();
    faults.unsynced.store(true, Ordering::SeqCst);
    let records = start_on(node, &faults);
    for agent in 0..minted / 100 {
        mint(records.recorder(), agent, 100);
        let recorder = records.recorder();
        until("the lanes were empty", || recorder.waiting() == 0);
    }
    until("the records were in the file", || {
        node.verify().records == minted
    });
    let killed = node.copy();
    faults.unsynced.store(false, Ordering::SeqCst);
    close(records);
    killed
}

/// The unsynced records can be lost in several ways: the machine went down, or only the volume did,
/// and the file has holes or ends early.
#[test]
fn the_gap_covers_unsynced_records_however_they_were_lost() {
    const MINTED: u64 = 8_000;
    const WAITING: u64 = 1_024;
    let node = TestNode::with(RecordLimits {
        waiting: WAITING,
        ..plain()
    });
    let killed = killed_unsynced(&node, MINTED);
    let whole = fs::read(killed.segment(1)).unwrap();
    let reader = SegmentReader::open(killed.path(), 1, u64::MAX).unwrap();
    let header = usize::try_from(reader.offset()).unwrap();
    let truncated = &whole[..header + 50];
    let mut empty = whole.clone();
    empty[header..header + 2_048].fill(0);
    let lost: [(&[u8], bool, Cause); 4] = [
        (truncated, false, Cause::Crash),
        (truncated, true, Cause::PowerLoss),
        (&empty, false, Cause::VolumeLoss),
        (&empty, true, Cause::PowerLoss),
    ];
    for (left, went_down, cause) in lost {
        let node = killed.copy();
        fs::write(node.segment(1), left).unwrap();
        if went_down {
            close(node.start_after_power_loss(2));
        } else {
            close(node.start(2, 1));
        }
        let report = node.verify();
        assert_eq!(report.damage, [], "{cause:?}");
        let [(_, gap)] = &report.gaps[..] else {
            panic!("{cause:?}: {:?}", report.gaps);
        };
        assert_eq!((gap.cause, gap.is_exact()), (cause, false));
        let missing = MINTED - report.records;
        assert!(missing > WAITING + BATCH_RECORDS, "more than ever wait");
        assert!(gap.records >= missing, "{missing} are missing: {gap:?}");
        let room = WAITING + BATCH_RECORDS + UNSYNCED_RECORDS;
        assert!(gap.records <= room, "{gap:?}");
    }
}

/// After a power loss, any part of the unsynced data may be there.
#[test]
fn a_hole_in_unsynced_data_is_a_gap_that_counts_the_lost_records() {
    const MINTED: u64 = 400;
    let killed = killed_unsynced(&TestNode::new(), MINTED);
    let header = SegmentReader::open(killed.path(), 1, u64::MAX).unwrap();
    let (header, length) = (header.offset(), header.file_bytes());
    for at in [header, header + 9, (header + length) / 2, length - 45] {
        let hole = with_a_hole(&killed, usize::try_from(at).unwrap());
        let before = hole.copy();
        close(hole.start_after_power_loss(2));
        let report = hole.verify();
        assert_eq!(report.damage, [], "a hole at {at}");
        assert_eq!(report.segments[0].ending, SegmentState::Cut);
        let [(_, gap)] = &report.gaps[..] else {
            panic!("a hole at {at}: {:?}", report.gaps);
        };
        assert_eq!((gap.cause, gap.is_exact()), (Cause::PowerLoss, false));
        assert!(MINTED - report.records <= gap.records);
        assert!(at > header || report.records == 0);
        assert!(gap.torn_bytes >= 40);
        // Without a reboot, a partly zeroed sector means that somebody modified the file.
        close(before.start(2, 1));
        assert_eq!(before.verify().gaps[0].1.cause, Cause::Damage);
    }
}

/// No crash can explain the loss of data that a mark records as synced.
#[test]
fn a_hole_in_what_was_synced_is_damage() {
    let node = TestNode::new();
    let records = node.start(1, 1);
    mint(records.recorder(), 6, 100);
    let synced = || synced_by_marks_after(node.path(), 1, 1, 0).unwrap();
    until("a mark said that they were safe", || {
        synced() > 100 * 100 && node.verify().records == 100
    });
    let safe = usize::try_from(synced()).unwrap();
    let killed = node.copy();
    close(records);
    for at in [300, safe / 2, safe - 45] {
        let hole = with_a_hole(&killed, at);
        close(hole.start_after_power_loss(2));
        let report = hole.verify();
        assert_eq!(report.gaps[0].1.cause, Cause::Damage, "a hole at {at}");
        assert_eq!(report.damage[0].segment, 1, "a hole at {at}");
    }
    // Whole zeroed sectors of synced data are damage too, without a reboot.
    let node = killed.copy();
    let mut bytes = fs::read(node.segment(1)).unwrap();
    bytes[512..2_048].fill(0);
    fs::write(node.segment(1), &bytes).unwrap();
    close(node.start(2, 1));
    assert_eq!(node.verify().gaps[0].1.cause, Cause::Damage);
}

/// Somebody removed the whole directory, or it was lost.
#[test]
fn an_empty_log_begins_with_a_gap_if_the_node_had_signing_keys_before() {
    let node = TestNode::new();
    let opened = |process| {
        assert_eq!(process, None, "whichever it was");
        vec![SigningKeyNumber(9), ISSUER]
    };
    close(node.start_after(2, 1, &opened));
    let report = node.verify();
    assert_eq!(report.damage, []);
    let [(segment, gap)] = &report.gaps[..] else {
        panic!("{:?}", report.gaps);
    };
    assert_eq!((*segment, gap.cause), (1, Cause::Absent));
    assert_eq!(gap.signing_keys, [ISSUER, SigningKeyNumber(9)]);
    assert!(!gap.is_exact() && gap.to_ms > 0);
    // The gap is recorded once.
    close(node.start_after(3, 1, &|_| vec![ISSUER]));
    assert_eq!(node.verify().gaps.len(), 1);
}

/// Modifying a byte while the node is down does not turn damage into a gap.
#[test]
fn damage_is_still_reported_after_a_restart() {
    let node = killed(3);
    let mut bytes = fs::read(node.segment(1)).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(node.segment(1), &bytes).unwrap();
    close(node.start(2, 1));
    let report = node.verify();
    assert_eq!(report.gaps[0].1.cause, Cause::Damage);
    assert_eq!(report.damage[0].segment, 1, "{:?}", report.damage);
    assert_eq!(
        fs::read(node.segment(1)).unwrap(),
        bytes,
        "nothing is destroyed"
    );

    // A destroyed header also remains damage. The process that wrote the file is then unknown.
    let node = killed(3);
    fs::write(node.segment(1), b"gone").unwrap();
    let opened = |process| {
        assert_eq!(process, None);
        vec![ISSUER]
    };
    close(node.start_after(2, 1, &opened));
    assert_eq!(node.verify().gaps[0].1.signing_keys, [ISSUER]);
    let damage = node.verify().damage;
    assert!(
        damage.iter().any(|damage| damage.segment == 1),
        "{damage:?}"
    );
}
