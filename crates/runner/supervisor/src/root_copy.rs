//! Keeps an instance's copy of the cluster's root certificates in step with its source.
//!
//! The instance's clients, and SDKs in its program, follow the copy. An isolated program can only
//! read it.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use chancery_admin::profile::ROOT_FILE;
use chancery_client::{Enrolment, PlatformAccess};
use chancery_files::{certificates, managed};

use crate::{identity::EnrolmentOptions, instance_dir::Instance};

const INTERVAL: Duration = Duration::from_secs(2);
/// How many symbolic links are followed, as in Linux.
const MAX_LINKS: usize = 40;

/// An instance's `root.pem`, and the file that it was copied from.
pub(crate) struct RootCopy {
    copy: PathBuf,
    source: PathBuf,
    /// Extracts the certificates from the text of the source.
    extract: fn(String) -> Option<String>,
    /// The certificates that the source had last.
    previous: String,
}

impl RootCopy {
    /// Finds the source, and updates a saved copy that is older. `None` if the source cannot be read,
    /// or an isolated program could change it.
    pub(crate) fn begin(options: &EnrolmentOptions, instance: &Instance) -> Option<Self> {
        let (source, extract): (_, fn(String) -> _) = match (&options.platform, &options.secret) {
            (Some(file), _) => (file.clone(), |it| {
                Some(PlatformAccess::parse(&it).ok()?.root)
            }),
            (None, Some(file)) => (file.clone(), |it| Some(Enrolment::parse(&it).ok()?.root)),
            (None, None) => (options.cluster.root_file().ok()?, Some),
        };
        let source = std::path::absolute(source).ok()?;
        let writable = instance
            .writable
            .iter()
            .filter_map(|it| it.canonicalize().ok());
        if leads_through(&source, &Vec::from_iter(writable), MAX_LINKS) {
            return None;
        }
        Self::of(instance.home.join(ROOT_FILE), source, extract)
    }

    fn of(copy: PathBuf, source: PathBuf, extract: fn(String) -> Option<String>) -> Option<Self> {
        let mut root = Self {
            copy,
            source,
            extract,
            previous: String::new(),
        };
        root.previous = root.read_source()?;
        let modified = |file: &Path| file.metadata().and_then(|it| it.modified()).ok();
        if modified(&root.source) > modified(&root.copy) {
            root.replace_copy(&root.previous);
        }
        Some(root)
    }

    /// Copies each change of the source, until the future is dropped.
    pub(crate) async fn follow(mut self) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let updating = tokio::task::spawn_blocking(move || {
                self.update();
                self
            });
            let Ok(updated) = updating.await else { return };
            self = updated;
        }
    }

    fn update(&mut self) {
        let changed = self.read_source().filter(|roots| *roots != self.previous);
        if let Some(roots) = changed.filter(|roots| self.replace_copy(roots)) {
            self.previous = roots;
        }
    }

    fn read_source(&self) -> Option<String> {
        // A pipe can be read only once, and enrolment needs it.
        let text = self.source.is_file().then(|| managed::read(&self.source))?;
        (self.extract)(text.ok()?).filter(|roots| certificates(roots).is_ok())
    }

    /// Returns whether the copy now has these roots. A source that had no root in common with the
    /// copy belongs to another cluster, as a default profile can.
    fn replace_copy(&self, roots: &str) -> bool {
        let copy = managed::read(&self.copy).unwrap_or_default();
        let [copied, previous] =
            [&copy, &self.previous].map(|it| certificates(it).unwrap_or_default());
        copy == roots
            || copied.iter().any(|root| previous.contains(root))
                && managed::replace_public(&self.copy, roots.as_bytes()).is_ok()
    }
}

/// Whether resolving `path` enters one of `directories`, also by way of a symbolic link.
fn leads_through(path: &Path, directories: &[PathBuf], links: usize) -> bool {
    path.ancestors().any(|step| match step.read_link() {
        Ok(target) => {
            links == 0 || leads_through(&step.with_file_name(target), directories, links - 1)
        }
        Err(_) => step
            .canonicalize()
            .is_ok_and(|it| directories.contains(&it)),
    })
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink, time::UNIX_EPOCH};

    use chancery_client::Identity;

    use super::*;

    #[test]
    fn a_copy_follows_whole_changes_of_its_own_clusters_file() {
        let [old, new, other] = [(); 3].map(|()| Identity::generate().unwrap().certificate_pem());
        let (both, home) = (format!("{new}{old}"), tempfile::tempdir().unwrap());
        let [copy, source] = ["copy", "source"].map(|name| home.path().join(name));
        // Each row: the saved copy, the versions of the source, whether the first is the older file,
        // and the resulting copy.
        for (saved, versions, is_older, expected) in [
            (&old, vec![&*old, &both, &new], false, &new),
            (&old, vec![&*old, &new], false, &new),
            (&old, vec![&old, "", &both[..both.len() - 99]], false, &old),
            (&old, vec![&*both], false, &both),
            (&both, vec![&*old], true, &both),
            (&old, vec![&other, &new], false, &old),
        ] {
            fs::write(&copy, saved).unwrap();
            fs::write(&source, versions[0]).unwrap();
            let older = fs::File::open(if is_older { &source } else { &copy });
            older.unwrap().set_modified(UNIX_EPOCH).unwrap();
            let mut root = RootCopy::of(copy.clone(), source.clone(), Some).unwrap();
            for version in &versions[1..] {
                fs::write(&source, version).unwrap();
                root.update();
            }
            assert_eq!(fs::read_to_string(&copy).unwrap(), *expected);
        }
    }

    #[test]
    fn a_path_is_unsafe_if_any_link_on_its_way_is_in_a_writable_directory() {
        let home = tempfile::tempdir().unwrap();
        let at = |name: &str| home.path().canonicalize().unwrap().join(name);
        for directory in ["project", "profile"] {
            fs::create_dir(at(directory)).unwrap();
        }
        for (link, target) in [
            ("project/out", "../profile"),
            ("detour", "project/out"),
            ("direct", "profile"),
            ("loop", "loop"),
        ] {
            symlink(target, at(link)).unwrap();
        }
        for (path, expected) in [
            ("profile/root.pem", false),
            ("direct/root.pem", false),
            ("project/root.pem", true),
            ("project/out/root.pem", true),
            ("detour/root.pem", true),
            ("loop/root.pem", true),
        ] {
            assert_eq!(
                leads_through(&at(path), &[at("project")], MAX_LINKS),
                expected,
                "{path}"
            );
        }
    }
}
