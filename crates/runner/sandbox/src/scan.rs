//! Searches shared directories for keys, sockets and git repositories.

use std::{
    fs::{self, DirEntry},
    io::{self, ErrorKind},
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use crate::{
    Error, Plan,
    error::Context,
    layout::{Layout, Mount},
    paths::read_regular,
};

/// How many levels are searched for secret files, which takes a system call for each file.
const SECRET_FILE_LEVELS: usize = 2;
const MAX_SECRET_BYTES: u64 = 16 << 10;
const SHALLOW_LEVELS: usize = 3;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Scope {
    Whole,
    Shallow,
    /// That many levels, in which everything that other users cannot read is secret.
    System(usize),
}

#[derive(Default)]
pub(crate) struct Found {
    pub(crate) secrets: Vec<PathBuf>,
    /// Sockets, FIFOs and devices, which work even on a read-only mount.
    pub(crate) endpoints: Vec<PathBuf>,
    pub(crate) git_directories: Vec<PathBuf>,
    /// Files and links named `.git`.
    pub(crate) git_pointers: Vec<PathBuf>,
    /// The first directory that could not be searched.
    pub(crate) error: Option<Error>,
}

impl Found {
    /// Searches `root`, except what the layout replaces or hides.
    pub(crate) fn search(&mut self, root: &Path, scope: Scope, layout: &Layout, plan: &Plan) {
        let (levels, is_system) = match scope {
            Scope::Whole => (usize::MAX, false),
            Scope::Shallow => (SHALLOW_LEVELS, false),
            Scope::System(levels) => (levels, true),
        };
        let mut pending = vec![(root.to_owned(), 1)];
        while let Some((directory, level)) = pending.pop() {
            let entries = list(&directory).at(&directory).unwrap_or_else(|error| {
                self.error.get_or_insert(error);
                Vec::new()
            });
            let names: Vec<_> = entries.iter().map(DirEntry::file_name).collect();
            let has = |name: &str| names.iter().any(|it| it == name);
            let mut lists = plan.secret_directories.iter();
            if lists.any(|list| list.iter().all(|name| has(name))) {
                self.secrets.push(directory.clone());
            }
            if has("HEAD") && (has("objects") && has("refs") || has("commondir")) {
                self.git_directories.push(directory);
            }
            for (entry, name) in entries.iter().zip(&names) {
                let Ok(kind) = entry.file_type() else {
                    continue;
                };
                if name == ".git" && !kind.is_dir() {
                    self.git_pointers.push(entry.path());
                } else if kind.is_symlink() {
                    // Its target is searched where it is shared.
                } else if is_system && layout.mounts.contains_key(&entry.path()) {
                    // It is shared or replaced on purpose.
                } else if is_system && entry.metadata().is_ok_and(|it| it.mode() & 0o005 == 0) {
                    self.secrets.push(entry.path());
                } else if kind.is_dir() {
                    let path = entry.path();
                    let is_shared = layout.mounts.get(&path).is_none_or(Mount::is_shared);
                    pending.extend((level < levels && is_shared).then_some((path, level + 1)));
                } else if !kind.is_file() {
                    self.endpoints.push(entry.path());
                } else if scope == Scope::Whole
                    && level <= SECRET_FILE_LEVELS
                    && is_secret(entry, plan)
                {
                    self.secrets.push(entry.path());
                }
            }
        }
    }

    /// Adds the sockets that are bound in this network namespace, wherever they are.
    pub(crate) fn add_bound_sockets(&mut self, layout: &Layout) {
        let table = fs::read("/proc/net/unix").unwrap_or_default();
        let table = String::from_utf8_lossy(&table);
        let paths = table.lines().filter_map(|it| it.get(it.find(" /")? + 1..));
        let paths = paths.filter_map(|it| fs::canonicalize(it).ok());
        self.endpoints.extend(paths.filter(|path| {
            layout.is_visible(path) && path.metadata().is_ok_and(|it| it.file_type().is_socket())
        }));
    }
}

fn list(directory: &Path) -> io::Result<Vec<DirEntry>> {
    let listed = fs::read_dir(directory).and_then(Iterator::collect);
    listed.or_else(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::NotADirectory => Ok(Vec::new()),
        // Another user's. The program could open up a directory of this user again.
        ErrorKind::PermissionDenied if !is_own(directory) => Ok(Vec::new()),
        _ => Err(error),
    })
}

fn is_own(path: &Path) -> bool {
    // The kernel shows every other user as this one.
    const NOBODY: u32 = 65534;
    path.metadata().is_ok_and(|it| it.uid() != NOBODY)
}

fn is_secret(file: &DirEntry, plan: &Plan) -> bool {
    let is_candidate = |it: fs::Metadata| it.mode() & 0o007 == 0 && it.len() <= MAX_SECRET_BYTES;
    file.metadata().is_ok_and(is_candidate)
        && read_regular(&file.path()).is_ok_and(|bytes| {
            let text = String::from_utf8_lossy(&bytes);
            plan.secret_texts.iter().any(|it| text.contains(it))
        })
}
