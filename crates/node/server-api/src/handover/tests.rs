use std::{io::Write as _, path::Path};

use chancery_calls::CallLimits;
use chancery_credential::NodeNumber;
use chancery_machine::Disk;
use chancery_records::{Receipt, RecordLimits};
use chancery_wire::peer::{LogFile, log_file::Kind};

use super::{
    LogStore,
    removal::{Voter, has_enough_copies},
};

const REMOVED: NodeNumber = NodeNumber(1);
const DAY_MS: u64 = 86_400_000;

fn open(directory: &Path) -> LogStore {
    let calls = CallLimits {
        keep_bytes: Some(25),
        ..CallLimits::default()
    };
    LogStore::open(directory, NodeNumber(9), &RecordLimits::default(), &calls).unwrap()
}

fn contents(kind: Kind) -> Vec<u8> {
    match kind {
        Kind::Compressed => zstd::bulk::compress(&[1; 10], 0).unwrap(),
        _ => vec![1; 10],
    }
}

fn file(kind: Kind, number: u64, day: u64) -> LogFile {
    LogFile {
        kind: kind.into(),
        number,
        bytes: contents(kind).len() as u64,
        modified_ms: day * DAY_MS,
    }
}

fn install(store: &LogStore, file: LogFile) {
    let mut staged = store.stage(REMOVED, &file).unwrap();
    staged.write_all(&contents(file.kind())).unwrap();
    store.install(REMOVED, &file, &staged).unwrap();
}

#[test]
fn a_node_leaves_when_the_working_voters_and_a_majority_have_its_logs() {
    use Voter::{Copying, Done, Failed, Unreachable};
    let full = || Failed("full".to_owned());
    for (voters, expected) in [
        ([Done, Done, Copying], Ok(false)),
        ([Done, Done, Unreachable], Ok(true)),
        ([Done, Done, full()], Ok(true)),
        ([Done, Unreachable, Unreachable], Ok(false)),
        ([Done, Unreachable, full()], Err("full".to_owned())),
    ] {
        assert_eq!(has_enough_copies(&voters), expected, "{voters:?}");
    }
}

#[test]
fn a_copy_resumes_with_the_files_that_are_new_longer_or_compressed() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    let (plain, compressed) = (file(Kind::Segment, 1, 1), file(Kind::Compressed, 1, 1));
    install(&store, plain);
    let longer = LogFile { bytes: 11, ..plain };
    let missing = || store.missing(REMOVED, vec![plain, longer, compressed], 0);
    assert_eq!(missing().unwrap(), [longer, compressed]);
    install(&store, compressed);
    assert_eq!(missing().unwrap(), []);
    assert_eq!(store.list(REMOVED).unwrap(), [compressed]);
    let huge = LogFile {
        bytes: u64::MAX,
        ..plain
    };
    assert_eq!(
        store.stage(REMOVED, &huge).unwrap_err().kind(),
        std::io::ErrorKind::StorageFull
    );
}

#[test]
fn an_incomplete_receipt_replaces_a_complete_one_only_for_a_new_peer_key() {
    let directory = tempfile::tempdir().unwrap();
    for (complete, key, expected) in [
        (false, "a", false),
        (true, "a", true),
        (false, "a", true),
        (false, "b", false),
    ] {
        let receipt = Receipt {
            complete,
            time_ms: 1,
            peer_key: key.to_owned(),
            is_pooled: false,
        };
        open(directory.path())
            .add_receipt(REMOVED, receipt)
            .unwrap();
        assert_eq!(
            open(directory.path()).receipts()[&REMOVED].complete,
            expected
        );
    }
}

#[test]
fn copies_expire_by_their_original_age_and_exceed_the_size_limit_only_with_free_space() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path());
    // The clock was set back before the third segment.
    for (number, day) in [(1, 1), (2, 20), (3, 1), (4, 21), (5, 22)] {
        install(&store, file(Kind::Calls, number, day));
    }
    let kept = |day: u64, free| {
        store
            .apply_retention(
                day * DAY_MS,
                Disk {
                    free,
                    total: 1 << 40,
                },
            )
            .unwrap();
        Vec::from_iter(store.list(REMOVED).unwrap().iter().map(|file| file.number))
    };
    assert_eq!(kept(30, 1 << 39), [1, 2, 3, 4, 5]);
    assert_eq!(kept(32, 1 << 39), [2, 3, 4, 5]);
    assert_eq!(kept(32, 1 << 30), [4, 5]);
    assert!(kept(53, 1 << 39).is_empty());
}
