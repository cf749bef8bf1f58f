//! Pins the on-disk format: the exact keys and values that the databases store. Changing the format
//! needs a migration.
//!
//! A test that starts a node from an earlier release's data would miss some format changes. For
//! example, a node still starts if it cannot find its vote or its committed index.

use std::{fs, path::Path};

use bytes::Bytes;
use chancery_storage::StateStore;
use rocksdb::{DB, IteratorMode, Options};

use crate::fixture::{append, applied, member, open, open_log, purge, row, vote};

/// Dumps a database as one `key = value` line per entry. A byte below 16 is shown as a hex digit in
/// angle brackets.
fn contents(database: &Path) -> Vec<String> {
    let text = |bytes: &[u8]| {
        String::from_iter(bytes.iter().map(|byte| match byte {
            0..16 => format!("<{byte:x}>"),
            _ => byte.escape_ascii().to_string(),
        }))
    };
    let database = DB::open_for_read_only(&Options::default(), database, false).unwrap();
    let pairs = database.iterator(IteratorMode::Start).map(Result::unwrap);
    pairs
        .map(|(key, value)| format!("{} = {}", text(&key), text(&value)))
        .collect()
}

const IDENTITY: &str =
    "<0>i = <7><7><7><7><7><7><7><7><7><7><7><7><7><7><7><7><0><0><0><0><0><0><0><3>";

#[test]
fn the_log_keeps_the_on_disk_format_of_earlier_releases() {
    let home = member();
    let log = open_log(home.path());
    vote(&log, "term 4");
    append(&log, 0..3, 1);
    log.save_committed(Bytes::from_static(b"id 2")).unwrap();
    purge(&log, 1);
    drop(log);
    let expected = [
        "<0>c = id 2",
        IDENTITY,
        "<0>n = <0><0><0><0><0><0><0><3>",
        "<0>p = <0><0><0><0><0><0><0><1>id 1",
        "<0>v = term 4",
        "<0>w<0><0><0><0><0><0><0><0> = ",
        "<0>w<0><0><0><0><0><0><0><4> = <0><0><0><0><0><0><0><3>",
        "<1><0><0><0><0><0><0><0><2> = entry 2 of term 1",
    ];
    assert_eq!(contents(&home.path().join("log")), expected);
}

#[test]
fn the_state_keeps_the_on_disk_format_of_earlier_releases() {
    let home = member();
    let state = StateStore::open(&open(home.path())).unwrap();
    let rows = vec![row(3, "key", "value")];
    state.write(rows, applied(7)).unwrap();
    state.sync().unwrap();
    drop(state);
    let children = fs::read_dir(home.path().join("state")).unwrap();
    let database = (children.map(|child| child.unwrap().path())).find(|path| path.is_dir());
    let expected = [
        "<0>a = <0><0><0><0><0><0><0><7>id 7",
        IDENTITY,
        "<0>w<0><0><0><0><0><0><0><0> = ",
        "<0>w<0><0><0><0><0><0><0><2> = <0><0><0><0><0><0><0><7>",
        "<1><3>key = value",
    ];
    assert_eq!(contents(&database.unwrap()), expected);
}
