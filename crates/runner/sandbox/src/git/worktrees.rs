//! Keeps git inside from taking a worktree that it cannot see for a deleted one, and the reverse.
//!
//! A worktree's record is its directory in `.git/worktrees`, which has its index and its `HEAD`.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
    path::{Path, PathBuf},
};

use super::{
    files::{create, in_place},
    pointers::destination,
};
use crate::{
    channel::Warning,
    layout::{Layout, Mount},
    mounts::Namespaces,
    paths::{Identity, children, identity, read_regular, resolve},
};

/// What stands in for the `.git` file of a worktree that is not shared.
const PLACEHOLDER: &str = "This worktree is not shared with the isolated run.\n";

/// The files of a record that git never changes from another worktree.
const OWN_FILES: [&str; 3] = ["commondir", "gitdir", "index"];

#[derive(Default)]
pub(super) struct Worktrees {
    /// The records and files that are read-only inside. A mount ends when its file is replaced.
    protected: BTreeMap<PathBuf, Identity>,
    /// The last `HEAD` of each record that stays writable, because `git branch -m` changes that file.
    heads: BTreeMap<PathBuf, Vec<u8>>,
}

impl Worktrees {
    /// `directories` are the git directories that were found, which include the records.
    pub(super) fn protect(directories: &[PathBuf], layout: &mut Layout) -> Self {
        let mut worktrees = Self::default();
        for record in directories {
            let Some(pointer) = unshared(record, layout).filter(|_| layout.is_writable(record))
            else {
                continue;
            };
            let mut paths = vec![record.clone()];
            if let Some(top) = pointer.parent().filter(|top| !layout.is_reserved(top))
                && destination(&pointer).as_ref() == Some(record)
            {
                // Git prunes no record whose file exists, and removes none whose file is invalid.
                if !layout.is_visible(top) {
                    layout.mounts.entry(top.to_owned()).or_insert(Mount::Hidden);
                    layout
                        .mounts
                        .insert(pointer, Mount::Text(PLACEHOLDER.into()));
                }
                // `follow` reads it again at every check.
                let head = read_regular(&record.join("HEAD")).unwrap_or_default();
                worktrees.heads.insert(record.clone(), head);
                paths = OWN_FILES.map(|name| record.join(name)).to_vec();
            }
            for path in paths
                .into_iter()
                .filter(|path| path.exists() && !path.is_symlink())
            {
                layout.add(&resolve(&path), Mount::ReadOnly);
                // The user may work in the worktree during the run, or remove it.
                layout.protected.remove(&path);
                worktrees.protected.insert(path.clone(), identity(&path));
            }
        }
        worktrees
    }

    /// Protects `.git/worktrees/NAME`, git's metadata for each worktree that is not shared with the
    /// sandbox. Metadata that the user has added or replaced since the last call is made read-only.
    /// Deleted `HEAD` files are restored, and their paths are returned.
    pub(super) fn follow(
        &mut self,
        repositories: &BTreeSet<PathBuf>,
        layout: &Layout,
        namespaces: &Namespaces,
    ) -> Vec<PathBuf> {
        let mut restored = Vec::new();
        let mut records = Vec::new();
        for repository in repositories {
            records.extend(children(&repository.join("worktrees")));
        }
        records.retain(|record| {
            let pointer = unshared(record, layout);
            pointer.is_some_and(|pointer| destination(&pointer).as_ref() == Some(record))
        });
        // A new worktree of the same name would have no placeholder.
        self.heads.retain(|record, _| records.contains(record));
        for record in records {
            let mut paths = vec![record.clone()];
            if let Some(last) = self.heads.get_mut(&record) {
                let file = record.join("HEAD");
                if let Ok(head) = in_place(&file, read_regular) {
                    *last = head;
                } else if in_place(&file, |file| create(file, last, 0o644)).is_ok() {
                    restored.push(file);
                }
                paths = OWN_FILES.map(|name| record.join(name)).to_vec();
            }
            for path in paths {
                let current = identity(&path);
                // After a failure, the next call tries again.
                if self.protected.get(&path) != Some(&current) && namespaces.protect(&path).is_ok()
                {
                    self.protected.insert(path, current);
                }
            }
        }
        restored
    }
}

/// The `.git` file of a record's worktree, if that is not in a writable directory.
fn pointer_elsewhere(record: &Path, layout: &Layout) -> Option<PathBuf> {
    record
        .parent()
        .filter(|parent| parent.ends_with("worktrees"))?;
    let pointer = destination(&record.join("gitdir"))?;
    (!layout.is_writable(pointer.parent()?)).then_some(pointer)
}

/// The same, if git outside would keep the record, and git inside has no use for it.
fn unshared(record: &Path, layout: &Layout) -> Option<PathBuf> {
    let is_locked = record.join("locked").exists();
    pointer_elsewhere(record, layout).filter(|pointer| {
        pointer.exists() || is_locked && in_private_home(pointer, layout).is_none()
    })
}

/// Where a file that the program has created below its home directory is outside.
fn in_private_home(path: &Path, layout: &Layout) -> Option<PathBuf> {
    let (home, private) = layout.home()?;
    Some(private.join(path.strip_prefix(home).ok()?)).filter(|actual| actual.exists())
}

/// If a new record is that of a worktree which exists only inside, keeps git outside from pruning it,
/// and returns a warning.
pub(super) fn keep_stranded(record: &Path, layout: &Layout) -> Option<Warning> {
    let pointer = pointer_elsewhere(record, layout).filter(|pointer| !pointer.exists())?;
    let top = pointer.parent()?.display();
    let advice = "Create worktrees in the project, or in a directory given to --allow-write";
    let Some(actual) = in_private_home(&pointer, layout) else {
        let what = format!(
            "the worktree `{top}` was not in a shared directory, so only its commits remain"
        );
        return Some(Warning::of_git(&what, advice));
    };
    let reason = b"It is in the home directory of an isolated agent.";
    let state = match in_place(&record.join("locked"), |lock| create(lock, reason, 0o644)) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => {
            format!("cannot be locked ({error})")
        }
        _ => "is now locked".to_owned(),
    };
    let what = format!(
        "the worktree `{top}` exists only in this agent's isolated runs, and {state}. Its commits are in the repository, and its files in `{}`, where git is not safe to run",
        actual.parent()?.display()
    );
    Some(Warning::of_git(&what, advice))
}
