//! Finds the third-party programs that `make interop-tools` installs.

use std::path::PathBuf;

use crate::chancery::binary;

/// The path of an installed program or directory.
///
/// # Panics
/// When it is missing.
#[must_use]
pub fn tool(name: &str) -> PathBuf {
    let path = binary().with_file_name("../interop").join(name);
    assert!(
        path.exists(),
        "`{}` is missing: run the tests with `make test-all`, which installs it first",
        path.display()
    );
    path
}
