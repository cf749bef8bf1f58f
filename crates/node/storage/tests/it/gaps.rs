//! Tests of what RocksDB does not report: writes that are missing in the middle of a database,
//! after damage to a manifest or a power loss with two write-ahead logs; and a record that it reads
//! forever.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::mpsc,
    thread,
    time::Duration,
};

use crate::fixture::{
    append, applied, crash_image, entries, files, flip_bit, member, open, purge, read_all, row, wal,
};
use chancery_storage::{Error, LogStore, StateStore};
use tempfile::TempDir;

const STATE: &str = "state/00000000000000000000";
const REVOKED: u8 = 1;
/// The index of the last log entry that [`after_two_runs`] writes.
const LAST: u64 = 5;

/// Logs and applies the entry `index`, which revokes a token of its own.
fn revoke(log: &LogStore, state: &StateStore, index: u64) {
    append(log, index..index + 1, 1);
    let revoked = row(REVOKED, &format!("token {index}"), "revoked");
    state.write(vec![revoked], applied(index)).unwrap();
}

/// Builds the directory of a node that ran twice, with its log purged through `purged`. The restart
/// and a checkpoint each wrote an SST file, and the last writes are only in the write-ahead logs.
fn after_two_runs(purged: Option<u64>) -> TempDir {
    let live = member();
    let (log, state) = open(live.path()).open_stores().unwrap();
    revoke(&log, &state, 0);
    revoke(&log, &state, 1);
    drop((log, state));
    let (log, state) = open(live.path()).open_stores().unwrap();
    revoke(&log, &state, 2);
    revoke(&log, &state, 3);
    state.checkpoint().unwrap();
    if let Some(purged) = purged {
        purge(&log, purged);
    }
    revoke(&log, &state, 4);
    revoke(&log, &state, LAST);
    live
}

fn copy(directory: &Path) -> TempDir {
    let copy = TempDir::new().unwrap();
    crash_image(directory, copy.path());
    copy
}

fn manifest(database: &Path) -> PathBuf {
    let current = fs::read_to_string(database.join("CURRENT")).unwrap();
    database.join(current.trim())
}

/// Where the records of a manifest or a write-ahead log begin. A header has four bytes of checksum,
/// two of length and one of type.
fn records(file: &Path) -> Vec<usize> {
    let bytes = fs::read(file).unwrap();
    let length = |at: usize| usize::from(u16::from_le_bytes([bytes[at + 4], bytes[at + 5]]));
    let next = |at: &usize| Some(at + 7 + length(*at)).filter(|next| *next < bytes.len());
    std::iter::successors(Some(0), next).collect()
}

/// Copies of a directory, in each of which one record of a database's manifest has a flipped bit
/// in its length, so that it seems to reach beyond the end of the file.
fn with_each_length_flipped(directory: &Path, database: &str) -> Vec<TempDir> {
    let flipped = |record: usize| {
        let damaged = copy(directory);
        flip_bit(
            &manifest(&damaged.path().join(database)),
            (record + 5) * 8 + 6,
        );
        damaged
    };
    let records = records(&manifest(&directory.join(database)));
    records.into_iter().map(flipped).collect()
}

/// The tables and write-ahead logs of a database.
fn data(database: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = [files(database, "sst"), files(database, "log")].concat();
    let read = |path: PathBuf| (path.clone(), fs::read(path).unwrap());
    paths.into_iter().map(read).collect()
}

/// Asserts that the state has every revocation through its applied index, and that the log has the
/// entries after it. Returns the number of revocations.
fn assert_is_whole(log: &LogStore, state: &StateStore) -> u64 {
    let next = state.applied().map_or(0, |applied| applied.index + 1);
    let found: Vec<_> = (state.scan(REVOKED).map(|row| row.unwrap().key)).collect();
    let revoked: Vec<_> = (0..next).map(|index| format!("token {index}")).collect();
    assert_eq!(found, revoked, "the state says that it has {next} entries");
    let rest = log.read(next..u64::MAX, usize::MAX).unwrap();
    assert_eq!(rest, entries(next..LAST + 1, 1));
    next
}

