//! Reports a test that cannot run on this machine. `tests/harness/scripts/skip.sh` does the same for scripts.

use std::{env, fs::File, io::Write};

/// Reports that the running test, or a part of it, cannot run. Prints the reason, and appends it to
/// the file that `CHANCERY_SKIPS` names, which `make` prints at the end.
///
/// # Panics
/// With `CI=true`, where every test has to run.
#[track_caller]
pub fn skip(reason: &str) {
    let line = format!("{}: {reason}\n", crate::test_name());
    let is_ci = env::var_os("CI").is_some_and(|value| value == "true");
    assert!(!is_ci, "cannot skip with CI=true: {line}");
    eprint!("skipped: {line}");
    if let Some(path) = env::var_os("CHANCERY_SKIPS").filter(|path| !path.is_empty()) {
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(path)
            .unwrap();
        // One write, so that the lines of concurrent tests do not mix.
        file.write_all(line.as_bytes()).unwrap();
    }
}
