//! Every kind of file in a node's directory. A new kind has to be added here, and to the steps of
//! `rollback`, which shows that the released builds cope with it.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

/// What the first release does with a kind of file. The latest release reads all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstRelease {
    /// The first release reads the file.
    Reads,
    /// The first release ignores the file and leaves it unchanged.
    Ignores,
    /// The first release would fail or lose data, so no node writes the file at cluster version 1.
    MustNotSee,
}
use FirstRelease::{Ignores, MustNotSee, Reads};

/// Each node file's path pattern (`#` is a number), and how the first release treats it.
pub const KINDS: [(&str, FirstRelease); 24] = [
    ("node.toml", Reads),
    ("request.json", Reads),
    ("admission.json", Reads),
    ("peer.key", Reads),
    ("server.key", Reads),
    ("server.pem", Reads),
    ("issuing-ca.key", Ignores),
    ("checkpoint.key", Ignores),
    ("lasting-issuers/KEY.pem", MustNotSee),
    ("data.reached", Ignores),
    ("data/LOCK", Reads),
    ("data/MARKER", Reads),
    ("data/STARTS", Reads),
    ("data/log.synced", Reads),
    ("data/log/ROCKSDB", Reads),
    ("data/state/INSTALLED", Reads),
    ("data/state/#/ROCKSDB", Reads),
    ("data/checkpoints/#/ROCKSDB", Reads),
    ("records/#.seg", Reads),
    ("records/#.seg.zst", MustNotSee),
    ("records/sums/#.sum.zst", Ignores),
    ("records/activity", Ignores),
    ("calls/#.calls", Ignores),
    ("calls/#.index", Ignores),
];

/// The path patterns of logs inherited from removed nodes. `handover` tests their rollback.
const INHERITED: [(&str, FirstRelease); 7] = [
    ("records/inherited/#/handover.json", Ignores),
    ("records/inherited/#/#.seg", Ignores),
    ("records/inherited/#/#.seg.zst", Ignores),
    ("records/inherited/#/#.expired", Ignores),
    ("records/inherited/#/sums/#.sum.zst", Ignores),
    ("calls/inherited/#/#.calls", Ignores),
    ("calls/inherited/#/#.index", Ignores),
];

/// The file in which a node remembers that a service had seen a later revision than the node's own
/// log contained. That suggests that the node's disk was reverted, so the node refuses to send
/// updates from that revision. Older releases ignore this file, like any unknown file in `data`.
const SERVICES_AHEAD: (&str, FirstRelease) = ("data/SERVICES_AHEAD", Ignores);

/// The files of recently used client assertions, which prevent replays after a restart.
const ASSERTIONS: [(&str, FirstRelease); 2] = [
    ("data/ASSERTIONS", Ignores),
    ("data/ASSERTIONS.old", Ignores),
];

/// The shared signing keys, which no node writes below cluster version 24.
const SHARED_KEYS: (&str, FirstRelease) = ("shared-keys/KEY.pem", MustNotSee);

/// The spending totals, which no node writes below cluster version 16.
pub const SPENDING: (&str, FirstRelease) = ("calls/spending/#.totals", MustNotSee);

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

/// The files of a node that does not run, each with its entry of [`KINDS`].
///
/// # Panics
/// When a file is of no known kind.
pub fn of_node(directory: &Path) -> BTreeMap<PathBuf, (&'static str, FirstRelease)> {
    let (mut found, mut left) = (BTreeMap::new(), vec![directory.to_owned()]);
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
        let known = KINDS
            .into_iter()
            .chain(INHERITED)
            .chain([SPENDING, SERVICES_AHEAD, SHARED_KEYS])
            .chain(ASSERTIONS)
            .find(|(known, _)| *known == kind);
        let known = known.unwrap_or_else(|| panic!("no test rolls back a node with `{kind}`"));
        found.insert(path, known);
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
        Some((directory @ ("lasting-issuers" | "shared-keys"), name)) if name.ends_with(".pem") => {
            format!("{directory}/KEY.pem")
        }
        Some((directory, name)) if directory != "data" && ROCKSDB.contains(&name) => {
            format!("{directory}/ROCKSDB")
        }
        _ => kind,
    }
}
