//! The issuance log is read and archived while its node rotates and deletes segments.

use super::*;
use crate::{archive, files};

/// Calls `read` repeatedly during 30 rotations. `read` returns the last segment that it saw.
fn during_rotations(read: impl Fn(&TestNode) -> u64) {
    let node = TestNode::with(RecordLimits {
        segment_bytes: 300,
        ..RecordLimits::default()
    });
    let records = node.start(1, 1);
    for segment in 1..=30 {
        mint(records.recorder(), segment, 2);
        until("another segment was begun", || read(&node) > segment);
    }
    close(records);
}

fn last_of_intact(node: &TestNode) -> u64 {
    let report = node.verify();
    assert_eq!(report.damage, []);
    report.segments.last().unwrap().segment
}

/// Runs a process of the node, which writes two records to a new segment.
fn run(node: &TestNode, process: u64) {
    let records = node.start(process, 1);
    mint(records.recorder(), 6, 2);
    close(records);
}

#[test]
fn a_rotation_in_progress_is_not_reported_as_damage() {
    during_rotations(last_of_intact);
}

#[test]
fn an_archive_that_is_made_during_a_rotation_is_intact() {
    let to = TestNode::new();
    during_rotations(|node| {
        assert_eq!(archive(node.path(), to.path()).unwrap().missed, None);
        last_of_intact(&to)
    });
}

#[test]
fn segments_that_vanish_during_a_search_are_damage_unless_the_node_deleted_them() {
    for is_by_node in [true, false] {
        let mut node = TestNode::new();
        (1..=3).for_each(|process| run(&node, process));
        node.limits.keep_seconds = 0;
        let mut delete = |_| {
            if is_by_node && node.segment(2).exists() {
                run(&node, 4);
                until("the node deleted its old segments", || {
                    !node.segment(3).exists()
                });
            }
            files::remove(node.path(), 2).unwrap();
            ControlFlow::Continue(())
        };
        let damage = find(node.path(), &Filter::default(), &mut delete).unwrap();
        let damaged: Vec<_> = damage.iter().map(|it| it.segment).collect();
        assert_eq!(damaged, if is_by_node { vec![] } else { vec![2] });
    }
}

#[test]
fn an_unreachable_segment_of_an_archive_is_damage_although_the_node_deleted_its_own() {
    let (mut node, to) = (TestNode::new(), TestNode::new());
    (1..=3).for_each(|process| run(&node, process));
    archive(node.path(), to.path()).unwrap();
    node.limits.keep_seconds = 0;
    run(&node, 4);
    archive(node.path(), to.path()).unwrap();
    let report = to.verify();
    assert_eq!((report.damage.len(), report.deleted_through), (0, 3));
    fs::remove_file(to.segment(2)).unwrap();
    std::os::unix::fs::symlink("unmounted", to.segment(2)).unwrap();
    assert_eq!(to.verify().damage[0].segment, 2);
}

#[test]
fn an_archive_reports_that_it_missed_the_end_of_a_deleted_segment() {
    let (node, early, late) = (TestNode::new(), TestNode::new(), TestNode::new());
    let records = node.start(1, 1);
    archive(node.path(), early.path()).unwrap();
    mint(records.recorder(), 6, 2);
    close(records);
    archive(node.path(), late.path()).unwrap();
    run(&node, 2);
    files::remove(node.path(), 1).unwrap();
    let missed = |to: &TestNode| archive(node.path(), to.path()).unwrap().missed;
    assert_eq!((missed(&early), missed(&late)), (Some((1, 1)), None));
}
