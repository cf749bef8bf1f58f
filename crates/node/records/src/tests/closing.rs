//! What becomes of closed segments: they are compressed, and rolled up by the hour.

use std::collections::BTreeMap;

use super::*;
use crate::{Refused, archive, disk::Directory, files::is_plain, rollups, rollups::RollupWriter};

fn compressing() -> TestNode {
    TestNode::with(RecordLimits {
        segment_bytes: 64 << 10,
        ..RecordLimits::default()
    })
}

/// Three thousand records in several segments, all but the last compressed.
fn sealed() -> (TestNode, Vec<Found>) {
    let node = compressing();
    let records = node.start(1, 1);
    mint_slowly(records.recorder(), 8, 3_000);
    let last = node.verify().segments.last().unwrap().segment;
    assert!(last > 3);
    until("the closed segments were compressed", || {
        (1..last).all(|segment| !is_plain(node.path(), segment))
    });
    close(records);
    let found = node.find(&Filter::default());
    assert_eq!(found.len(), 3_000);
    (node, found)
}

#[test]
fn compressed_segments_are_readable_and_the_chain_continues_after_them() {
    let (node, _) = sealed();
    let directory = Directory::open(node.path()).unwrap();
    let on_disk: u64 = directory
        .segments()
        .unwrap()
        .iter()
        .map(|segment| segment.bytes)
        .sum();
    let whole: u64 = node
        .verify()
        .segments
        .iter()
        .map(|segment| segment.bytes)
        .sum();
    assert!(on_disk * 2 < whole, "{on_disk} of {whole}");
    let records = node.start(2, 1);
    mint(records.recorder(), 8, 10);
    close(records);
    assert_eq!(node.verify().damage, []);
    assert_eq!(node.find(&Filter::default()).len(), 3_010);
}

/// A flipped bit is reported as damage, unless it leaves the decompressed records unchanged.
#[test]
fn a_bit_flip_in_a_compressed_segment_is_detected_or_harmless() {
    let (node, found) = sealed();
    let path = crate::format::compressed_path(node.path(), 2);
    let sound = fs::read(&path).unwrap();
    for offset in (0..sound.len()).step_by(37) {
        let mut flipped = sound.clone();
        flipped[offset] ^= 1 << (offset % 8);
        fs::write(&path, &flipped).unwrap();
        let (read, damage) = search(node.path(), &Filter::default());
        let is_found = damage.iter().any(|damage| damage.segment == 2);
        assert!(is_found || read == found, "byte {offset}: {damage:?}");
    }
    fs::write(&path, &sound[..sound.len() / 2]).unwrap();
    assert_eq!(node.verify().damage[0].segment, 2);
}

/// The request totals in a node's rollups, by agent and refusal reason (`None` for mints).
fn summed(node: &TestNode) -> BTreeMap<(String, Option<String>), u64> {
    let mut all = BTreeMap::new();
    let mut add = |sum: &crate::HourlyRollupKey, requests: u64| {
        let key = (sum.agent.clone(), sum.refusal.clone());
        *all.entry(key).or_default() += requests;
    };
    assert_eq!(rollups(node.path(), &mut add).unwrap(), []);
    all
}

#[test]
fn rollups_keep_counts_per_agent_after_the_records_are_deleted() {
    let node = compressing();
    let records = node.start(1, 1);
    for agent in 1..=3 {
        mint_slowly(records.recorder(), agent, 1_000 * agent);
    }
    for _ in 0..7 {
        records.recorder().refused(Refused {
            agent: issued(2, 0).subject,
            audience: None,
            network: None,
            refusal: "NOT_GRANTED",
            at: 1_000,
        });
    }
    close(records);
    let name = |agent: u64| format!("spiffe://example.org/agent/{agent}");
    let expected = BTreeMap::from([
        ((name(1), None), 1_000),
        ((name(2), None), 2_000),
        ((name(2), Some("NOT_GRANTED".to_owned())), 7),
        ((name(3), None), 3_000),
    ]);
    assert_eq!(summed(&node), expected);

    // As after a full hour: the rollups are written, so the segments can be deleted.
    let through = node.verify().segments.last().unwrap().segment;
    let mut rollup_writer = RollupWriter::after_files(node.path(), NodeNumber(3)).unwrap();
    rollup_writer.add_all_now(through).unwrap();
    for segment in 1..=through {
        crate::files::remove(node.path(), segment).unwrap();
    }
    assert_eq!(summed(&node), expected);
    // A restarted process resumes after the existing rollups.
    let again = RollupWriter::after_files(node.path(), NodeNumber(3)).unwrap();
    assert_eq!(again.head(), rollup_writer.head());
}

