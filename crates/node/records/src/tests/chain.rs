//! Verification detects every modification of the files.

use super::*;
use crate::SegmentState;

/// Builds a log of at least three closed segments, small enough to tamper with every byte.
fn three_segments() -> TestNode {
    let node = TestNode::with(RecordLimits {
        segment_bytes: 300,
        ..plain()
    });
    let records = node.start(1, 1);
    for segment in 1..=2 {
        mint(records.recorder(), segment, 2);
        until("another segment was begun", || {
            fs::exists(node.segment(segment + 1)).unwrap()
        });
    }
    close(records);
    let whole = node.verify();
    assert_eq!((whole.damage.len(), whole.records), (0, 4));
    node
}

/// Flips one bit of every byte of the first three segments.
#[test]
fn a_flipped_byte_is_found_wherever_it_is() {
    let node = three_segments();
    for segment in 1..=3 {
        let path = node.segment(segment);
        let sound = fs::read(&path).unwrap();
        for (offset, byte) in sound.iter().enumerate() {
            let mut flipped = sound.clone();
            flipped[offset] = byte ^ (1 << (offset % 8));
            fs::write(&path, &flipped).unwrap();
            let damage = node.verify().damage;
            assert!(!damage.is_empty(), "segment {segment}, byte {offset}");
            assert!(
                damage
                    .iter()
                    .any(|damage| { damage.segment == segment && damage.offset <= offset as u64 }),
                "segment {segment}, byte {offset}: {damage:?}"
            );
            let (_, damage) = search(node.path(), &Filter::default());
            assert!(!damage.is_empty(), "segment {segment}, byte {offset}");
        }
        fs::write(&path, &sound).unwrap();
    }
    assert_eq!(node.verify().damage, []);
}

#[test]
fn a_truncated_segment_is_reported_as_damaged_or_if_it_is_the_last_as_open() {
    let node = three_segments();
    let last = node.verify().segments.last().unwrap().segment;
    for segment in [1, 2, last] {
        let path = node.segment(segment);
        let sound = fs::read(&path).unwrap();
        for length in 0..sound.len() {
            fs::write(&path, &sound[..length]).unwrap();
            let report = node.verify();
            if segment < last {
                let damage = report.damage.iter();
                let here = damage.filter(|damage| damage.segment == segment).count();
                assert!(here > 0, "segment {segment}, {length} bytes");
            } else if report.damage.is_empty() {
                let ending = report.segments.last().unwrap().ending;
                assert!(
                    matches!(ending, SegmentState::Open { .. }),
                    "{length} bytes"
                );
            }
        }
        fs::write(&path, &sound).unwrap();
    }
    assert_eq!(node.verify().damage, []);
}

#[test]
fn bytes_appended_to_a_closed_segment_are_detected() {
    let node = three_segments();
    let last = node.verify().segments.last().unwrap().segment;
    for segment in [1, last] {
        let path = node.segment(segment);
        let sound = fs::read(&path).unwrap();
        fs::write(&path, [&sound[..], b"more"].concat()).unwrap();
        let damage = node.verify().damage;
        assert_eq!(damage[0].segment, segment, "{damage:?}");
        assert_eq!(damage[0].offset, sound.len() as u64);
        fs::write(&path, &sound).unwrap();
    }
}

#[test]
fn a_missing_segment_is_detected_even_if_it_is_the_last() {
    let node = three_segments();
    let last = node.verify().segments.last().unwrap().segment;
    for segment in [1, 2, last] {
        let path = node.segment(segment);
        let sound = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        let damage = node.verify().damage;
        assert!(!damage.is_empty(), "segment {segment}");
        fs::write(&path, &sound).unwrap();
    }
    // Two segments that swapped their places are damage, too.
    let (first, second) = (node.segment(1), node.segment(2));
    let (one, two) = (fs::read(&first).unwrap(), fs::read(&second).unwrap());
    fs::write(&first, two).unwrap();
    fs::write(&second, one).unwrap();
    assert!(!node.verify().damage.is_empty());
}

/// A segment of another chain does not fit, although it is valid in itself.
#[test]
fn a_segment_of_another_chain_is_reported_as_damage() {
    let (node, other) = (three_segments(), three_segments());
    fs::copy(other.segment(2), node.segment(2)).unwrap();
    assert!(!node.verify().damage.is_empty());
}

/// The files of two nodes in one directory are reported by `verify` and by `find`.
#[test]
fn a_segment_of_another_node_is_reported_as_damage() {
    let node = three_segments();
    let another = WriterIdentity {
        node: NodeNumber(4),
        ..author(1)
    };
    let other = TestNode::new();
    for process in 1..=2 {
        let author = WriterIdentity { process, ..another };
        close(other.start_as(author, 1, &|_| Vec::new()));
    }
    fs::copy(other.segment(2), node.segment(2)).unwrap();
    let (_, by_find) = search(node.path(), &Filter::default());
    for damage in [node.verify().damage, by_find] {
        let reported = |damage: &Damage| damage.what.contains("belongs to node 4, but the");
        assert!(damage.iter().any(reported), "{damage:?}");
    }
}

#[test]
fn a_read_error_names_the_file() {
    let node = three_segments();
    fs::remove_file(node.segment(2)).unwrap();
    fs::create_dir(node.segment(2)).unwrap();
    let error = verify(node.path()).unwrap_err().to_string();
    assert!(error.contains("00000000000000000002.seg"), "{error}");
}

/// While the node is down, only its next start can tell a power loss from damage.
#[test]
fn a_corrupt_open_segment_is_reported_with_advice_to_start_the_node() {
    let node = TestNode::new();
    let records = node.start(1, 1);
    mint(records.recorder(), 6, 3);
    until("they were in the file", || node.verify().records == 3);
    let killed = node.copy();
    close(records);
    let mut bytes = fs::read(killed.segment(1)).unwrap();
    bytes[300] ^= 1;
    fs::write(killed.segment(1), &bytes).unwrap();
    let damage = killed.verify().damage;
    assert!(damage[0].what.contains("start the node"), "{damage:?}");
}
