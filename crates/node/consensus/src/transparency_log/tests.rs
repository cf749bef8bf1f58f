//! The tree on a disk: what a node reads of it, also after a restart.

use chancery_authority::{Actor, Command, RecordsHead, RecordsTree};
use chancery_credential::{ClusterId, NodeNumber, Revision};
use chancery_transparency::{Head, TreeHead, consistency_path, inclusion_path, root};

use super::{TransparencyLog, Writer};
use crate::{
    history::{HistoryBounds, HistoryEntry},
    tests::history_fixture::TestHistory,
};

fn noted(history: &TestHistory, node: u64, records: u64) -> HistoryEntry {
    let entry = history.entry(Actor::Node(NodeNumber(node)), node, 0);
    HistoryEntry {
        command: Command::NoteRecords(RecordsHead {
            node: NodeNumber(node),
            cluster_id: ClusterId::default(),
            segment: 1,
            length: records * 100,
            records,
            hash: [1; 32],
            rollups: None,
            tree: Some(RecordsTree {
                first: records - 1,
                root: [2; 32],
                issuers: (1, 1),
            }),
        }),
        ..entry
    }
}

#[test]
fn only_accepted_issuance_log_heads_extend_the_tree() {
    let history = TestHistory::within(HistoryBounds::default());
    let tree = TransparencyLog::over(history.store.clone());
    let subtree = |level, index| tree.subtree(level, index);
    let tree_head = |size| root(size, subtree).map(|root| TreeHead { size, root });
    let mut writer = Writer::new(history.store.clone()).unwrap();
    let mut heads = vec![tree_head(0).unwrap()];
    for records in 1..=20 {
        let again = HistoryEntry {
            decided_at: Revision(0),
            ..noted(&history, 1, records)
        };
        let other = history.by_root(1, 10);
        let batch = [again, other, noted(&history, 1 + records % 2, records)];
        history.write(writer.rows(&batch));
        // Recreate the writer periodically, to simulate a restart.
        if records % 3 == 0 {
            writer = Writer::new(history.store.clone()).unwrap();
        }
        assert_eq!(tree.size().unwrap(), records);
        heads.push(tree_head(records).unwrap());
    }
    for (size, head) in (0..).zip(&heads) {
        assert_eq!(tree_head(size).unwrap(), *head, "what is signed stays");
        let path = consistency_path(size, 20, subtree).unwrap();
        assert!(heads[20].extends(head, &path), "{size}");
    }
    let mut of_second = Vec::new();
    let read = tree.heads_of(NodeNumber(2), |index, head: Head| {
        let path = inclusion_path(index, 20, subtree).unwrap();
        assert!(heads[20].has(head.leaf().as_bytes(), index, &path));
        of_second.push(head.records);
        head.records > 5
    });
    read.unwrap();
    assert_eq!(of_second, [19, 17, 15, 13, 11, 9, 7, 5]);
    assert!(tree_head(21).is_err());
}
