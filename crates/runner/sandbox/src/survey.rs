//! Computes what a sandbox would expose to its program, without creating a sandbox or changing
//! anything.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    path::{Path, PathBuf},
};

use crate::{
    SandboxSpec,
    git::{Git, Settings},
    hiding,
    layout::Layout,
    paths::MAX_FILE_BYTES,
    scan::{Found, Scope},
    system::User,
    toolchains,
};

/// The maximum total size of the shared files that `visible_secrets` searches for API keys.
const MAX_SEARCHED_BYTES: u64 = 32 << 20;

/// The paths that a sandbox shares automatically, in addition to the system's directories and the
/// paths that the user names.
pub struct Survey {
    /// The top-level paths of the shared toolchains, and the files that git's settings come from.
    pub taken: BTreeSet<PathBuf>,
    /// The shared directories that contain executables, such as those in `PATH`. Excludes
    /// `/usr/bin` and the other standard system directories.
    pub programs: BTreeSet<PathBuf>,
    /// The paths inside shared Conda installations that are hidden, because they may hold private
    /// data.
    pub hidden: Vec<PathBuf>,
    /// The paths that are not shared, because they are reached through an untrusted symbolic link
    /// in another project.
    pub unfollowed: BTreeSet<PathBuf>,
    given: Layout,
    layout: Layout,
}

impl Survey {
    /// Surveys the sandbox that `plan` describes. It runs no program, and lists no directories
    /// except those that contain programs.
    #[must_use]
    pub fn new(plan: &SandboxSpec, program: Option<&OsString>) -> Self {
        let (given, _) = given(plan);
        let mut layout = given.clone();
        let mut shared = toolchains::share(&mut layout, plan, program);
        shared.unfollowed.retain(|path| !layout.is_visible(path));
        let mut taken = Settings::sources(&Git::new(plan));
        let is_topmost = |path: &&PathBuf| {
            layout.is_visible(path)
                && !path
                    .parent()
                    .is_some_and(|parent| layout.is_visible(parent))
        };
        taken.extend(layout.mounts.keys().filter(is_topmost).cloned());
        taken.retain(|path| !given.is_visible(path));
        Self {
            taken,
            programs: shared.programs,
            hidden: shared.hidden,
            unfollowed: shared.unfollowed,
            given,
            layout,
        }
    }

    /// Whether `path` is visible as part of the system's directories, or of a path that the user
    /// has named.
    #[must_use]
    pub fn is_given(&self, path: &Path) -> bool {
        self.given.is_visible(path)
    }

    #[must_use]
    pub fn is_toolchain(&self, path: &Path) -> bool {
        self.layout.is_visible(path) && !self.is_given(path)
    }
}

/// Which files a sandbox would hide, and which secrets the program could read.
#[derive(Default)]
pub struct Secrets {
    pub hidden: BTreeSet<PathBuf>,
    /// The files that the program can read and that contain one of the API keys that `chancery run`
    /// has stored.
    pub api_keys: BTreeSet<PathBuf>,
    /// All files with such a key, hidden or not.
    pub api_key_files: BTreeSet<PathBuf>,
    /// Whether some visible files were too large, or too many, to be searched for those keys.
    pub is_partial: bool,
    /// The other visible files that look like secrets.
    pub possible: Vec<PathBuf>,
}

/// Reports which secrets in the shared directories a sandbox would hide, and which would stay
/// readable. It also searches every visible file for stored API keys, up to a size limit. The
/// start of a real sandbox searches only some of those files, and `api_key_files` of its spec.
#[must_use]
pub fn visible_secrets(plan: &SandboxSpec) -> Secrets {
    let (mut layout, named) = given(plan);
    let mut found = Found {
        files: Some(Vec::new()),
        ..Found::default()
    };
    for root in &named {
        found.search(root, Scope::Whole, &layout, plan);
    }
    let patterns = hiding::expand(plan, &mut layout);
    let is_wanted = |path: &&PathBuf| named.contains(path) && path.is_file();
    let secrets = found.secrets.iter().filter(|path| !is_wanted(path));
    for path in plan.hidden.iter().chain(&patterns).chain(secrets) {
        // A path that cannot be hidden is reported as visible, and a real start fails at it.
        let _ = layout.hide(path, []);
    }
    let files = found.files.take().into_iter().flatten();
    let files = files.filter(|file| layout.is_visible(file));
    let files =
        BTreeSet::from_iter(files.filter_map(|file| Some((file.metadata().ok()?.len(), file))));
    let mut total = 0;
    let searched = files.iter().take_while(|(size, _)| {
        total += size;
        *size < MAX_FILE_BYTES && total <= MAX_SEARCHED_BYTES
    });
    let searched = Vec::from_iter(searched);
    for (_, file) in &searched {
        found.look_for_api_key(file, plan);
    }
    let _ = hiding::hide_secrets(&mut layout, &found, &named, plan, &Git::new(plan));
    let possible = hiding::visible(&layout, &found, &named);
    Secrets {
        is_partial: searched.len() < files.len(),
        possible: possible.into_iter().cloned().collect(),
        api_keys: found
            .api_keys
            .iter()
            .filter(|file| layout.is_visible(file))
            .cloned()
            .collect(),
        api_key_files: found.api_keys,
        hidden: layout.secrets,
    }
}

/// Returns a layout with only the system's directories and the paths that the user has named, and
/// the list of those named paths. An invalid path is not an error here, because starting the
/// sandbox reports it.
fn given(plan: &SandboxSpec) -> (Layout, Vec<PathBuf>) {
    let mut layout = Layout::default();
    layout.add_system(plan, &User::current());
    let named = layout.add_named(plan).unwrap_or_default();
    (layout, named)
}

#[cfg(test)]
mod tests {
    use std::{fs, process::Command};

    use sha2::{Digest, Sha256};

    use super::*;

    #[test]
    fn a_projects_secret_files_are_hidden_unless_they_are_named_or_git_has_their_content() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path().canonicalize().unwrap();
        let write = |name: &str, text: &str| fs::write(directory.join(name), text).unwrap();
        let git = |arguments: &str| {
            let mut git = Command::new("git");
            git.current_dir(&directory).args(arguments.split(' '));
            assert!(git.output().unwrap().status.success());
        };
        git("init");
        for name in [".env.test", ".env.changed"] {
            write(name, "PORT=1");
            git(&format!("add --force {name}"));
        }
        for name in [".env", ".env.changed", ".env.named", ".env.example"] {
            write(name, "PASSWORD=made-up");
        }
        write("start.sh", "export KEY=made-up-key");
        let plan = SandboxSpec {
            directory: directory.clone(),
            readable: vec![directory.join(".env.named")],
            key_digests: vec![hex::encode(Sha256::digest("made-up-key"))],
            ..SandboxSpec::default()
        };
        let secrets = visible_secrets(&plan);
        let expected = [".env", ".env.changed", "start.sh"].map(|name| directory.join(name));
        assert_eq!(secrets.hidden, expected.into());
        assert!(secrets.api_keys.is_empty() && secrets.possible.is_empty());
    }
}
