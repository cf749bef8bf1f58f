//! The files that lead git to other directories. The program can write them, so none is followed to
//! share something unless the other side points back.

use std::{
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use super::config;
use crate::{
    layout::Layout,
    paths::{quoted, read_regular, resolve},
};

/// Git's limit.
const MAX_ALTERNATES_DEPTH: usize = 6;

/// The repository of a linked worktree or a submodule. It has to point back at `worktree`, because
/// the program can write a `.git` file.
pub(crate) fn outside_directory(worktree: &Path) -> Option<PathBuf> {
    let pointer = worktree.join(".git");
    let directory = destination(&pointer).filter(|target| !target.starts_with(worktree))?;
    if destination(&directory.join("gitdir")) == Some(pointer) {
        let common = destination(&directory.join("commondir"))?;
        return (directory.parent()? == common.join("worktrees")).then_some(common);
    }
    let file = read_regular(&directory.join("config")).ok()?;
    let back = config::values(&file, &["core"], "worktree").pop()?;
    (resolve(&directory.join(back)).path == worktree).then_some(directory)
}

/// Where a `.git` link, or a file such as `.git` or `commondir`, leads. `None` if it cannot be
/// read: nothing is shared for such a file, and the guard sets a new one aside.
pub(super) fn destination(pointer: &Path) -> Option<PathBuf> {
    let is_dot_git = pointer.ends_with(".git");
    let resolved = if is_dot_git && pointer.is_symlink() {
        resolve(pointer)
    } else {
        let file = read_regular(pointer).ok()?;
        let mut path = file.strip_prefix(if is_dot_git { &b"gitdir: "[..] } else { b"" })?;
        while let [rest @ .., b'\r' | b'\n'] = path {
            path = rest;
        }
        // Git would stop reading there.
        if path.contains(&0) {
            return None;
        }
        resolve(&pointer.parent()?.join(OsStr::from_bytes(path)))
    };
    // A link in /proc leads elsewhere in each process.
    let is_stable = !resolved.link_paths().any(|link| link.starts_with("/proc"));
    is_stable.then_some(resolved.path)
}

/// Asks for the user's consent to each directory from which a repository borrows objects.
pub(super) fn report_alternates(repository: &Path, layout: &mut Layout) {
    let mut stores = vec![repository.join("objects")];
    for _ in 0..MAX_ALTERNATES_DEPTH {
        let mut next = Vec::new();
        for store in stores {
            // The file only decides about a warning.
            let file = read_regular(&store.join("info/alternates")).unwrap_or_default();
            let lines = file
                .split(|byte| *byte == b'\n')
                .filter(|line| !line.is_empty() && !line.starts_with(b"#"));
            next.extend(
                lines
                    .take(16)
                    .map(|line| resolve(&store.join(OsStr::from_bytes(line))).path),
            );
        }
        next.retain(|store| store.ends_with("objects") && store.join("pack").is_dir());
        next.truncate(16);
        for store in Vec::from_iter(next.iter().filter(|store| !layout.is_visible(store))) {
            layout.warn(&format!(
                "`{}` borrows objects from a directory that is not shared, so git may fail. If you set that up, pass this once: --allow-read {} --save-isolation=add",
                repository.display(),
                quoted(store)
            ));
        }
        stores = next;
    }
}
