//! Every kind of file in a node's directory. A new kind has to be added here, and to the steps of
//! `rollback`, which shows that the latest release copes with it.

use std::{collections::BTreeSet, fs, path::Path};

/// The path pattern of each file that the rollback test has a node write. `#` is a number.
pub const KINDS: [&str; 24] = [
    "node.toml",
    "request.json",
    "admission.json",
    "peer.key",
    "server.key",
    "server.pem",
    "issuing-ca.key",
    "checkpoint.key",
    "sealing.key",
    "data.reached",
    "data/LOCK",
    "data/MARKER",
    "data/STARTS",
    "data/log.synced",
    "data/log/ROCKSDB",
    "data/state/INSTALLED",
    "data/state/#/ROCKSDB",
    "data/checkpoints/#/ROCKSDB",
    "records/#.seg",
    "records/#.seg.zst",
    "records/sums/#.sum.zst",
    "records/activity",
    "calls/#.calls",
    "calls/#.index",
];

/// The files that a node writes only at times, and that the latest release also writes.
const OCCASIONAL: [&str; 9] = [
    "calls/spending/#.totals",
    "data/ASSERTIONS",
    "data/ASSERTIONS.old",
    "data/SERVICES_AHEAD",
    "records/inherited/#/#.seg",
    "records/inherited/#/#.seg.zst",
    "records/inherited/#/download.tmp",
    "records/inherited/#/sums/#.sum.zst",
    "shared-keys/KEY.pem",
];

/// The files of a RocksDB database.
const ROCKSDB: [&str; 9] = [
    "#.log",
    "#.sst",
    "CURRENT",
    "IDENTITY",
    "LOCK",
    "LOG",
    "LOG.old.#",
    "MANIFEST-#",
    "OPTIONS-#",
];

/// The entries of [`KINDS`] that a stopped node has files of.
///
/// # Panics
/// When a file is of no known kind.
pub fn of_node(directory: &Path) -> BTreeSet<&'static str> {
    let (mut found, mut left) = (BTreeSet::new(), vec![directory.to_owned()]);
    while let Some(path) = left.pop() {
        if path.is_dir() {
            left.extend(
                fs::read_dir(path)
                    .unwrap()
                    .map(|entry| entry.unwrap().path()),
            );
            continue;
        }
        let kind = kind_of(path.strip_prefix(directory).unwrap().to_str().unwrap());
        match KINDS.into_iter().find(|known| *known == kind) {
            Some(known) => drop(found.insert(known)),
            None => assert!(
                OCCASIONAL.contains(&&*kind),
                "no test rolls back a node with `{kind}`"
            ),
        }
    }
    found
}

fn kind_of(path: &str) -> String {
    let mut kind: Vec<char> = (path.chars())
        .map(|character| {
            if character.is_ascii_digit() {
                '#'
            } else {
                character
            }
        })
        .collect();
    kind.dedup_by(|one, other| *one == '#' && *other == '#');
    let kind = String::from_iter(kind);
    match kind.rsplit_once('/') {
        Some(("shared-keys", name)) if name.ends_with(".pem") => "shared-keys/KEY.pem".to_owned(),
        Some((directory, name)) if directory != "data" && ROCKSDB.contains(&name) => {
            format!("{directory}/ROCKSDB")
        }
        _ => kind,
    }
}