#[test]
fn archiving_is_incremental_and_reports_missed_segments() {
    let (node, found) = sealed();
    let to = TestNode::new();
    let first = archive(node.path(), to.path()).unwrap();
    assert_eq!((first.missed, to.find(&Filter::default())), (None, found));
    let records = node.start(2, 1);
    mint(records.recorder(), 8, 10);
    close(records);
    let second = archive(node.path(), to.path()).unwrap();
    // The previous last segment and the new segment are copied.
    assert_eq!((second.segments, second.missed), (2, None));
    assert_eq!(to.verify().damage, []);
    assert_eq!(to.find(&Filter::default()).len(), 3_010);

    // Neither a new log of the same node nor a modified log may overwrite the archive.
    let anew = compressing();
    let records = anew.start(9, 1);
    mint(records.recorder(), 8, 10);
    close(records);
    let refused = |from: &Path| archive(from, to.path()).unwrap_err().kind();
    assert_eq!(refused(anew.path()), std::io::ErrorKind::AlreadyExists);
    assert_eq!(refused(to.path()), std::io::ErrorKind::AlreadyExists);
    let last = node.segment(node.verify().segments.last().unwrap().segment);
    let sound = fs::read(&last).unwrap();
    fs::write(&last, &sound[..sound.len() - 1]).unwrap();
    assert_eq!(refused(node.path()), std::io::ErrorKind::AlreadyExists);
    fs::write(&last, &sound).unwrap();
    assert_eq!(to.find(&Filter::default()).len(), 3_010);

    let late = TestNode::new();
    crate::files::remove(node.path(), 1).unwrap();
    assert_eq!(
        archive(node.path(), late.path()).unwrap().missed,
        Some((0, 1))
    );
}

#[test]
fn rollups_are_exact_while_retention_deletes_segments() {
    for rolled_up_before in [false, true] {
        let (node, _) = sealed();
        let mut rollup_writer = RollupWriter::after_files(node.path(), NodeNumber(3)).unwrap();
        if rolled_up_before {
            rollup_writer.add_all_now(1).unwrap();
        }
        let mut total = 0;
        let mut add = |_: &crate::HourlyRollupKey, requests: u64| {
            if total == 0 {
                rollup_writer.add_all_now(3).unwrap();
                (1..=2).for_each(|segment| crate::files::remove(node.path(), segment).unwrap());
            }
            total += requests;
        };
        assert_eq!(rollups(node.path(), &mut add).unwrap(), []);
        assert_eq!(total, 3_000);
    }
}

#[test]
fn an_inherited_log_expires_without_damage_and_keeps_its_rollups() {
    let (node, _) = sealed();
    let expected = summed(&node);
    let log = crate::InheritedLog {
        node: NodeNumber(3),
        directory: node.path().to_owned(),
    };
    log.write_receipt(&crate::Receipt {
        complete: true,
        time_ms: 1,
        peer_key: String::new(),
        is_pooled: false,
    })
    .unwrap();
    for through in [1, 2] {
        log.expire(through).unwrap();
        let to = TestNode::new();
        archive(node.path(), to.path()).unwrap();
        for report in [node.verify(), to.verify()] {
            assert_eq!((report.damage, report.deleted_through), (vec![], through));
        }
    }
    crate::files::remove(node.path(), 3).unwrap();
    assert_eq!(node.verify().damage[0].segment, 3);
    log.expire(100).unwrap();
    assert!(!log.has_segments().unwrap());
    assert_eq!(summed(&node), expected);
}

#[test]
fn missing_segments_of_an_inherited_log_are_damage_only_after_a_complete_handover() {
    let (node, _) = sealed();
    let heir = TestNode::new();
    let log = crate::InheritedLog::of(heir.path(), NodeNumber(3));
    for complete in [false, true] {
        let receipt = crate::Receipt {
            complete,
            time_ms: 1,
            peer_key: String::new(),
            is_pooled: false,
        };
        log.write_receipt(&receipt).unwrap();
        let file = crate::LogFile::Compressed(2);
        fs::copy(file.path(node.path()), file.path(&log.directory)).unwrap();
        let (found, damage) = search(&log.directory, &Filter::default());
        assert!(
            !found.is_empty() && damage.is_empty() != complete,
            "{damage:?}"
        );
    }
}
