//! Tests `tests/harness/tiers/steps.py`, the script that runs the suites of `make test`.

use std::{fs, path::Path, process::Command};

use crate::tree::root;

/// `hangs` ignores SIGTERM, and keeps the output open for as long as it lives.
const MAKEFILE: &str =
    "fails:\n\t@false\nhangs:\n\t@trap '' TERM; tail -f /dev/null\nworks:\n\t@true\n";

/// Returns whether the run succeeded, and each step with its result.
fn run(name: &str, timeout: &str, steps: &str) -> (bool, Vec<String>) {
    let home = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    fs::create_dir_all(&home).unwrap();
    fs::write(home.join("Makefile"), MAKEFILE).unwrap();
    let output = Command::new(root().join("tests/harness/tiers/steps.py"))
        .current_dir(home)
        .args(steps.split(' '))
        .env("STEP_TIMEOUT", timeout)
        .env_remove("MAKEFLAGS")
        .env_remove("CHANCERY_JOURNAL")
        .output()
        .unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    let results = printed.lines().filter_map(|line| {
        let (result, _) = line.strip_prefix("<== ")?.split_once(" after ")?;
        Some(result.to_owned())
    });
    (output.status.success(), results.collect())
}

#[test]
fn a_failed_step_ends_the_run_except_after_keep_going() {
    for (steps, expected) in [
        (
            "keep-going fails works",
            &["fails: FAILED", "works: ok"][..],
        ),
        ("fails keep-going works", &["fails: FAILED"]),
    ] {
        let (has_succeeded, results) = run("failed-step", "1h", steps);
        assert_eq!(results, expected);
        assert!(!has_succeeded);
    }
}

#[test]
fn a_step_that_hangs_is_killed_with_its_descendants() {
    let (has_succeeded, results) = run("hanging-step", "1s", "hangs");
    assert_eq!(results, ["hangs: TIMEOUT"]);
    assert!(!has_succeeded);
}
