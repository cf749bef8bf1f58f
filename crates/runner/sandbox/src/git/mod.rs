//! Keeps the program from leaving commands that the user's git would run.
//!
//! Hooks are mounted read-only. A configuration file cannot be, because commands such as
//! `git push -u` replace it. The monitor cleans it instead, and sets aside new hooks and the files
//! that would lead git to a directory that was not checked.

pub(crate) mod config;

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    ffi::OsStr,
    fs::{self, File},
    io::{self, ErrorKind, Write},
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    time::UNIX_EPOCH,
};

use crate::{
    Plan,
    layout::Layout,
    paths::{Identity, children, identity, read_regular, resolve},
    scan::{Found, Scope},
    sys::fs::{open, path_of},
};

const CONFIGS: [&str; 2] = ["config", "config.worktree"];
/// The warnings must fit in a socket's buffer, because they are read after the monitor has exited.
const MAX_WARNINGS: usize = 20;
const MAX_WARNING_CHARS: usize = 500;

/// The repository of a linked worktree or a submodule. It has to point back at `worktree`, because
/// the program can write a `.git` file.
pub(crate) fn outside_directory(worktree: &Path) -> Option<PathBuf> {
    let pointer = worktree.join(".git");
    let directory = destination(&pointer).filter(|it| !it.starts_with(worktree))?;
    if destination(&directory.join("gitdir")) == Some(pointer) {
        let common = destination(&directory.join("commondir"))?;
        return (directory.parent()? == common.join("worktrees")).then_some(common);
    }
    let file = read_regular(&directory.join("config")).ok()?;
    let back = config::values(&file, &["core"], "worktree").pop()?;
    (resolve(&directory.join(back)).path == worktree).then_some(directory)
}

/// Where a `.git` link, or a file such as `.git` or `commondir`, leads.
fn destination(pointer: &Path) -> Option<PathBuf> {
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
        let path = Some(path).filter(|it| !it.contains(&0))?;
        resolve(&pointer.parent()?.join(OsStr::from_bytes(path)))
    };
    // A link in /proc leads elsewhere in each process.
    let is_stable = !resolved
        .links
        .iter()
        .any(|(link, _)| link.starts_with("/proc"));
    is_stable.then_some(resolved.path)
}

/// An empty `.git`, which uv puts in its caches, leads nowhere.
fn has_content(pointer: &Path) -> bool {
    pointer.symlink_metadata().is_ok_and(|it| it.len() > 0)
}

/// Whether git would find nothing to run or to read there.
fn is_inert(path: &Path) -> bool {
    let is_sample = |it: io::Result<fs::DirEntry>| {
        it.is_ok_and(|it| it.file_name().as_bytes().ends_with(b".sample"))
    };
    identity(path).is_none()
        || !path.is_symlink() && path.read_dir().is_ok_and(|mut it| it.all(is_sample))
}

/// The writable repositories, with their state at the start.
#[derive(Default)]
pub(crate) struct Guard {
    directories: BTreeSet<PathBuf>,
    configs: BTreeMap<PathBuf, Vec<u8>>,
    pointers: BTreeMap<PathBuf, Option<PathBuf>>,
    /// Hook directories, links and missing includes. Each must stay the same, or be inert.
    fixed: BTreeMap<PathBuf, Identity>,
    warnings: BTreeSet<String>,
}

impl Guard {
    /// Records the repositories, and makes their hooks read-only.
    pub(crate) fn new(found: &Found, layout: &mut Layout) -> Self {
        let mut guard = Self::default();
        let tops: Vec<_> = layout
            .writable()
            .flat_map(|it| [it.clone(), it.join(".git")])
            .collect();
        for pointer in &found.git_pointers {
            guard.pointers.insert(pointer.clone(), destination(pointer));
            let is_invalid = has_content(pointer) && destination(pointer).is_none();
            if (tops.contains(pointer) || is_invalid) && !pointer.is_symlink() {
                layout.make_read_only(pointer);
            }
        }
        let mut all_worktrees = Vec::new();
        for directory in &found.git_directories {
            if !layout.is_writable(directory) {
                continue;
            }
            guard.directories.insert(directory.clone());
            let (common, hooks) = (directory.join("commondir"), directory.join("hooks"));
            guard.pointers.insert(common.clone(), destination(&common));
            // A nested clone without hooks gets no mount, so that the program can delete it.
            if tops.contains(directory) || !is_inert(&hooks) {
                let _ = fs::create_dir(&hooks);
                guard.protect(&hooks, layout);
            }
            let pointers = guard.pointers.iter();
            let linked = pointers.filter(|(it, to)| {
                it.ends_with(".git") && to.as_ref().is_some_and(|to| to.starts_with(directory))
            });
            let worktrees = linked
                .map(|it| it.0)
                .chain([directory])
                .filter_map(|it| it.parent());
            let worktrees: Vec<_> = worktrees.map(Path::to_owned).collect();
            for name in CONFIGS {
                guard.record(&directory.join(name), &worktrees, layout);
            }
            all_worktrees.extend(worktrees);
        }
        guard.record_outside(all_worktrees, layout);
        guard
    }

