//! Shares the programs in `PATH` read-only, without the credentials that are often stored beside
//! them, such as `~/.cargo/credentials.toml` and `~/.local/share/keyrings`.

use std::{
    collections::BTreeSet,
    env,
    ffi::OsString,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use crate::{
    SandboxSpec,
    layout::{Layout, Mount},
    paths::{children, resolve},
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
/// A prefix with one of these is shared whole: Homebrew, Conda, a JDK, Go.
const INSTALLATIONS: [&str; 4] = ["Cellar", "conda-meta", "lib/jvm.cfg", "pkg/tool"];
/// Where version managers keep toolchains that `PATH` does not lead to, and the terminal's settings.
const IN_HOME: &[&str] = &[
    ".inputrc",
    ".local/share/pnpm/global",
    ".pyenv/versions",
    ".rustup/settings.toml",
    ".rustup/toolchains",
    ".terminfo",
    ".tool-versions",
    ".volta/tools",
];
/// Each entry is shared by itself, so that the program can install more beside them.
const UV_PYTHONS: &str = ".local/share/uv/python";
/// Links in these stay within the system, and there are too many to follow at every start.
const DISTRIBUTION: [&str; 4] = ["/bin", "/sbin", "/usr/bin", "/usr/sbin"];

/// Returns the directories of programs.
pub(crate) fn share(
    layout: &mut Layout,
    plan: &SandboxSpec,
    program: Option<&OsString>,
) -> BTreeSet<PathBuf> {
    let mut toolchains = Toolchains {
        layout,
        seen: BTreeSet::new(),
    };
    if let Some((home, _)) = &plan.home {
        let pythons = children(&home.join(UV_PYTHONS)).filter(|it| it.join("bin").exists());
        for path in IN_HOME.iter().map(|it| home.join(it)).chain(pythons) {
            toolchains.share(&path);
        }
    }
    if let Some(rustup) = env::var_os("RUSTUP_HOME") {
        // Outside the home directory, rustup could not create a missing part.
        for part in ["settings.toml", "toolchains", "update-hashes"] {
            toolchains.share(&Path::new(&rustup).join(part));
        }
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
    for directory in search
        .iter()
        .cloned()
        .chain(roots.map(|it| Path::new(&it).join("bin")))
    {
        toolchains.share_directory(&directory);
    }
    let program = program.and_then(|name| match name.as_encoded_bytes().contains(&b'/') {
        true => Some(plan.directory.join(name)),
        false => search
            .iter()
            .map(|it| it.join(name))
            .find(|it| is_executable(it)),
    });
    if let Some(program) = program {
        toolchains.share_program(&program);
    }
    if let Ok(binary) = env::current_exe() {
        toolchains.share(&binary);
    }
    toolchains.seen
}

struct Toolchains<'a> {
    layout: &'a mut Layout,
    seen: BTreeSet<PathBuf>,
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
            || !self.seen.insert(directory.clone())
        {
            return;
        }
        if let Some(prefix) = prefix_of(&directory).filter(|it| !self.layout.is_reserved(it)) {
            if !prefix.ends_with(".local")
                && INSTALLATIONS.iter().any(|it| prefix.join(it).exists())
            {
                self.share(prefix);
            }
            for part in PREFIX_PARTS {
                self.share(&prefix.join(part));
            }
        }
        for entry in directory.read_dir().into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|it| it.is_symlink()) {
                self.share_program(&entry.path());
            }
        }
    }

    /// Shares an executable, and the installation that it is part of.
    fn share_program(&mut self, program: &Path) {
        let Some(target) = is_executable(program)
            .then(|| self.share(program))
            .flatten()
        else {
            return;
        };
        for path in [program, &target] {
            if let Some(packages) = path
                .ancestors()
                .filter(|it| it.ends_with("node_modules"))
                .last()
            {
                self.share(packages);
            } else if let Some(directory) = path.parent()
                && prefix_of(directory).is_some()
                && !self.seen.contains(directory)
            {
                self.share_directory(directory);
            }
        }
    }
}

fn prefix_of(directory: &Path) -> Option<&Path> {
    let is_known = BINARIES.iter().any(|it| directory.ends_with(it));
    directory.parent().filter(|_| is_known)
}

fn is_executable(path: &Path) -> bool {
    path.metadata()
        .is_ok_and(|it| it.is_file() && it.mode() & 0o111 != 0)
}
