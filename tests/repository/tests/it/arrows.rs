//! Compares the dependencies between crates with the diagram in `ARCHITECTURE.md`: a crate depends
//! only on the crates that it may use, and a library that belongs to one crate is used in no other.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::Command,
};

use cargo_metadata::{Dependency, DependencyKind, Metadata};

use crate::tree::{metadata, root, table};

/// Pairs of a restricted library and a crate that may use it. No unlisted crate may use it.
const RESTRICTED_LIBRARIES: &[(&str, &str)] = &[
    ("clap", "cli"),
    ("parquet", "export"),
    ("rocksdb", "storage"),
    ("openraft", "consensus"),
    ("ed25519-dalek", "credential"),
    ("aws-lc-sys", "credential"),
    ("p256", "credential"),
    ("cryptoki", "keystore"),
    ("rustls-native-certs", "outbound"),
    // The proxy copies the system's roots into the trust stores of the program that it serves.
    ("rustls-native-certs", "proxy"),
];

/// Crates without I/O, clocks and random numbers.
const PURE: &[&str] = &[
    "credential",
    "revocation",
    "transparency",
    "authority",
    "activity",
];
/// Libraries that the crates in [`PURE`] must not use.
const IMPURE: &[&str] = &[
    "tokio",
    "rand",
    "getrandom",
    "chrono",
    "time",
    "rustix",
    "memmap2",
    "mio",
];

/// Whether only builds with `--cfg simulation` have this dependency.
fn is_simulated(dependency: &Dependency) -> bool {
    let target = dependency.target.as_ref().map(ToString::to_string);
    target.as_deref() == Some("cfg(simulation)")
}

/// The direct dependencies of each crate in `crates/`, without dev and simulation dependencies.
fn crates(metadata: &Metadata) -> BTreeMap<String, BTreeSet<String>> {
    metadata
        .workspace_packages()
        .into_iter()
        .filter_map(|package| {
            let crate_name = package.name.strip_prefix("chancery-")?.to_owned();
            let inside = package.manifest_path.starts_with(root().join("crates"));
            inside.then(|| {
                let normal = package
                    .dependencies
                    .iter()
                    .filter(|dependency| dependency.kind != DependencyKind::Development)
                    .filter(|dependency| !is_simulated(dependency));
                (
                    crate_name,
                    normal
                        .map(|dependency| dependency.name.to_string())
                        .collect(),
                )
            })
        })
        .collect()
}

#[test]
fn crates_have_only_their_allowed_workspace_dependencies() {
    let crates = crates(&metadata());
    let allowed: BTreeMap<String, BTreeSet<String>> =
        table("dependencies.toml").try_into().unwrap();
    assert_eq!(
        crates.keys().collect::<Vec<_>>(),
        allowed.keys().collect::<Vec<_>>(),
        "a crate was added or removed: change ARCHITECTURE.md and dependencies.toml"
    );
    for (crate_name, dependencies) in &crates {
        for other in dependencies
            .iter()
            .filter_map(|name| name.strip_prefix("chancery-"))
        {
            assert!(
                allowed[crate_name.as_str()].contains(other),
                "`{crate_name}` depends on `{other}`, which dependencies.toml does not allow"
            );
        }
    }
}

#[test]
fn restricted_libraries_are_used_only_by_their_listed_crates() {
    for (crate_name, dependencies) in crates(&metadata()) {
        for (library, owner) in RESTRICTED_LIBRARIES {
            assert!(
                RESTRICTED_LIBRARIES.contains(&(library, &crate_name))
                    || !dependencies.contains(*library),
                "`{library}` belongs to `{owner}`, and `{crate_name}` uses it"
            );
        }
    }
}

#[test]
fn pure_crates_use_no_io_clocks_or_random_numbers() {
    for (crate_name, dependencies) in crates(&metadata()) {
        for library in IMPURE {
            assert!(
                !PURE.contains(&crate_name.as_str()) || !dependencies.contains(*library),
                "`{crate_name}` is pure, and depends on `{library}`"
            );
        }
    }
}

/// If the end-to-end tests depended on server crates, every server change would recompile them.
#[test]
fn the_end_to_end_tests_depend_on_the_sdk_only() {
    let metadata = metadata();
    let crates = crates(&metadata);
    let allowed =
        ["client", "connection", "load", "testing", "tests"].map(|name| format!("chancery-{name}"));
    for package in metadata.workspace_packages() {
        if package.name != "chancery-tests" && package.name != "chancery-tools" {
            continue;
        }
        let ours = package.dependencies.iter().filter(|it| it.path.is_some());
        for name in ours.map(|dependency| &dependency.name) {
            assert!(
                allowed.contains(name)
                    || crates["client"].contains(name)
                    || name == "chancery-features",
                "`{}` depends on `{name}`: ask the binary, or move the test to tests/verification/internals",
                package.name
            );
        }
    }
}

#[test]
fn only_a_nodes_programs_need_raft_or_rocksdb() {
    // Unlike `cargo metadata`, `cargo tree` resolves only the features of the selected packages.
    let programs = ["client", "export", "gateway", "supervisor", "workload"];
    let tree = Command::new(env!("CARGO"))
        .args(["tree", "--edges", "no-dev", "--prefix", "none"])
        .args(programs.map(|name| format!("--package=chancery-{name}")))
        .output()
        .unwrap();
    let tree = String::from_utf8(tree.stdout).unwrap();
    assert!(tree.contains("chancery-sandbox v"), "{tree}");
    assert!(!tree.contains("openraft") && !tree.contains("rocksdb"));
}

#[test]
fn only_the_simulator_depends_on_the_bug_injection_crate() {
    for package in metadata().workspace_packages() {
        let mut names = package.dependencies.iter().map(|found| &found.name);
        assert!(
            package.name == "chancery-simulation" || !names.any(|name| name == "chancery-mutation"),
            "`{}` depends on the mistakes of the simulator",
            package.name
        );
    }
}
