//! Builds the programs that tests start.
//!
//! Cargo builds a binary only for the tests of its own package. The tests of other packages
//! therefore run `cargo build` themselves, so that they never start an outdated binary.

use std::{env, path::PathBuf, process::Command, sync::LazyLock};

use crate::repository_path;

/// The path of the optimized `chancery` binary, which the first call brings up to date.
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
        let directory = profile_directory();
        let Some(mut cargo) = cargo() else {
            return directory.join("chancery");
        };
        if !directory.ends_with("debug") {
            // This is a benchmark or another non-debug build. Build only `chancery-cli`, because a
            // build of the whole workspace would enable test-only Cargo features in the binary.
            build(cargo.args(["--package", "chancery-cli"]));
            return directory.join("chancery");
        }
        let target = directory.parent().unwrap();
        build(
            Command::new(repository_path("tests/harness/scripts/optimized.sh"))
                .args(["build", "--workspace", "--bin", "chancery"])
                .env("CARGO_TARGET_DIR", target),
        );
        target.join("optimized/debug/chancery")
    });
    BINARY.clone()
}

/// Builds an example of the workspace, and returns the path of its executable.
///
/// # Panics
/// If the example does not compile.
#[must_use]
pub fn example_binary(name: &str) -> PathBuf {
    if let Some(mut cargo) = cargo() {
        build(cargo.args(["--workspace", "--example", name]));
    }
    profile_directory().join("examples").join(name)
}

/// The output directory of the running executable's Cargo profile, such as `target/debug`.
#[must_use]
pub fn profile_directory() -> PathBuf {
    let mut path = env::current_exe().unwrap();
    path.pop();
    // Cargo keeps a test's executable in `build/PACKAGE/HASH/out`.
    match path.ancestors().nth(4) {
        Some(profile) if path.ends_with("out") => profile.to_owned(),
        _ => path,
    }
}

/// Returns a `cargo build` command that builds into [`profile_directory`].
///
/// Returns `None` unless Cargo or nextest started this process. A drill or a benchmark that is run
/// directly uses the existing binaries in its own directory.
fn cargo() -> Option<Command> {
    env::var_os("CARGO_MANIFEST_DIR")?;
    let directory = profile_directory();
    let profile = match directory.file_name().unwrap().to_str().unwrap() {
        "debug" => "dev",
        other => other,
    };
    let mut cargo = Command::new(env::var_os("CARGO")?);
    cargo
        .args(["build", "--profile", profile, "--target-dir"])
        .arg(directory.parent().unwrap());
    Some(cargo)
}

fn build(command: &mut Command) {
    let status = command.current_dir(repository_path("")).status().unwrap();
    assert!(status.success(), "{command:?} failed");
}
