//! The format follows the cluster version, so that a node can be rolled back.

use super::*;
use crate::{
    Cause, Gap, Refused,
    files::is_plain,
    format::{Chain, Kind, Piece, SegmentEnd, SegmentHeader, Version},
    next_head,
    read::Opening,
    rollups::{self, RollupWriter},
    segment::Beginning,
};

fn start_at_version_1(node: &TestNode, process: u64) -> Records {
    let author = WriterIdentity {
        cluster_version: 1,
        ..author(process)
    };
    node.start_as(author, 1, &|_| Vec::new())
}

fn header(node: &TestNode, segment: u64) -> SegmentHeader {
    Opening::read(node.path(), segment).unwrap().header
}

/// Checks a segment as the first release reads it: format 1, seven kinds of frames and of names.
fn assert_first_format(node: &TestNode, segment: u64) {
    assert_eq!(header(node, segment).version, Version::First);
    let bytes = fs::read(node.segment(segment)).unwrap();
    let (mut input, mut chain, mut payload) = (bytes.as_slice(), Chain::START, Vec::new());
    while let Piece::Frame(kind) = chain.read(&mut input, &mut payload).unwrap() {
        assert!(kind as u8 <= Kind::Close as u8, "{kind:?}");
        let mut names = payload.as_slice();
        while let (Kind::Names, [name, high, low, rest @ ..]) = (kind, names) {
            assert!(*name <= 7, "a name of kind {name}");
            names = &rest[usize::from(u16::from_be_bytes([*high, *low]))..];
        }
    }
}

#[test]
fn the_first_format_is_written_uncompressed_until_the_cluster_version_is_raised() {
    let node = TestNode::with(RecordLimits::default());
    for process in 1..=2 {
        let records = start_at_version_1(&node, process);
        mint(records.recorder(), 8, 3);
        records.recorder().refused(Refused {
            agent: issued(8, 0).subject,
            audience: None,
            network: None,
            refusal: "NOT_GRANTED",
            at: 1_000,
        });
        close(records);
    }
    let records = start_at_version_1(&node, 3);
    for segment in 1..=3 {
        assert_first_format(&node, segment);
    }

    records.recorder().set_cluster_version(9);
    until("the closed segments were compressed", || {
        (1..=3).all(|segment| !is_plain(node.path(), segment))
    });
    mint(records.recorder(), 8, 1);
    close(records);
    assert_eq!(node.verify().damage, []);
    let found = node.find(&Filter::default());
    let scopes: Vec<_> = found.iter().map(|found| found.scope.as_deref()).collect();
    assert_eq!(scopes, [&[None; 6][..], &[Some("ledger:read")]].concat());
    assert_eq!(found[0].scope_sha256, found[6].scope_sha256);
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
    rollups::sums(node.path(), &mut |_, more| requests += more).unwrap();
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
            issuers: Vec::new(),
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
