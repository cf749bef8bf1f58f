//! Tracks the paths that agents have ever had write access to, and decides which symbolic links in
//! those paths are safe to follow.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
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
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let now = now.ok().and_then(|it| it.as_millis().try_into().ok());
        for path in paths.into_iter().flat_map(fs::canonicalize) {
            self.since.entry(path).or_insert(now.unwrap_or_default());
        }
    }

    /// Trusts any symbolic link that leads into these paths, which the user has shared explicitly.
    /// A path is skipped if it is itself reached through a link that an agent could have made.
    pub fn allow_links_to(&mut self, paths: &[PathBuf]) {
        let resolved = paths.iter().map(|it| resolve(it));
        let direct = Vec::from_iter(resolved.filter(|it| self.agents_link(it).is_none()));
        self.shared.extend(direct.into_iter().map(|it| it.path));
    }

    /// Returns the writable paths, sorted so that a directory comes before the paths in it.
    pub fn directories(&self) -> impl Iterator<Item = &PathBuf> {
        self.since.keys()
    }

    /// Whether an agent could have written the file at this real path.
    #[must_use]
    pub fn contains(&self, path: &Path) -> bool {
        path.ancestors().any(|it| self.since.contains_key(it))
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
        let is_left = |directory: &PathBuf| {
            !resolved.path.starts_with(directory)
                && resolved.links.iter().any(|it| it.0.starts_with(directory))
        };
        self.is_shared(&resolved.path)
            || self.agents_link(resolved).is_none() && !self.directories().any(is_left)
    }

    /// Returns the first link in `resolved` that an agent could have made: one that was created or
    /// moved after its directory became writable. The check uses the link's ctime, which a program
    /// cannot set back. `None` if there is no such link, or the user shares the target.
    pub(crate) fn agents_link<'a>(&self, resolved: &'a Resolved) -> Option<&'a PathBuf> {
        let is_new = |(link, target): &&(PathBuf, PathBuf)| {
            let since = link.ancestors().filter_map(|it| self.since.get(it)).min();
            since.is_some_and(|since| changed_ms(link, target).is_none_or(|it| it > *since))
        };
        let link = resolved.links.iter().find(is_new);
        link.filter(|_| !self.is_shared(&resolved.path))
            .map(|it| &it.0)
    }

    fn is_shared(&self, path: &Path) -> bool {
        self.shared.iter().any(|it| path.starts_with(it))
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
    let changed = || {
        let metadata = link.symlink_metadata().ok()?;
        Some(
            (metadata.ctime().saturating_mul(1000))
                .saturating_add(metadata.ctime_nsec() / 1_000_000),
        )
    };
    changed().filter(|it| link.read_link().is_ok_and(|now| now == target) && changed() == Some(*it))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn links_an_agent_could_have_made_are_followed_only_if_the_user_shares_their_target() {
        let temporary = tempfile::tempdir().unwrap();
        let project = temporary.path().canonicalize().unwrap();
        let [link, target, leaving] = ["link", "target", "leaving"].map(|it| project.join(it));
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
