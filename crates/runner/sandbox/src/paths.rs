//! Resolves and reads paths that a program may have prepared.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Component, Path, PathBuf},
    time::SystemTime,
};

/// The kernel's limit.
const MAX_LINKS: usize = 40;
const MAX_FILE_BYTES: u64 = 4 << 20;

/// Where an absolute path leads. Nothing need exist there.
#[derive(Default)]
pub(crate) struct Resolved {
    pub(crate) path: PathBuf,
    /// The location and the content of each symbolic link on the way.
    pub(crate) links: Vec<(PathBuf, PathBuf)>,
}

pub(crate) fn resolve(path: &Path) -> Resolved {
    let mut resolved = Resolved::default();
    resolved.walk(path);
    resolved
}

impl Resolved {
    fn walk(&mut self, path: &Path) {
        for component in path.components() {
            match component {
                Component::CurDir => {}
                Component::ParentDir => drop(self.path.pop()),
                _ => self.path.push(component),
            }
            if self.links.len() < MAX_LINKS
                && let Ok(target) = fs::read_link(&self.path)
            {
                self.links.push((self.path.clone(), target.clone()));
                self.path.pop();
                self.walk(&target);
            }
        }
    }
}

/// Tells a file from one that has replaced it.
pub(crate) type Identity = Option<(u64, u64, Option<SystemTime>)>;

pub(crate) fn identity(path: &Path) -> Identity {
    let file = path.symlink_metadata().ok()?;
    Some((file.dev(), file.ino(), file.created().ok()))
}

/// Reads a small regular file. It follows no link at the end, and never blocks on a FIFO.
pub(crate) fn read_regular(path: &Path) -> io::Result<Vec<u8>> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_NOCTTY;
    let file = File::options().read(true).custom_flags(flags).open(path)?;
    let mut bytes = Vec::new();
    let is_valid = file.metadata()?.is_file()
        && (file.take(MAX_FILE_BYTES).read_to_end(&mut bytes)? as u64) < MAX_FILE_BYTES;
    is_valid
        .then_some(bytes)
        .ok_or_else(|| io::ErrorKind::InvalidData.into())
}

/// The paths in a directory, or none if it cannot be read.
pub(crate) fn children(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}
