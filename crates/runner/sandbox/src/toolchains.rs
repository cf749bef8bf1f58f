//! Shares the programs in `PATH` read-only, without the credentials that are often stored beside
//! them, such as `~/.cargo/credentials.toml` and `~/.local/share/keyrings`.

use std::{
    collections::BTreeSet,
    env,
    ffi::OsString,
    path::{Path, PathBuf},
};

use crate::{
    SandboxSpec,
    layout::{Layout, Mount},
    outside::Writable,
    paths::{is_executable, resolve},
};

/// The names of directories whose parent is an installation prefix.
const BINARIES: [&str; 4] = ["bin", "condabin", "sbin", "shims"];
/// What is shared of any prefix.
const PREFIX_PARTS: &[&str] = &[
    "bin",
    "include",
    "installs",
    "lib",
    "lib64",
    "libexec",
    "plugins",
    "pyenv.d",
    "pyvenv.cfg",
    "rbenv.d",
    "version",
    "versions",
];
/// Marker paths that identify an installation of Homebrew, Conda, a JDK, Go or Maven. If a
/// toolchain's installation directory contains one of them, that whole directory is shared with the
/// sandbox.
const INSTALLATIONS: [&str; 5] = ["Cellar", CONDA, "lib/jvm.cfg", "pkg/tool", "bin/m2.conf"];
const CONDA: &str = "conda-meta";
/// The paths to hide inside a shared Conda installation. They hold other environments, channel URLs
/// that may include tokens, and the user's saved environment variables.
const CONDA_PRIVATE: &str = "conda-bld conda-meta/history conda-meta/state envs etc/conda/activate.d \
    etc/conda/deactivate.d etc/conda/env_vars.d pkgs";
/// Links in these stay within the system, and there are too many to follow at every start.
const DISTRIBUTION: [&str; 4] = ["/bin", "/sbin", "/usr/bin", "/usr/sbin"];

/// The paths that [`share`] found while it shared the toolchains.
#[derive(Default)]
pub(crate) struct Shared {
    /// The shared directories that contain executables, such as those in `PATH`. Excludes those in
    /// `DISTRIBUTION`.
    pub(crate) programs: BTreeSet<PathBuf>,
    /// The paths inside shared Conda installations that are hidden, because they may hold private
    /// data (see `CONDA_PRIVATE`).
    pub(crate) hidden: Vec<PathBuf>,
    /// The paths that are not shared, because they are reached through an untrusted symbolic link
    /// in another project.
    pub(crate) unfollowed: BTreeSet<PathBuf>,
}

pub(crate) fn share(layout: &mut Layout, plan: &SandboxSpec, program: Option<&OsString>) -> Shared {
    let given = layout.clone();
    let mut toolchains = Toolchains {
        layout,
        projects: &plan.projects,
        shared: Shared::default(),
    };
    for path in &plan.toolchains {
        toolchains.share(path);
    }
    for list in ["TERMINFO", "TERMINFO_DIRS", "LOCPATH"]
        .into_iter()
        .filter_map(env::var_os)
    {
        for directory in env::split_paths(&list) {
            toolchains.share(&directory);
        }
    }
    let search: Vec<_> = env::split_paths(&env::var_os("PATH").unwrap_or_default()).collect();
    let roots = ["GOROOT", "JAVA_HOME"].into_iter().filter_map(env::var_os);
    for directory in &search {
        toolchains.share_directory(directory);
    }
    for root in roots {
        toolchains.share_directory(&Path::new(&root).join("bin"));
    }
    if let Some(name) = program {
        let mut in_path = search.iter().map(|directory| directory.join(name));
        if name.as_encoded_bytes().contains(&b'/') {
            toolchains.share_program(&plan.directory.join(name));
        } else if let Some(program) = in_path.find(|path| is_executable(path)) {
            toolchains.share_program(&program);
        }
    }
    // If the binary is unknown, the program merely cannot run it.
    if let Ok(binary) = env::current_exe() {
        toolchains.share(&binary);
    }
    let mut shared = toolchains.shared;
    let prefixes = shared
        .programs
        .iter()
        .filter_map(|directory| prefix_of(directory));
    for prefix in prefixes.filter(|prefix| !given.is_visible(prefix) && prefix.join(CONDA).exists())
    {
        for path in CONDA_PRIVATE.split(' ').map(|name| prefix.join(name)) {
            let path = resolve(&path).path;
            if path.exists() && layout.is_visible(&path) && !given.is_visible(&path) {
                let cover = match path.ends_with("state") {
                    true => Mount::Text(b"{}".to_vec()),
                    false => Mount::Hidden,
                };
                layout.mounts.insert(path.clone(), cover);
                shared.hidden.push(path);
            }
        }
    }
    shared
}

struct Toolchains<'a> {
    layout: &'a mut Layout,
    projects: &'a Writable,
    shared: Shared,
}

impl Toolchains<'_> {
    /// Shares a path, and returns where it leads. Nothing that the program can write is followed:
    /// a link there would let one run choose what the next one sees.
    fn share(&mut self, path: &Path) -> Option<PathBuf> {
        let resolved = (path.is_absolute() && path.exists()).then(|| resolve(path))?;
        let layout = &mut *self.layout;
        if layout.is_changeable(&resolved) || layout.is_reserved(&resolved.path) {
            return None;
        }
        if !self.projects.trusts(&resolved) {
            self.shared.unfollowed.insert(resolved.path);
            return None;
        }
        if layout
            .mounts
            .get(&resolved.path)
            .is_none_or(Mount::is_shared)
        {
            layout.add(&resolved, Mount::ReadOnly);
        }
        Some(resolved.path.clone())
    }

    /// Shares a directory of programs, their libraries, and the programs that it links to.
    fn share_directory(&mut self, directory: &Path) {
        let Some(directory) = self.share(directory) else {
            return;
        };
        if DISTRIBUTION.map(Path::new).contains(&&*directory)
            || !self.shared.programs.insert(directory.clone())
        {
            return;
        }
        if let Some(prefix) =
            prefix_of(&directory).filter(|prefix| !self.layout.is_reserved(prefix))
        {
            if !prefix.ends_with(".local")
                && INSTALLATIONS
                    .iter()
                    .any(|marker| prefix.join(marker).exists())
            {
                self.share(prefix);
            }
            for part in PREFIX_PARTS {
                self.share(&prefix.join(part));
            }
        }
        // What cannot be listed is not shared.
        for entry in directory.read_dir().into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_symlink()) {
                self.share_program(&entry.path());
            }
        }
    }

    /// Shares an executable, and the installation that it is part of.
    fn share_program(&mut self, program: &Path) {
        if !is_executable(program) {
            return;
        }
        let Some(target) = self.share(program) else {
            return;
        };
        for path in [program, &target] {
            let packages = path
                .ancestors()
                .filter(|above| above.ends_with("node_modules"));
            if let Some(packages) = packages.last() {
                self.share(packages);
            } else if let Some(directory) = path.parent()
                && prefix_of(directory).is_some()
                && !self.shared.programs.contains(directory)
            {
                self.share_directory(directory);
            }
        }
    }
}

fn prefix_of(directory: &Path) -> Option<&Path> {
    let is_known = BINARIES.iter().any(|name| directory.ends_with(name));
    directory.parent().filter(|_| is_known)
}