#[test]
fn a_state_with_a_damaged_manifest_rolls_back_to_before_the_gap() {
    let node = after_two_runs(None);
    let mut went_back = 0;
    for damaged in with_each_length_flipped(node.path(), STATE) {
        let Ok((log, state)) = open(damaged.path()).open_stores() else {
            continue;
        };
        let next = assert_is_whole(&log, &state);
        went_back += usize::from(next <= LAST);
        for index in next..=LAST {
            let revoked = row(REVOKED, &format!("token {index}"), "revoked");
            state.write(vec![revoked], applied(index)).unwrap();
        }
        drop((log, state));
        let (log, state) = open(damaged.path()).open_stores().unwrap();
        assert_eq!(assert_is_whole(&log, &state), LAST + 1);
    }
    assert!(went_back >= 2, "a start and a checkpoint wrote a table");
}

#[test]
fn a_state_whose_lost_writes_cannot_be_replayed_is_refused_and_left_unchanged() {
    let node = after_two_runs(Some(3));
    let mut gaps = 0;
    for damaged in with_each_length_flipped(node.path(), STATE) {
        let before = data(&damaged.path().join(STATE));
        match open(damaged.path()).open_stores() {
            Ok((log, state)) => assert_eq!(assert_is_whole(&log, &state), LAST + 1),
            Err(error) => {
                gaps += usize::from(error.to_string().contains("writes are missing"));
                assert_eq!(data(&damaged.path().join(STATE)), before, "{error}");
            }
        }
    }
    assert!(gaps >= 2, "a start and a checkpoint wrote a table");
}

#[test]
fn a_log_with_a_damaged_manifest_is_refused_and_left_alone() {
    let node = after_two_runs(None);
    let mut gaps = 0;
    for damaged in with_each_length_flipped(node.path(), "log") {
        let before = data(&damaged.path().join("log"));
        match LogStore::open(&open(damaged.path())) {
            Ok(log) => assert_eq!(read_all(&log), entries(0..LAST + 1, 1)),
            Err(error) => {
                assert!(matches!(error, Error::Corrupt { .. }), "{error}");
                gaps += usize::from(error.to_string().contains("writes are missing"));
                assert_eq!(data(&damaged.path().join("log")), before, "{error}");
            }
        }
    }
    assert!(gaps >= 1, "the last start wrote a table");
}

#[test]
fn a_power_loss_that_truncates_only_the_older_wal_loses_no_revocation() {
    let live = member();
    let (log, state) = open(live.path()).open_stores().unwrap();
    revoke(&log, &state, 0);
    assert_eq!(state.sync().unwrap(), Some(0));
    purge(&log, 0);
    revoke(&log, &state, 1);
    let older = wal(&live.path().join(STATE));
    let reached_the_disk = fs::metadata(&older).unwrap().len();
    revoke(&log, &state, 2);
    let before_the_flush = copy(&live.path().join(STATE));
    // RocksDB begins a new write-ahead log, and does not sync the old one.
    state.checkpoint().unwrap();
    for index in 3..=LAST {
        revoke(&log, &state, index);
    }

    // Simulate a power loss before the SST file is written, which truncates the older WAL.
    drop((log, state));
    let node = copy(live.path());
    let database = node.path().join(STATE);
    fs::remove_dir_all(&database).unwrap();
    crash_image(before_the_flush.path(), &database);
    let newer = wal(&live.path().join(STATE));
    fs::copy(&newer, database.join(newer.file_name().unwrap())).unwrap();
    let older = database.join(older.file_name().unwrap());
    let older = fs::File::options().write(true).open(older).unwrap();
    older.set_len(reached_the_disk).unwrap();

    let (log, state) = open(node.path()).open_stores().unwrap();
    assert_is_whole(&log, &state);
}

