//! Sets `BUILD_COMMIT` to the abbreviated hash of the commit that is being built.
//!
//! Only the binary's crate has this script, so a new commit recompiles no library.

use std::{path::Path, process::Command};

/// `git archive` replaces the placeholder in this file with the commit hash (see `.gitattributes`).
const ARCHIVED_COMMIT: &str = include_str!("archived-commit.txt");

fn main() {
    println!("cargo::rerun-if-changed=archived-commit.txt");
    let commit = if ARCHIVED_COMMIT.starts_with('$') {
        checked_out_commit()
    } else {
        Some(ARCHIVED_COMMIT.to_owned())
    };
    let abbreviated = commit.as_deref().and_then(|hash| hash.get(..8));
    let abbreviated = abbreviated.unwrap_or("unknown");
    println!("cargo::rustc-env=BUILD_COMMIT={abbreviated}");
}

/// Returns the hash of `HEAD`, and tells Cargo to run this script again when `HEAD` moves.
fn checked_out_commit() -> Option<String> {
    // A copy of the sources may be inside an unrelated repository.
    if !Path::new("../../.git").exists() {
        return None;
    }
    for name in ["HEAD", "refs/heads", "reftable"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        // Cargo treats a missing file as changed in every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
