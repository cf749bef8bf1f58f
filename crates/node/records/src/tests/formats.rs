//! Segments of the first format are still read, and the log continues after them.

use super::*;
use crate::{
    Cause, Gap,
    files::is_plain,
    format::{SegmentEnd, SegmentHeader, Version, scopes_hash},
    next_head,
    read::Opening,
    rollups::{self, RollupWriter},
    segment::Beginning,
};

fn header(node: &TestNode, segment: u64) -> SegmentHeader {
    Opening::read(node.path(), segment).unwrap().header
}

#[test]
fn the_log_continues_after_a_segment_of_the_first_format() {
    let node = TestNode::with(RecordLimits::default());
    let stored = include_bytes!("../../../../../fuzz/corpus/segment/ok-closed");
    fs::write(node.segment(1), stored).unwrap();
    assert_eq!(header(&node, 1).version, Version::First);

    let records = node.start(2, 1);
    until("the closed segment was compressed", || {
        !is_plain(node.path(), 1)
    });
    mint(records.recorder(), 8, 1);
    close(records);
    assert_eq!(node.verify().damage, []);
    let found = node.find(&Filter::default());
    let scopes: Vec<_> = found.iter().map(|found| found.scope.as_deref()).collect();
    assert_eq!(scopes, [None, None, Some("ledger:read")]);
    assert_eq!(found[0].scope_sha256, [9; 32], "the hash that was stored");
    assert_eq!(found[2].scope_sha256, scopes_hash("ledger:read"));
}

#[test]
fn a_segment_that_is_closed_twice_is_rolled_up_once() {
    let node = TestNode::new();
    let records = node.start(1, 1);
    mint(records.recorder(), 8, 3);
    close(records);
    let mut rollup_writer = RollupWriter::after_files(node.path(), NodeNumber(3)).unwrap();
    rollup_writer.add(1).unwrap();
    rollup_writer.add_all_now(1).unwrap();
    let mut requests = 0;
    rollups::rollups(node.path(), &mut |_, more| requests += more).unwrap();
    assert_eq!(requests, 3);
}

/// Begins segment 2 as the first release does after a segment that it cannot read.
fn roll_back(node: &TestNode) {
    let beginning = Beginning {
        header: SegmentHeader {
            version: Version::First,
            segment: 2,
            previous: SegmentEnd::default(),
            records_before: 0,
            ..header(node, 1)
        },
        gap: Some(Gap {
            cause: Cause::Damage,
            records: 0,
            from_ms: 0,
            to_ms: 1,
            signing_keys: Vec::new(),
            torn_bytes: fs::metadata(node.segment(1)).unwrap().len(),
        }),
        deleted: None,
    };
    fs::write(node.segment(2), beginning.encode().0).unwrap();
}

#[test]
fn a_segment_that_a_downgraded_build_could_not_read_is_still_searched_and_verified() {
    let node = TestNode::new();
    let records = node.start(1, 1);
    mint(records.recorder(), 8, 5);
    close(records);
    roll_back(&node);
    let records = node.start(2, 1);
    let recorder = records.recorder().clone();
    mint(&recorder, 8, 1);
    close(records);

    let report = node.verify();
    assert_eq!((report.damage, report.records), (Vec::new(), 6));
    assert_eq!(report.gaps[0].1.cause, Cause::Rollback);
    assert_eq!(node.find(&Filter::default()).len(), 6);
    let head = next_head(
        node.path(),
        None,
        &recorder.head().unwrap(),
        &mut Default::default(),
        &|| true,
    );
    let head = head.unwrap().unwrap();
    assert_eq!((head.segment, head.records), (1, 5));
    assert!(head.tree.is_some(), "its mints can be proved");

    let sound = fs::read(node.segment(1)).unwrap();
    let mut flipped = sound.clone();
    flipped[sound.len() / 2] ^= 1;
    for changed in [&flipped[..], &sound[..sound.len() - 1]] {
        fs::write(node.segment(1), changed).unwrap();
        assert_eq!(node.verify().damage[0].segment, 1);
    }
    fs::remove_file(node.segment(1)).unwrap();
    assert_eq!(node.verify().damage[0].segment, 1);
}
