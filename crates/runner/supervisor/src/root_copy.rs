//! Keeps an instance's copy of the cluster's root certificates in sync with the file that it was
//! copied from.
//!
//! The instance's clients, and SDKs in its program, reload the copy when it changes. An isolated
//! program can only read it.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use chancery_admin::profile::ROOT_FILE;
use chancery_client::{Enrolment, PlatformAccess};
use chancery_files::{certificates, managed};

use crate::{identity::EnrolmentOptions, instance_dir::Instance};

/// The file that stores [`RootCopy::previous`] between runs, if the instance is saved for reuse.
const PREVIOUS_FILE: &str = "root.pem.source";
const INTERVAL: Duration = Duration::from_secs(2);
/// How many symbolic links are followed, as in Linux.
const MAX_LINKS: usize = 40;

/// An instance's `root.pem`, and the file that it was copied from.
pub(crate) struct RootCopy {
    copy: PathBuf,
    source: PathBuf,
    /// Extracts the certificates from the text of the source.
    extract: fn(String) -> Option<String>,
    /// The certificates that the source contained when it was last read, for detecting a change.
    previous: String,
    previous_file: Option<PathBuf>,
}

impl RootCopy {
    /// Finds the source file, and updates the copy if the source has changed since the last run.
    /// `None` if the source cannot be read, or if an isolated program could change it.
    pub(crate) fn begin(options: &EnrolmentOptions, instance: &Instance) -> Option<Self> {
        let (source, extract): (_, fn(String) -> _) =
            match (&options.identity_provider, &options.secret) {
                (Some(file), _) => (file.clone(), |it| {
                    Some(PlatformAccess::parse(&it).ok()?.root)
                }),
                (None, Some(file)) => (file.clone(), |it| Some(Enrolment::parse(&it).ok()?.root)),
                (None, None) => (options.cluster.root_file().ok()?, Some),
            };
        let source = absolute(std::env::current_dir().ok()?, &source);
        let writable = instance
            .writable
            .iter()
            .filter_map(|it| it.canonicalize().ok());
        if leads_through(&source, &Vec::from_iter(writable), MAX_LINKS) {
            return None;
        }
        let previous_file = options.is_saved.then(|| instance.home.join(PREVIOUS_FILE));
        Self::of(
            instance.home.join(ROOT_FILE),
            source,
            extract,
            previous_file,
        )
    }

    fn of(
        copy: PathBuf,
        source: PathBuf,
        extract: fn(String) -> Option<String>,
        previous_file: Option<PathBuf>,
    ) -> Option<Self> {
        let saved = previous_file.as_ref().and_then(|it| managed::read(it).ok());
        let mut root = Self {
            copy,
            source,
            extract,
            previous: saved.clone().unwrap_or_default(),
            previous_file,
        };
        let roots = root.read_source()?;
        // Compare the source with its saved previous content, and not with the copy. The user may
        // have updated the copy by hand, so a copy that differs from the source may be the newer
        // one.
        match saved {
            Some(_) => root.update(),
            None => root.remember(roots),
        }
        Some(root)
    }

    fn remember(&mut self, roots: String) {
        if let Some(file) = &self.previous_file {
            let _ = managed::replace_public(file, roots.as_bytes());
        }
        self.previous = roots;
    }

    /// Polls the source file, and updates the copy whenever the source changes. Runs until the
    /// future is dropped.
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
            self.remember(roots);
        }
    }

    fn read_source(&self) -> Option<String> {
        // Skip the source if it is not a regular file. If it is a pipe, reading it here would
        // consume the data that enrolment needs.
        let text = self.source.is_file().then(|| managed::read(&self.source))?;
        (self.extract)(text.ok()?).filter(|roots| certificates(roots).is_ok())
    }

    /// Writes `roots` to the copy. Returns true if the copy contains `roots` afterwards.
    ///
    /// Writes nothing if the source belongs to another cluster than the instance, as can happen
    /// with the default profile. This is assumed if the copy shares no certificate with the
    /// source's previous content.
    fn replace_copy(&self, roots: &str) -> bool {
        let copy = managed::read(&self.copy).unwrap_or_default();
        let [copied, previous] =
            [&copy, &self.previous].map(|it| certificates(it).unwrap_or_default());
        copy == roots
            || copied.iter().any(|root| previous.contains(root))
                && managed::replace_public(&self.copy, roots.as_bytes()).is_ok()
    }
}

/// Joins `path` to `directory` to make it absolute. Leading `..` components are resolved, so `/a/b`
/// and `../c` give `/a/c`. The plain join `/a/b/../c` would wrongly appear to be inside `/a/b`.
fn absolute(mut directory: PathBuf, mut path: &Path) -> PathBuf {
    while let Ok(rest) = path.strip_prefix("..") {
        directory.pop();
        path = rest;
    }
    directory.join(path)
}

/// Whether resolving `path` passes through one of `directories`, directly or by a symbolic link.
/// Also returns true if the links are nested more than `links` deep.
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
    use std::{fs, os::unix::fs::symlink};

    use chancery_client::Identity;

    use super::*;

    #[test]
    fn root_copy_is_updated_unless_the_source_is_half_written_or_from_another_cluster() {
        let [old, new, other] = [(); 3].map(|()| {
            let pem = Identity::generate().unwrap().certificate_pem();
            pem.replace('\r', "")
        });
        let (both, home) = (format!("{new}{old}"), tempfile::tempdir().unwrap());
        let [copy, source, previous] =
            ["copy", "source", "previous"].map(|name| home.path().join(name));
        // Each row: the saved copy, the versions of the source, and the resulting copy.
        for (saved, versions, expected) in [
            (&old, vec![&*old, &both, &new], &new),
            (&old, vec![&*old, &new], &new),
            (&old, vec![&*old, "", &both[..both.len() - 99]], &old),
            (&both, vec![&*old, &old], &both),
            (&old, vec![&*other, &new], &old),
        ] {
            for is_restarted in [false, true] {
                let _ = fs::remove_file(&previous);
                fs::write(&copy, saved).unwrap();
                let mut running: Option<RootCopy> = None;
                for version in &versions {
                    fs::write(&source, version).unwrap();
                    match running.as_mut().filter(|_| !is_restarted) {
                        Some(root) => root.update(),
                        None => {
                            running = RootCopy::of(
                                copy.clone(),
                                source.clone(),
                                Some,
                                Some(previous.clone()),
                            )
                        }
                    }
                }
                assert_eq!(fs::read_to_string(&copy).unwrap(), *expected);
            }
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
            ("../profile/root.pem", false),
            ("../direct/root.pem", false),
            ("root.pem", true),
            ("out/root.pem", true),
            ("../detour/root.pem", true),
            ("../loop/root.pem", true),
        ] {
            assert_eq!(
                leads_through(
                    &absolute(at("project"), path.as_ref()),
                    &[at("project")],
                    MAX_LINKS
                ),
                expected,
                "{path}"
            );
        }
    }
}
