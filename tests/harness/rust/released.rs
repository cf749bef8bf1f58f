//! The fixtures of released builds in `tests/releases`, and their binaries.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use chancery_testing::skip;
use tempfile::TempDir;

use crate::chancery::Build;

/// A directory that has `<commit>/chancery` for each [`Release`].
const BINARIES: &str = "CHANCERY_RELEASED";

/// An earlier release whose binary is run in compatibility tests.
#[derive(Debug, Clone, Copy)]
pub struct Release {
    /// Its abbreviated hash.
    pub commit: &'static str,
    /// The newest cluster version that it supports.
    pub cluster_version: u32,
}

impl Release {
    /// The first release.
    pub const FIRST: Self = Self {
        commit: "9d3fb3d",
        cluster_version: 1,
    };
    /// The last release without gateways and the call log.
    pub const BEFORE_GATEWAYS: Self = Self {
        commit: "def14724",
        cluster_version: 11,
    };
    /// The last release without rules on operations, money budgets and OAuth accounts.
    pub const BEFORE_OPERATIONS: Self = Self {
        commit: "b7da7d17",
        cluster_version: 13,
    };
    /// Release 0.2.0. It lacks `--api-kind`, the rules for how much of a budget a call reserves,
    /// runs for people, and held calls.
    pub const V0_2_0: Self = Self {
        commit: "158392b8",
        cluster_version: 16,
    };
    /// Release 0.10.1, which does not link people's names to their identity provider accounts.
    pub const V0_10_1: Self = Self {
        commit: "eabbfc65",
        cluster_version: 20,
    };
    /// The latest release, 0.11.0. This constant changes with each release, so a test that relies
    /// on a release lacking a feature must use a fixed constant instead.
    pub const LATEST: Self = Self::V0_11_0;
    /// Release 0.11.0, the last in which each node has its own ES256 keys.
    pub const V0_11_0: Self = Self {
        commit: "5d12a0da",
        cluster_version: 22,
    };

    /// The release's binary. If it is missing, reports a skipped test and returns `None`.
    #[must_use]
    pub fn build(self) -> Option<Build> {
        let directory = std::env::var_os(BINARIES).filter(|path| !path.is_empty());
        let binary = directory.map(|path| Path::new(&path).join(self.commit).join("chancery"));
        let binary = binary.filter(|binary| binary.exists());
        if binary.is_none() {
            let commit = self.commit;
            skip(&format!(
                "there is no ${BINARIES}/{commit}/chancery: run `make released`"
            ));
        }
        binary.map(Build::at)
    }
}

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("releases")
}

/// The commit hashes of the releases that have a data fixture in `tests/releases`.
#[must_use]
pub fn commits() -> BTreeSet<String> {
    let commits: BTreeSet<String> = fs::read_dir(fixtures())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| file(name, "data.tar.gz").exists())
        .collect();
    assert!(commits.contains(Release::LATEST.commit), "{commits:?}");
    commits
}

/// The path of the fixture file `tests/releases/<commit>/<name>`.
#[must_use]
pub fn file(commit: &str, name: &str) -> PathBuf {
    fixtures().join(commit).join(name)
}

/// Extracts a released commit's data fixture into a temporary directory.
#[must_use]
pub fn unpack(commit: &str) -> TempDir {
    let home = tempfile::tempdir().unwrap();
    let unpacked = Command::new("tar")
        .arg("-xzf")
        .arg(file(commit, "data.tar.gz"))
        .current_dir(home.path())
        .status();
    assert!(unpacked.unwrap().success());
    home
}
