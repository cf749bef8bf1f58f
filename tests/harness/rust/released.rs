//! The fixtures of released builds in `tests/releases`, and the latest release's binary.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use chancery_testing::skip;
use tempfile::TempDir;

use crate::chancery::Build;

/// A directory that has `<commit>/chancery` for the latest release.
const BINARIES: &str = "CHANCERY_RELEASED";

/// The commit of the latest release, 0.12.0.
pub const LATEST: &str = "41b1f43f";
/// The newest cluster version that the latest release supports.
pub const LATEST_CLUSTER_VERSION: u32 = 26;

/// The latest release's binary. If it is missing, reports a skipped test and returns `None`.
#[must_use]
pub fn latest() -> Option<Build> {
    let directory = std::env::var_os(BINARIES).filter(|path| !path.is_empty());
    let binary = directory.map(|path| Path::new(&path).join(LATEST).join("chancery"));
    let binary = binary.filter(|binary| binary.exists());
    if binary.is_none() {
        skip(&format!(
            "there is no ${BINARIES}/{LATEST}/chancery: run `make released`"
        ));
    }
    binary.map(Build::at)
}

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("releases")
}

/// The commits whose fixture in `tests/releases` has the file `name`.
#[must_use]
pub fn commits_with(name: &str) -> BTreeSet<String> {
    let commits: BTreeSet<String> = fs::read_dir(fixtures())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|commit| file(commit, name).exists())
        .collect();
    assert!(commits.contains(LATEST), "{commits:?}");
    commits
}

/// The path of the fixture file `tests/releases/<commit>/<name>`.
#[must_use]
pub fn file(commit: &str, name: &str) -> PathBuf {
    fixtures().join(commit).join(name)
}

/// Extracts the data of a release's single, cleanly stopped node into a temporary directory.
#[must_use]
pub fn unpack(commit: &str) -> TempDir {
    extract(&file(commit, "data.tar.gz"), &[])
}

/// Extracts one of a release's scenarios into a temporary directory.
#[must_use]
pub fn unpack_scenario(commit: &str, scenario: &str) -> TempDir {
    let archive = file(commit, "scenarios.tar.xz");
    extract(&archive, &["--strip-components=1", scenario])
}

fn extract(archive: &Path, arguments: &[&str]) -> TempDir {
    let home = tempfile::tempdir().unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xf").arg(archive).args(arguments);
    assert!(tar.current_dir(home.path()).status().unwrap().success());
    home
}
