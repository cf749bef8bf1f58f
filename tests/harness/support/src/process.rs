//! Isolates a test that measures its process or changes global state.

use std::{env, process::Command};

/// The environment variable that marks a child process started to run a single test.
const CHILD: &str = "CHANCERY_TEST_IN_OWN_PROCESS";

/// Whether the running test has its process to itself. If not, this runs the test again in a new
/// process, and the caller has to return: `if !in_own_process() { return; }`.
///
/// # Panics
/// When the test fails in the new process.
#[must_use]
pub fn in_own_process() -> bool {
    let mode = env::var_os("NEXTEST_EXECUTION_MODE");
    if mode.is_some_and(|mode| mode == "process-per-test") || env::var_os(CHILD).is_some() {
        return true;
    }
    let output = Command::new(env::current_exe().unwrap())
        .args(["--exact", &crate::test_name(), "--include-ignored"])
        .env(CHILD, "1")
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && stdout.contains(" 1 passed;"),
        "{stdout}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    false
}
