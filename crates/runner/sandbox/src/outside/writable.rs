//! Tracks the paths that agents have ever had write access to, and decides which symbolic links in
//! those paths are safe to follow.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use serde::{Deserialize, Serialize};

use crate::{
    paths::{Resolved, resolve},
    sys::fs::{open, path_of},
};

/// Every directory or file that has been writable in one of the user's sandboxes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Writable {
    /// Maps each writable path, with symbolic links resolved, to the time when it first became
    /// writable, in Unix milliseconds.
    pub since: BTreeMap<PathBuf, i64>,
    /// The real paths that the user shares with this run. Any link to one of them may be followed,
    /// because it exposes nothing new.
    shared: Vec<PathBuf>,
}

impl Writable {
    /// Adds paths that become writable now, unless they are known already.
    pub fn add(&mut self, paths: impl IntoIterator<Item: AsRef<Path>>) {
        // With a clock before 1970, every link counts as an agent's.
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let now_ms = now.as_millis().try_into().unwrap_or(0);
        // A sandbox refuses to share a path that cannot be resolved.
        for path in paths.into_iter().flat_map(fs::canonicalize) {
            self.since.entry(path).or_insert(now_ms);
        }
    }

    /// Trusts any symbolic link that leads into these paths, which the user has shared explicitly.
    /// A path is skipped if it is itself reached through a link that an agent could have made.
    pub fn allow_links_to(&mut self, paths: &[PathBuf]) {
        let mut targets = Vec::from_iter(paths.iter().map(|path| resolve(path)));
        targets.retain(|target| self.agents_link(target).is_none());
        self.shared
            .extend(targets.into_iter().map(|target| target.path));
    }

    /// Returns the writable paths, sorted so that a directory comes before the paths in it.
    pub fn directories(&self) -> impl Iterator<Item = &PathBuf> {
        self.since.keys()
    }

    /// Whether an agent could have written the file at this real path.
    #[must_use]
    pub fn contains(&self, path: &Path) -> bool {
        path.ancestors().any(|above| self.since.contains_key(above))
    }

    /// Resolves the symbolic links in `path`. Returns `None` if an agent could have made one of
    /// them, and so have chosen the result.
    #[must_use]
    pub fn follow(&self, path: &Path) -> Option<PathBuf> {
        let resolved = resolve(path);
        self.trusts(&resolved).then_some(resolved.path)
    }

    /// Whether the symbolic links that lead to `resolved` are safe to follow. They are always safe
    /// if the user has shared the target with the run.
    ///
    /// Otherwise, a link in an agent-writable directory must pass two tests. First, it must predate
    /// the agents' write access. Second, its target must be inside that directory. The first test
    /// alone is not enough, because it was not always recorded when agents got write
    /// access.
    pub(crate) fn trusts(&self, resolved: &Resolved) -> bool {
        if self.is_shared(&resolved.path) {
            return true;
        }
        self.agents_link(resolved).is_none()
            && !self
                .directories()
                .any(|directory| resolved.leaves(directory))
    }

    /// Returns the first link in `resolved` that an agent could have made: one that was created or
    /// moved after its directory became writable. The check uses the link's ctime, which a program
    /// cannot set back. `None` if there is no such link, or the user shares the target.
    pub(crate) fn agents_link<'a>(&self, resolved: &'a Resolved) -> Option<&'a PathBuf> {
        if self.is_shared(&resolved.path) {
            return None;
        }
        for (link, target) in &resolved.links {
            let times = link.ancestors().filter_map(|above| self.since.get(above));
            if let Some(&writable_since) = times.min()
                && changed_ms(link, target).is_none_or(|changed| changed > writable_since)
            {
                return Some(link);
            }
        }
        None
    }

    fn is_shared(&self, path: &Path) -> bool {
        self.shared.iter().any(|shared| path.starts_with(shared))
    }

    /// Opens a regular file at a path that [`Self::follow`] has returned. Fails if an agent has
    /// since replaced part of the path with a symbolic link or a FIFO.
    pub fn open(path: &Path) -> io::Result<File> {
        let pinned = open(None, path)?;
        match path_of(&pinned).metadata()?.is_file() {
            true => File::open(path_of(&pinned)),
            false => Err(io::Error::other("it is not a regular file")),
        }
    }
}

/// A link's change time. `None` if a running agent has replaced the link since `target` was read.
fn changed_ms(link: &Path, target: &Path) -> Option<i64> {
    let before = ctime_ms(link)?;
    let is_unchanged = link.read_link().ok()? == target && ctime_ms(link)? == before;
    is_unchanged.then_some(before)
}

fn ctime_ms(path: &Path) -> Option<i64> {
    let metadata = path.symlink_metadata().ok()?;
    let whole_ms = metadata.ctime().saturating_mul(1000);
    Some(whole_ms.saturating_add(metadata.ctime_nsec() / 1_000_000))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_an_agent_could_have_made_are_followed_only_if_the_user_shares_their_target() {
        let temporary = tempfile::tempdir().unwrap();
        let project = temporary.path().canonicalize().unwrap();
        let [link, target, leaving] = ["link", "target", "leaving"].map(|name| project.join(name));
        symlink("target", &link).unwrap();
        symlink("/usr", &leaving).unwrap();
        let mut writable = Writable::default();
        writable.add([&project]);
        assert_eq!(writable.follow(&link), Some(target.clone()));
        assert_eq!(writable.follow(&leaving), None);

        writable.since.insert(project, 0);
        assert_eq!(writable.follow(&link), None);
        writable.allow_links_to(std::slice::from_ref(&link));
        assert_eq!(writable.follow(&link), None);
        writable.allow_links_to(std::slice::from_ref(&target));
        assert_eq!(writable.follow(&link), Some(target));
    }
}
