//! Checks that the packaged binary and the benchmarks contain no test code. Cargo unifies the
//! features of all selected packages, so a release build with `--workspace` would include test-only
//! features.

use std::{collections::BTreeSet, fs, process::Command};

use crate::tree::root;

const PAUSED_TIME: &str = "tokio/test-util";
/// The Cargo features that add fixtures for tests, and for benchmarks that run part of a node
/// in-process.
const FIXTURES: [&str; 4] = [
    "chancery-consensus/prefill",
    "chancery-records/measured",
    "chancery-server-minting/test-support",
    "chancery-server-replica/test-support",
];

/// Returns the crates that Cargo builds for `selection`, such as `--workspace`, and their enabled
/// features in the form `crate/feature`.
fn features(selection: &str) -> BTreeSet<String> {
    let tree = Command::new(env!("CARGO"))
        .args(["tree", selection, "--edges=normal", "--prefix=none"])
        .arg("--format={p}|{f}|")
        .current_dir(root())
        .output()
        .unwrap();
    assert!(tree.status.success(), "{tree:?}");
    let mut features = BTreeSet::new();
    for line in String::from_utf8(tree.stdout).unwrap().lines() {
        let (Some((name, _)), Some(enabled)) = (line.split_once(' '), line.split('|').nth(1))
        else {
            continue;
        };
        features.insert(name.to_owned());
        features.extend(
            enabled
                .split_terminator(',')
                .map(|it| format!("{name}/{it}")),
        );
    }
    features
}

#[test]
fn the_packaged_binary_differs_from_the_tested_one_only_by_test_code() {
    let (packaged, tested) = (features("-pchancery-cli"), features("--workspace"));
    assert!(tested.contains(PAUSED_TIME) && !packaged.contains(PAUSED_TIME));
    assert!(!packaged.contains("chancery-testing") && !packaged.contains("chancery-fuzzing"));
    let is_of_the_binary = |feature: &&String| {
        let name = feature.split('/').next().unwrap();
        name.starts_with("chancery-") && packaged.contains(name)
    };
    let only_tested = tested.difference(&packaged).filter(is_of_the_binary);
    assert_eq!(
        only_tested.collect::<Vec<_>>(),
        FIXTURES,
        "chancery-cli must enable each feature that is tested, except for those of fixtures"
    );
}

#[test]
fn benchmarks_run_on_a_tokio_without_paused_time() {
    assert!(!features("-pchancery-benches").contains(PAUSED_TIME));
}

#[test]
fn the_minimal_server_changes_no_feature_of_the_packaged_binary() {
    let (minimal, packaged) = (features("-pchancery-minimal"), features("-pchancery-cli"));
    assert_eq!(
        Vec::from_iter(minimal.difference(&packaged)),
        ["chancery-minimal"]
    );
}

#[test]
fn every_release_build_selects_only_chancery_cli_or_only_chancery_benches() {
    for file in ["benches/tasks.sh", "deploy/package/binary.sh"] {
        let text = fs::read_to_string(root().join(file)).unwrap();
        let text = text.replace("\\\n", " ");
        let code = text.lines().map(|line| line.split('#').next().unwrap());
        let is_release = |line: &&str| line.contains("--release") || line.contains(" --bench ");
        let builds: Vec<_> = code.filter(is_release).collect();
        assert!(!builds.is_empty(), "{file} has no release build");
        for build in builds {
            let build = build.replace(" -p chancery-minimal", "");
            assert!(
                !build.contains("--workspace")
                    && build.matches(" -p ").count() == 1
                    && (build.contains("-p chancery-cli") || build.contains("-p chancery-benches")),
                "{file}: select one package in `{build}`"
            );
        }
    }
}
