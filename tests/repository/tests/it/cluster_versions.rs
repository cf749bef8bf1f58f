//! The code knows two cluster versions: that of the previous release, and the current one. A test
//! of an older version is always true, so it has to be deleted together with its other branch.

use std::{fs, sync::LazyLock};

use regex_lite::Regex;

use crate::tree::{files, root};

const BOUNDS: &str = "crates/node/authority/src/bounds.rs";
/// The steps that bring older data to the oldest supported version.
const MIGRATION: [&str; 2] = [
    "crates/node/authority/src/cluster/migration.rs",
    "crates/node/consensus/src/migration/mod.rs",
];

/// Constants and comparisons that name a cluster version. The only group is its number.
static VERSIONS: LazyLock<[Regex; 4]> = LazyLock::new(|| {
    // A bare `version` may also be that of a file format, so it counts only in an inequality.
    let cluster = r"(?:[sS]tate(?:\.|::)version|self\.version\(|(?:cluster|knows|first)_version)";
    [
        r"const \w*(?:_SINCE|CLUSTER_VERSION\w*): u32 = (\d+)".to_owned(),
        format!(r"{cluster}[()]*\s*(?:[<>]=?|[=!]=)\s*(\d+)\b"),
        format!(r"\b(\d+)\s*(?:[<>]=?|[=!]=)\s*[\w.]*{cluster}"),
        r"\bversion\s*[<>]=?\s*(\d+)\b".to_owned(),
    ]
    .map(|pattern| Regex::new(&pattern).unwrap())
});

fn bound(name: &str) -> u32 {
    let text = fs::read_to_string(root().join(BOUNDS)).unwrap();
    let pattern = Regex::new(&format!(r"const {name}: u32 = (\d+);")).unwrap();
    pattern.captures(&text).unwrap()[1].parse().unwrap()
}

/// The constants and comparisons in `source` that name a version up to `oldest`.
fn obsolete(source: &str, oldest: u32) -> Vec<&str> {
    let found = VERSIONS.iter().flat_map(|it| it.captures_iter(source));
    found
        .filter(|it| it[1].parse().is_ok_and(|version: u32| version <= oldest))
        .map(|it| it.get(0).unwrap().as_str())
        .filter(|it| {
            !it.starts_with("const MIN_CLUSTER_VERSION:")
                && !it.starts_with("const CLUSTER_VERSION:")
        })
        .collect()
}

#[test]
fn a_release_adds_at_most_one_cluster_version() {
    let (oldest, newest) = (bound("MIN_CLUSTER_VERSION"), bound("CLUSTER_VERSION"));
    assert!(
        (oldest..=oldest + 1).contains(&newest),
        "raise MIN_CLUSTER_VERSION in {BOUNDS} to the last release's version before you add another"
    );
}

#[test]
fn only_the_migration_tests_for_a_version_that_every_cluster_has() {
    let (root, oldest) = (root(), bound("MIN_CLUSTER_VERSION"));
    let mut problems = Vec::new();
    for file in files(&root.join("crates")) {
        let name = file.strip_prefix(&root).unwrap().to_str().unwrap();
        if name.ends_with(".rs") && !MIGRATION.contains(&name) {
            let source = fs::read_to_string(&file).unwrap();
            let found = obsolete(&source, oldest).into_iter();
            problems.extend(found.map(|it| format!("{name}: {it}")));
        }
    }
    assert!(
        problems.is_empty(),
        "every cluster has version {oldest} or later, so delete these, and the code that only \
         older versions reach:\n{}",
        problems.join("\n")
    );
}

#[test]
fn obsolete_constants_and_comparisons_are_recognized() {
    for source in [
        "pub const POOLS_SINCE: u32 = 26;",
        "if self.state.version() < 2 {",
        "self.version()\n    >= 26",
        "read_state(State::version) >= 9",
        "status.cluster_version == 25",
        "4 <= state.version()",
        "if version > 1 {",
    ] {
        assert!(!obsolete(source, 26).is_empty(), "{source}");
    }
    for source in [
        "pub const JOBS_SINCE: u32 = 27;",
        "pub const MIN_CLUSTER_VERSION: u32 = 26;",
        "state.version() >= 27",
        "state.version() < MIN_CLUSTER_VERSION",
        "header.version != 1",
    ] {
        assert_eq!(obsolete(source, 26), [""; 0], "{source}");
    }
}