#[test]
fn a_state_whose_manifest_lost_the_newest_table_is_refused_and_left_unchanged() {
    let live = member();
    let (log, state) = open(live.path()).open_stores().unwrap();
    for index in 0..=LAST {
        revoke(&log, &state, index);
    }
    // Nothing is written after the table, so its loss leaves no gap.
    state.sync().unwrap();
    purge(&log, LAST);
    drop((log, state));
    let mut behind = 0;
    for damaged in with_each_length_flipped(live.path(), STATE) {
        let before = data(&damaged.path().join(STATE));
        if let Err(error) = open(damaged.path()).open_stores() {
            behind += usize::from(matches!(error, Error::StateBehindLog { .. }));
            assert_eq!(data(&damaged.path().join(STATE)), before, "{error}");
        }
    }
    assert!(behind >= 1);
}

#[test]
fn losing_writes_of_a_release_without_gap_detection_is_still_detected() {
    let live = member();
    let (log, state) = open(live.path()).open_stores().unwrap();
    append(&log, 0..1, 1);
    drop((log, state));
    // Write a row and the applied index directly, like a release without gap detection.
    let older = rocksdb::DB::open(&rocksdb::Options::default(), live.path().join(STATE)).unwrap();
    older.put(b"\x01\x01token 0", "revoked").unwrap();
    older.put(b"\0a", 0_u64.to_be_bytes()).unwrap();
    drop(older);

    let (log, state) = open(live.path()).open_stores().unwrap();
    for index in 1..=LAST {
        revoke(&log, &state, index);
    }
    assert_eq!(assert_is_whole(&log, &state), LAST + 1);
    drop((log, state));
    for damaged in with_each_length_flipped(live.path(), STATE) {
        if let Ok((log, state)) = open(damaged.path()).open_stores() {
            assert_is_whole(&log, &state);
        }
    }
}

#[test]
fn a_record_type_corrupted_to_recycled_fails_the_open_instead_of_hanging() {
    let node = after_two_runs(None);
    for database in ["log", STATE] {
        for file in [manifest, wal] {
            for record in records(&file(&node.path().join(database))) {
                let damaged = copy(node.path());
                flip_bit(&file(&damaged.path().join(database)), (record + 6) * 8 + 2);
                let (opened, outcome) = mpsc::channel();
                thread::spawn(move || opened.send(open(damaged.path()).open_stores().map(drop)));
                let outcome = outcome.recv_timeout(Duration::from_secs(60));
                let error = outcome.expect("the start does not end").unwrap_err();
                assert!(error.to_string().contains("invalid type"), "{error}");
            }
        }
    }
}

#[test]
fn a_state_of_many_tables_is_refused_when_any_of_them_is_missing() {
    let node = member();
    // Small tables in one level, which RocksDB opens only when it needs them.
    let mut options = rocksdb::Options::default();
    options.set_target_file_size_base(1 << 12);
    let raw = rocksdb::DB::open(&options, node.path().join(STATE)).unwrap();
    for number in 0..40 {
        raw.put([1, REVOKED, number], [number; 1 << 12]).unwrap();
        raw.flush().unwrap();
    }
    raw.compact_range(None::<&[u8]>, None::<&[u8]>);
    drop(raw);

    let tables = files(&node.path().join(STATE), "sst");
    assert!(tables.len() > 30, "{tables:?}");
    for table in tables {
        let damaged = copy(node.path());
        fs::remove_file(damaged.path().join(STATE).join(table.file_name().unwrap())).unwrap();
        let opened = open(damaged.path()).open_stores();
        assert!(matches!(opened, Err(Error::Corrupt { .. })), "{table:?}");
    }
}

#[test]
fn stray_files_in_a_database_directory_are_ignored() {
    let node = after_two_runs(None);
    for database in ["log", STATE] {
        let database = node.path().join(database);
        fs::create_dir(database.join("old.log")).unwrap();
        fs::write(database.join("MANIFEST-000005.bak"), [5; 100]).unwrap();
    }
    let (log, state) = open(node.path()).open_stores().unwrap();
    assert_eq!(assert_is_whole(&log, &state), LAST + 1);
}