    /// Enclosing repositories and the user's own settings can name hooks in a writable directory.
    fn record_outside(&mut self, mut worktrees: Vec<PathBuf>, layout: &mut Layout) {
        let enclosing = layout.writable().flat_map(|it| it.ancestors().skip(1));
        let enclosing: BTreeSet<_> = enclosing
            .filter(|it| it.join(".git").exists())
            .map(Path::to_owned)
            .collect();
        for top in enclosing {
            let own = destination(&top.join(".git")).unwrap_or_else(|| top.join(".git"));
            let common = destination(&own.join("commondir")).unwrap_or_else(|| own.clone());
            self.protect(&common.join("hooks"), layout);
            for file in [common.join("config"), own.join("config.worktree")] {
                self.record(&file, std::slice::from_ref(&top), layout);
            }
            worktrees.push(top);
        }
        let home = env::home_dir().unwrap_or_default();
        let variable = |name| {
            env::var_os(name)
                .map(PathBuf::from)
                .filter(|it| it.is_absolute())
        };
        let files = [
            "/etc/gitconfig".into(),
            variable("GIT_CONFIG_GLOBAL").unwrap_or_else(|| home.join(".gitconfig")),
            variable("XDG_CONFIG_HOME")
                .unwrap_or_else(|| home.join(".config"))
                .join("git/config"),
        ];
        for file in files {
            self.protect(&file, layout);
            self.record(&file, &worktrees, layout);
        }
    }

    /// A warning for each configuration file in which the program can read a credential.
    pub(crate) fn exposed_credentials(&self, layout: &Layout) -> Vec<String> {
        let exposed = self
            .configs
            .iter()
            .filter(|(path, file)| layout.is_visible(path) && config::has_credential(file));
        let warnings = exposed.map(|(path, _)| {
            format!(
                "the program can read a credential in `{}`: remove it, and use a connection",
                path.display()
            )
        });
        warnings.map(|it| printable(&it)).collect()
    }

    /// Records a configuration file, and protects the hooks and the files that it names.
    fn record(&mut self, path: &Path, worktrees: &[PathBuf], layout: &mut Layout) {
        if read_regular(path).is_err_and(|it| it.kind() != ErrorKind::NotFound) {
            self.fixed.extend(
                layout
                    .is_writable(path)
                    .then(|| (path.to_owned(), identity(path))),
            );
            self.protect(path, layout);
        }
        let resolved = resolve(path).path;
        let file = read_regular(&resolved).unwrap_or_default();
        if self.configs.insert(resolved, file.clone()).is_some() {
            return;
        }
        let locate = |base: &Path, value: &str| match (value.strip_prefix("~/"), env::home_dir()) {
            (Some(rest), Some(home)) => home.join(rest),
            _ => base.join(value),
        };
        for value in config::values(&file, &["core"], "hookspath") {
            for worktree in worktrees.iter().filter(|_| !value.is_empty()) {
                let hooks = locate(worktree, value);
                self.protect(&hooks, layout);
                // Husky generates such a directory again in every `npm install`.
                if read_regular(&hooks.join(".gitignore")).is_ok_and(|it| it.trim_ascii() == b"*") {
                    layout.use_copy(&hooks);
                }
            }
        }
        for value in config::values(&file, &["include", "includeif"], "path") {
            let included = locate(path.parent().unwrap_or(path), value);
            self.protect(&included, layout);
            self.record(&included, worktrees, layout);
        }
    }

    /// Makes a file read-only, or a directory and the scripts that it links to.
    fn protect(&mut self, path: &Path, layout: &mut Layout) {
        for path in children(path)
            .filter(|it| it.is_symlink())
            .chain([path.to_owned()])
        {
            let resolved = resolve(&path);
            // The user's editor may replace a file during the run.
            let end = Some(resolved.path).filter(|it| !it.is_file());
            for step in resolved.links.into_iter().map(|it| it.0).chain(end) {
                if layout.is_writable(&step) {
                    self.fixed.insert(step.clone(), identity(&step));
                }
            }
            layout.make_read_only(&path);
        }
    }

