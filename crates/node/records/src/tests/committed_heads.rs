//! Committed heads detect what the hash chain alone cannot: a rewritten chain and a truncated end.

use super::*;
use crate::{CommittedHead, RecordsHead, verify_against_heads};

/// Runs and stops a test node. Returns it with log heads that were sampled while it ran.
fn noted() -> (TestNode, Vec<CommittedHead>) {
    let node = TestNode::with(RecordLimits {
        segment_bytes: 8 << 10,
        ..plain()
    });
    let records = node.start(1, 1);
    let recorder = records.recorder().clone();
    let mut heads: Vec<RecordsHead> = Vec::new();
    for _ in 0..6 {
        let before = recorder.head().map_or(0, |head| head.records);
        mint(&recorder, 6, 50);
        until("its records were synced", || {
            recorder
                .head()
                .is_some_and(|head| head.records >= before + 50)
        });
        heads.extend(recorder.head());
    }
    close(records);
    heads.extend(recorder.head());
    assert!(heads.last().unwrap().segment > 2, "{heads:?}");
    let noted = |head| CommittedHead {
        head,
        at_ms: 1_800_000_000_000,
    };
    (node, heads.into_iter().map(noted).collect())
}

/// The length of the first frame.
fn header(segment: &[u8]) -> usize {
    let [_, a, b, c, ..] = *segment else {
        panic!("it is empty");
    };
    8 + u32::from_be_bytes([0, a, b, c]) as usize + 32
}

fn damage(node: &TestNode, heads: &[CommittedHead]) -> Vec<Damage> {
    verify_against_heads(node.path(), heads).unwrap().damage
}

#[test]
fn committed_heads_still_match_after_more_mints() {
    let (node, heads) = noted();
    let report = verify_against_heads(node.path(), &heads).unwrap();
    assert_eq!(
        (report.damage, report.heads_found),
        (vec![], heads.len() as u64)
    );
    let records = node.start(2, 1);
    mint(records.recorder(), 6, 50);
    close(records);
    assert_eq!(damage(&node, &heads), []);
}

#[test]
fn committed_heads_reveal_a_log_rewritten_with_a_valid_hash_chain() {
    let (node, heads) = noted();
    // Replace the log by another valid chain with the same node and number of records.
    let (forged, _) = noted();
    for segment in forged.verify().segments {
        let segment = segment.segment;
        fs::copy(forged.segment(segment), node.segment(segment)).unwrap();
    }
    assert_eq!(node.verify().damage, []);
    let damage = damage(&node, &heads);
    assert_eq!(damage[0].segment, 1, "{damage:?}");
    assert!(
        damage[0].what.contains("2027-01-15T08:00:00Z"),
        "{damage:?}"
    );
}

#[test]
fn committed_heads_reveal_a_truncation_that_the_hash_chain_does_not() {
    let (node, heads) = noted();
    let last = heads.last().unwrap().head;
    // Truncate the last segment to its header.
    let whole = fs::read(node.segment(last.segment)).unwrap();
    fs::write(node.segment(last.segment), &whole[..header(&whole)]).unwrap();
    assert_eq!(node.verify().damage, []);
    let cut = damage(&node, &heads);
    assert_eq!(cut.len(), 1, "{cut:?}");
    assert_eq!(cut[0].segment, last.segment);
    // Delete the last segment, and the closing frame of the previous segment.
    fs::remove_file(node.segment(last.segment)).unwrap();
    let before = fs::read(node.segment(last.segment - 1)).unwrap();
    fs::write(node.segment(last.segment - 1), &before[..header(&before)]).unwrap();
    assert_eq!(node.verify().damage, []);
    let cut = damage(&node, &heads);
    assert!(
        cut.iter().any(|damage| damage.segment == last.segment),
        "{cut:?}"
    );
}
