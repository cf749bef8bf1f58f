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
pub(crate) const MAX_FILE_BYTES: u64 = 4 << 20;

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
    /// The location of each link on the way, and then the target.
    pub(crate) fn steps(&self) -> impl Iterator<Item = &PathBuf> {
        self.link_paths().chain([&self.path])
    }

    pub(crate) fn link_paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.links.iter().map(|(link, _)| link)
    }

    /// Whether a link in `directory` leads out of it.
    pub(crate) fn leaves(&self, directory: &Path) -> bool {
        !self.path.starts_with(directory)
            && self.link_paths().any(|link| link.starts_with(directory))
    }

    /// A name that cannot be read as a link is kept. Mounts follow no link, so they fail on a missed one.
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

/// Tells a file from one that has replaced it. It has no device number, which a reboot may change.
pub(crate) type Identity = Option<(u64, Option<SystemTime>)>;

pub(crate) fn identity(path: &Path) -> Identity {
    let file = path.symlink_metadata().ok()?;
    Some((file.ino(), file.created().ok()))
}

/// Reads a small regular file. It follows no link at the end, and never blocks on a FIFO.
pub fn read_regular(path: &Path) -> io::Result<Vec<u8>> {
    read_up_to(path, MAX_FILE_BYTES)
}

pub(crate) fn read_up_to(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_NOCTTY;
    let file = File::options().read(true).custom_flags(flags).open(path)?;
    let mut bytes = Vec::new();
    if file.metadata()?.is_file() && (file.take(limit).read_to_end(&mut bytes)? as u64) < limit {
        return Ok(bytes);
    }
    Err(io::Error::new(
        io::ErrorKind::InvalidData,
        "it is too large, or not a regular file",
    ))
}

pub(crate) fn is_executable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|metadata| metadata.is_file() && metadata.mode() & 0o111 != 0)
}

/// Whether a path is a directory, and not a link to one.
pub(crate) fn is_real_directory(path: &Path) -> bool {
    path.symlink_metadata()
        .is_ok_and(|metadata| metadata.is_dir())
}

/// The paths in a directory, or none if it cannot be read. [`crate::scan`] reports a shared
/// directory that cannot be read, unless the program cannot list it either.
pub(crate) fn children(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

/// The path with its last name in another case, if the file system takes both for the same file.
pub(crate) fn other_spelling(path: &Path) -> Option<PathBuf> {
    let name = path.file_name()?.to_str()?;
    let other = [name.to_uppercase(), name.to_lowercase()]
        .into_iter()
        .find(|other| other != name)?;
    let other = path.with_file_name(other);
    other.symlink_metadata().ok()?;
    let listed = children(path.parent()?).filter(|child| child == path || *child == other);
    (listed.count() < 2).then_some(other)
}

/// A path as one word of a shell command. The program may have chosen it.
pub(crate) fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    let is_plain = |letter: char| letter.is_alphanumeric() || "/._-+@".contains(letter);
    match text.chars().all(is_plain) {
        true => text,
        false => format!("'{}'", text.replace(['\'', '\\'], "?")),
    }
}

/// Limits a message that quotes paths, and removes its control characters.
pub(crate) fn printable(text: &str) -> String {
    const MAX_CHARS: usize = 600;
    text.chars()
        .filter(|letter| !letter.is_control())
        .take(MAX_CHARS)
        .collect()
}

/// The first few items, and the number of the others.
pub(crate) fn listed(items: impl IntoIterator<Item = String>, limit: usize) -> String {
    let mut items = items.into_iter();
    let text = Vec::from_iter(items.by_ref().take(limit)).join(", ");
    match items.count() {
        0 => text,
        more => format!("{text} and {more} more"),
    }
}