    /// Undoes dangerous changes to the known repositories.
    pub(crate) fn check(&mut self, layout: &Layout) {
        for directory in self.directories.clone() {
            self.fixed.entry(directory.join("hooks")).or_default();
            self.check_pointer(&directory.join("commondir"));
            for name in CONFIGS {
                self.check_config(&directory, name, layout);
            }
        }
        for (path, original) in self.fixed.clone() {
            if identity(&path) != original && !is_inert(&path) {
                self.set_aside(&path);
            }
        }
    }

    /// Checks new repositories too, and returns the warnings. Nothing may be running inside.
    pub(crate) fn finish(mut self, layout: &Layout, plan: &Plan) -> BTreeSet<String> {
        let mut found = Found::default();
        for root in layout.writable() {
            found.search(root, Scope::Whole, layout, plan);
        }
        let directories = found.git_directories.into_iter();
        self.directories
            .extend(directories.filter(|it| layout.is_writable(it)));
        self.check(layout);
        for pointer in found
            .git_pointers
            .iter()
            .filter(|it| layout.is_writable(it))
        {
            self.check_pointer(pointer);
        }
        // These are reported however many other warnings there are.
        let replaced = layout
            .protected
            .iter()
            .filter(|(path, it)| identity(path) != **it);
        let replaced = replaced.take(MAX_WARNINGS).map(|(path, _)| {
            format!(
                "`{}` was moved or replaced during the run: unless you did that, do not trust it",
                path.display()
            )
        });
        let error = found
            .error
            .map(|it| format!("not every git repository was checked: {it}"));
        self.warnings
            .extend(replaced.chain(error).map(|it| printable(&it)));
        self.warnings
    }

    fn check_pointer(&mut self, pointer: &Path) {
        let is_known = |to: &PathBuf| {
            self.directories.contains(to)
                || self
                    .pointers
                    .get(pointer)
                    .is_some_and(|it| it.as_ref() == Some(to))
        };
        if has_content(pointer) && !destination(pointer).as_ref().is_some_and(is_known) {
            self.set_aside(pointer);
        }
    }

    fn check_config(&mut self, directory: &Path, name: &str, layout: &Layout) {
        let path = directory.join(name);
        let original = self.configs.get(&path).map_or(&[][..], Vec::as_slice);
        let file = match in_place(&path, read_regular) {
            Ok(file) if file == original => return,
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return,
            Err(_) if self.fixed.contains_key(&path) => return,
            Err(_) => return self.set_aside(&path),
        };
        let is_worktree = |it: &str| layout.is_writable(&resolve(&directory.join(it)).path);
        let (kept, removed) = config::clean(&file, original, is_worktree);
        if config::is_redirected(&kept, original) {
            self.warn(&format!(
                "a remote was changed in `{}`: check it before you push",
                path.display()
            ));
        }
        if removed.is_empty() {
            return;
        }
        if in_place(&path, |path| replace(path, &kept)).is_err() {
            return self.set_aside(&path);
        }
        self.warn(&format!(
            "removed settings that might run commands from `{}`: {}",
            path.display(),
            Vec::from_iter(removed).join(", ")
        ));
    }

    fn set_aside(&mut self, path: &Path) {
        let (suffix, shown) = (unique("untrusted"), path.display());
        let renamed = in_place(path, |it| fs::rename(it, it.with_added_extension(&suffix)));
        self.warn(&match renamed {
            Ok(()) => format!(
                "`{shown}` might make git run commands, so `.{suffix}` was added to its name"
            ),
            Err(error) if error.kind() == ErrorKind::NotFound => return,
            Err(error) => {
                format!("check `{shown}` before you run git: it could not be set aside: {error}")
            }
        });
    }

    fn warn(&mut self, text: &str) {
        self.warnings.insert(match self.warnings.len() {
            ..MAX_WARNINGS => printable(text),
            _ => "there were more warnings about git: check the repositories before you use them"
                .to_owned(),
        });
    }
}

fn printable(text: &str) -> String {
    text.chars()
        .filter(|it| !it.is_control())
        .take(MAX_WARNING_CHARS)
        .collect()
}

/// Acts on a path whose parents the program cannot swap for links meanwhile.
fn in_place<T>(path: &Path, act: impl FnOnce(&Path) -> io::Result<T>) -> io::Result<T> {
    let (parent, name) = path
        .parent()
        .zip(path.file_name())
        .ok_or(ErrorKind::InvalidInput)?;
    let parent = open(None, &parent.join("."))?;
    act(&path_of(&parent).join(name))
}

fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let staged = path.with_added_extension(unique("new"));
    let mut file = File::create_new(&staged)?;
    file.set_permissions(path.symlink_metadata()?.permissions())?;
    file.write_all(content)?;
    fs::rename(staged, path)
}

/// A name that the program cannot take in advance.
fn unique(prefix: &str) -> String {
    format!(
        "{prefix}-{:x}",
        UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos()
    )
}
