//! Changes files in directories that the program can write.

use std::{
    fs::{self, File},
    io::{self, ErrorKind, Write},
    os::unix::fs::PermissionsExt,
    path::Path,
    time::UNIX_EPOCH,
};

use crate::sys::fs::{open, path_of};

/// Acts on a path whose parents the program cannot swap for links meanwhile.
pub(super) fn in_place<T>(path: &Path, act: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let (parent, name) = path
        .parent()
        .zip(path.file_name())
        .ok_or(ErrorKind::InvalidInput)?;
    let parent = open(None, &parent.join("."))?;
    act(&path_of(&parent).join(name))
}

pub(super) fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let existing = path.symlink_metadata().ok().filter(fs::Metadata::is_file);
    let mode = existing.map_or(0o600, |file| file.permissions().mode());
    let staged = path.with_added_extension(unique("new"));
    create(&staged, content, mode)?;
    fs::rename(staged, path)
}

pub(super) fn create(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
    let mut file = File::create_new(path)?;
    file.set_permissions(fs::Permissions::from_mode(mode))?;
    file.write_all(content)?;
    file.sync_all()
}

/// A name that the program cannot take in advance.
pub(super) fn unique(prefix: &str) -> String {
    format!(
        "{prefix}-{:x}",
        UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos()
    )
}
