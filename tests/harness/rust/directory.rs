//! Copies of directories that a running process may be using.

use std::{
    fs,
    io::{self, ErrorKind},
    path::Path,
};

/// Copies the regular files and subdirectories of `from`, with their permissions, to the new
/// directory `to`.
///
/// Clients and nodes save a file by renaming a temporary one. `cp -r` fails if that happens between
/// its listing and its copy; this function skips the temporary file.
pub fn copy(from: &Path, to: &Path) {
    copy_tree(from, to).unwrap_or_else(|error| panic!("cannot copy {}: {error}", from.display()));
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = fs::metadata(from)?;
    if metadata.is_file() {
        fs::copy(from, to)?;
    } else if metadata.is_dir() {
        fs::create_dir(to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            match copy_tree(&entry.path(), &to.join(entry.file_name())) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                result => result?,
            }
        }
        fs::set_permissions(to, metadata.permissions())?;
    }
    Ok(())
}
