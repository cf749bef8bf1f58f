//! The binary reports which release and commit it was built from.
//!
//! Because this package has an integration test, `cargo test` builds the binary before any test runs.

#![cfg(test)]

use std::{path::Path, process::Command};

fn stdout(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn version_output_names_the_release_and_the_commit() {
    let chancery = env!("CARGO_BIN_EXE_chancery");
    let json = stdout(chancery, &["version", "--output", "json"]);
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    let version = env!("CARGO_PKG_VERSION");
    let commit = json["commit"].as_str().unwrap();
    assert_eq!(json["version"], version);
    assert_eq!(
        stdout(chancery, &["--version"]),
        format!("chancery {version} ({commit})\n")
    );
    if Path::new("../../.git").exists() {
        assert_eq!(stdout("git", &["cat-file", "-t", commit]), "commit\n");
    }
}
