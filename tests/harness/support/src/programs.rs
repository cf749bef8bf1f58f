//! Builds the programs that tests start.
//!
//! Cargo builds a binary only for the tests of its own package. The tests of other packages
//! therefore run `cargo build` themselves, so that they never start an outdated binary.

use std::{env, path::PathBuf, process::Command, sync::LazyLock};

use crate::repository_path;

/// The path of the `chancery` binary, which the first call brings up to date.
/// If `CHANCERY_BIN` is set, returns that path and builds nothing.
///
/// # Panics
/// If the binary does not compile.
#[must_use]
pub fn chancery_binary() -> PathBuf {
    static BINARY: LazyLock<PathBuf> = LazyLock::new(|| {
        if let Some(path) = env::var_os("CHANCERY_BIN").filter(|path| !path.is_empty()) {
            return path.into();
        }
        build("--bin", "chancery");
        profile_directory().join("chancery")
    });
    BINARY.clone()
}

/// Builds an example of the workspace, and returns the path of its executable.
///
/// # Panics
/// If the example does not compile.
#[must_use]
pub fn example_binary(name: &str) -> PathBuf {
    build("--example", name);
    profile_directory().join("examples").join(name)
}

/// The output directory of the running executable's Cargo profile, such as `target/debug`.
#[must_use]
pub fn profile_directory() -> PathBuf {
    let mut path = env::current_exe().unwrap();
    path.pop();
    if path.ends_with("deps") {
        path.pop();
    }
    path
}

/// Builds one target into [`profile_directory`]. Does nothing unless Cargo or nextest started this
/// process: a drill or a benchmark that is run directly uses the binaries beside it.
fn build(target_option: &str, name: &str) {
    let (Some(cargo), Some(_)) = (env::var_os("CARGO"), env::var_os("CARGO_MANIFEST_DIR")) else {
        return;
    };
    let directory = profile_directory();
    let profile = match directory.file_name().unwrap().to_str().unwrap() {
        "debug" => "dev",
        other => other,
    };
    let status = Command::new(cargo)
        .args(["build", "--workspace", target_option, name])
        .args(["--profile", profile, "--target-dir"])
        .arg(directory.parent().unwrap())
        .current_dir(repository_path(""))
        .status()
        .unwrap();
    assert!(status.success(), "`cargo build` failed for `{name}`");
}
