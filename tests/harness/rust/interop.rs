//! Finds the third-party programs that `make setup NAME=interop` installs.

use std::path::PathBuf;

use chancery_testing::profile_directory;

/// The path at which `make setup NAME=interop` installs `name`, whether or not it exists. The
/// target directory is found from the test executable's path, because the `chancery` binary under
/// test may be outside that directory.
#[must_use]
pub fn path(name: &str) -> PathBuf {
    let mut target = profile_directory();
    target.pop();
    if target.ends_with("optimized") {
        target.pop();
    }
    target.join("interop").join(name)
}

/// The path of an installed program or directory.
///
/// # Panics
/// When it is missing.
#[must_use]
pub fn tool(name: &str) -> PathBuf {
    let path = path(name);
    assert!(
        path.exists(),
        "`{}` is missing: run the tests with `make test-all`, which installs it first",
        path.display()
    );
    path
}
