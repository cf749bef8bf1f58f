//! Keeps the program from leaving commands that the user's git would run.
//!
//! Hooks are mounted read-only. A configuration file cannot be, because commands such as
//! `git push -u` replace it. The monitor cleans it instead, and sets aside new hooks and the files
//! that would lead git to a directory that was not checked.

mod baseline;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
};

pub(crate) use self::baseline::Baseline;
use super::{
    Git, config,
    files::{create, in_place, replace, unique},
    hooks::{self, is_inert},
    pointers::{self, destination},
    settings::located,
    worktrees::{Worktrees, keep_stranded},
};
use crate::{
    Error, SandboxSpec,
    channel::Warning,
    layout::Layout,
    mounts::Namespaces,
    paths::{Identity, children, identity, listed, other_spelling, quoted, read_regular, resolve},
    scan::{Found, Scope, is_out_of_reach},
};

const CONFIGS: [&str; 2] = ["config", "config.worktree"];
/// The warnings must fit in a socket's buffer, because a stopped caller does not read them.
const MAX_WARNINGS: usize = 20;
const MAX_COPIES: usize = 200;
const CHECK_REPOSITORIES: &str =
    "Check the settings and hooks of the git repositories before you use them";

/// An empty `.git`, which uv puts in its caches, leads nowhere.
fn has_content(pointer: &Path) -> bool {
    pointer.symlink_metadata().is_ok_and(|file| file.len() > 0)
}

/// Whether the program could bypass a mount on `path` by writing its name in another case.
fn has_writable_spelling(path: &Path, layout: &Layout) -> bool {
    path.parent()
        .is_some_and(|parent| layout.is_writable(parent))
        && other_spelling(path).is_some()
}

/// The writable repositories, with their state at the start.
#[derive(Default)]
pub(crate) struct Guard {
    directories: BTreeSet<PathBuf>,
    configs: BTreeMap<PathBuf, Vec<u8>>,
    pointers: BTreeMap<PathBuf, Option<PathBuf>>,
    /// Hook directories, links and missing includes. Each must stay the same, or be inert.
    fixed: BTreeMap<PathBuf, Identity>,
    /// Protected paths that another spelling can still change, each with its files' contents.
    frozen: BTreeMap<PathBuf, BTreeMap<PathBuf, hooks::Content>>,
    /// The hook directories that the sandbox replaces with a copy, so that Git LFS or Husky can
    /// install hooks there.
    copied_hooks: Vec<PathBuf>,
    /// The configuration files that could not be read in full.
    unreadable: Vec<PathBuf>,
    worktrees: Worktrees,
    /// How many configuration files were copied before they were cleaned.
    copies: usize,
    warnings: BTreeSet<Warning>,
    unreported: Vec<Warning>,
}

impl Guard {
    /// The contents of the configuration files.
    pub(super) fn configs(&self) -> impl Iterator<Item = (&PathBuf, &Vec<u8>)> {
        self.configs.iter()
    }

    /// Records the repositories, and makes their hooks read-only.
    pub(crate) fn new(
        found: &Found,
        layout: &mut Layout,
        git: &Git<'_>,
        has_lfs: bool,
        others: Vec<(Layout, Self)>,
    ) -> Self {
        let mut guard = Self {
            worktrees: Worktrees::protect(&found.git_directories, layout),
            ..Self::default()
        };
        let tops: Vec<_> = layout
            .writable()
            .flat_map(|root| [root.clone(), root.join(".git")])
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
            if layout.is_visible(directory) {
                pointers::report_alternates(directory, layout);
            }
            if !layout.is_writable(directory) {
                continue;
            }
            guard.directories.insert(directory.clone());
            let common = directory.join("commondir");
            let hooks = directory.join("hooks");
            guard.pointers.insert(common.clone(), destination(&common));
            // A nested clone without hooks gets no mount, so that the program can delete it.
            if tops.contains(directory) || !is_inert(&hooks) {
                // If it cannot be created, `check` sets aside any hooks that appear there.
                let _ = fs::create_dir(&hooks);
                guard.protect(&hooks, layout);
                if has_lfs && hooks::has_only_samples(&hooks) {
                    layout.use_copy(&hooks);
                    guard.copied_hooks.push(hooks);
                }
            }
            let worktrees = guard.worktrees_of(directory);
            for name in CONFIGS {
                guard.record(&directory.join(name), &worktrees, layout);
            }
            all_worktrees.extend(worktrees);
        }
        guard.record_outside(all_worktrees, layout, git);
        guard.distrust(others);
        guard
    }

    /// The working trees that use a git directory.
    fn worktrees_of(&self, directory: &Path) -> Vec<PathBuf> {
        let mut worktrees = Vec::new();
        for (pointer, target) in &self.pointers {
            if pointer.ends_with(".git")
                && let Some(target) = target
                && target.starts_with(directory)
            {
                worktrees.extend(pointer.parent());
            }
        }
        worktrees.extend(directory.parent());
        worktrees.into_iter().map(Path::to_owned).collect()
    }

    /// Removes from the baseline what another sandbox's guard has yet to undo.
    fn distrust(&mut self, others: Vec<(Layout, Self)>) {
        for (layout, other) in others {
            for (path, file) in &mut self.configs {
                if layout.is_writable(path) && CONFIGS.iter().any(|name| path.ends_with(name)) {
                    let original = other.configs.get(path).map_or(&[][..], Vec::as_slice);
                    *file = config::clean(file, original, |_| false).0;
                }
            }
            self.pointers.retain(|path, to| {
                !layout.is_writable(path) || other.pointers.get(path) == Some(to)
            });
        }
    }

    /// Enclosing repositories and the user's own settings can name hooks in a writable directory.
    fn record_outside(&mut self, mut worktrees: Vec<PathBuf>, layout: &mut Layout, git: &Git<'_>) {
        let enclosing = layout.writable().flat_map(|root| root.ancestors().skip(1));
        let enclosing: BTreeSet<_> = enclosing
            .filter(|above| above.join(".git").exists())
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
        for file in git
            .global_files()
            .into_iter()
            .chain(["/etc/gitconfig".into()])
        {
            self.protect(&file, layout);
            self.record(&file, &worktrees, layout);
        }
    }

    /// Fails if a repository's configuration has a credential, which cannot be hidden, or cannot be
    /// checked. It only warns about a file that the user has shared on purpose.
    pub(crate) fn check_configs(
        &self,
        layout: &mut Layout,
        named: &[PathBuf],
    ) -> Result<(), Error> {
        let mut faults = Vec::new();
        for (path, file) in &self.configs {
            if layout.is_visible(path) && config::has_credential(file) {
                let what = format!("the program can read a credential in `{}`", path.display());
                faults.push((path, what, "remove it, and use a connection"));
            }
        }
        for path in &self.unreadable {
            let what = format!(
                "`{}` is too large, unreadable or has unusual syntax, so the hooks and files that it names cannot be protected",
                path.display()
            );
            faults.push((
                path,
                what,
                "keep it short, with one UTF-8 setting on each line",
            ));
        }
        for (path, what, remedy) in faults {
            if layout.is_writable(path) && !named.contains(path) {
                let option = format!("To share it, pass --allow-write {}", quoted(path));
                return Err(Error::new(
                    format_args!("{what}"),
                    &format!("{remedy}. {option}"),
                ));
            }
            layout.warn(&format!("{what}: {remedy}"));
        }
        Ok(())
    }

    /// Records a configuration file, and protects the hooks and the files that it names.
    fn record(&mut self, path: &Path, worktrees: &[PathBuf], layout: &mut Layout) {
        if read_regular(path).is_err_and(|error| error.kind() != ErrorKind::NotFound) {
            if layout.is_writable(path) {
                self.fixed.insert(path.to_owned(), identity(path));
            }
            self.protect(path, layout);
        }
        let resolved = resolve(path).path;
        let read = read_regular(&resolved);
        let is_understood = match &read {
            Ok(file) => !config::has_unreadable_path(file),
            Err(error) => !resolved.is_file() || is_out_of_reach(&resolved, error),
        };
        if !is_understood {
            self.unreadable.push(resolved.clone());
        }
        let file = read.unwrap_or_default();
        if self.configs.insert(resolved, file.clone()).is_some() {
            return;
        }
        for value in config::values(&file, &["core"], "hookspath") {
            for worktree in worktrees.iter().filter(|_| !value.is_empty()) {
                let hooks = located(value, worktree);
                self.protect(&hooks, layout);
                // Husky generates such a directory again in every `npm install`.
                if read_regular(&hooks.join(".gitignore"))
                    .is_ok_and(|rules| rules.trim_ascii() == b"*")
                {
                    layout.use_copy(&hooks);
                    self.copied_hooks.push(hooks);
                }
            }
        }
        for value in config::values(&file, &["include", "includeif"], "path") {
            let included = located(value, path.parent().unwrap_or(path));
            self.protect(&included, layout);
            self.record(&included, worktrees, layout);
        }
    }

    /// Makes a file read-only, or a directory and the scripts that it links to.
    fn protect(&mut self, path: &Path, layout: &mut Layout) {
        let links = children(path).filter(|child| child.is_symlink());
        for path in links.chain([path.to_owned()]) {
            let resolved = resolve(&path);
            let target = &resolved.path;
            // The user's editor may replace a file during the run.
            let end = (!target.is_file()).then_some(target);
            for step in resolved.link_paths().chain(end) {
                if layout.is_writable(step) {
                    self.fixed.insert(step.clone(), identity(step));
                }
            }
            if target
                .ancestors()
                .any(|above| has_writable_spelling(above, layout))
            {
                self.frozen.insert(target.clone(), hooks::contents(target));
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
        for (path, originals) in self.frozen.clone() {
            for (file, (content, _)) in hooks::contents(&path) {
                if originals
                    .get(&file)
                    .is_none_or(|(original, _)| *original != content)
                    && !hooks::is_lfs_hook(&content)
                {
                    self.set_aside(&file);
                }
            }
            for (file, (content, mode)) in &originals {
                // A file that cannot be restored is missing, so git runs nothing, and the next check tries again.
                if identity(file).is_none()
                    && in_place(file, |file| create(file, content, *mode)).is_ok()
                {
                    self.report_restored(file);
                }
            }
        }
    }

    /// Keeps the records of unshared worktrees protected while the user works in them.
    pub(crate) fn follow_worktrees(&mut self, layout: &Layout, namespaces: &Namespaces) {
        for file in self.worktrees.follow(&self.directories, layout, namespaces) {
            self.report_restored(&file);
        }
    }

    fn report_restored(&mut self, file: &Path) {
        let what = format!(
            "`{}` was changed or deleted, and has been restored",
            file.display()
        );
        self.warn(&what, "If you made that change, repeat it after the run");
    }

    /// The warnings since the last call.
    pub(crate) fn new_warnings(&mut self) -> Vec<Warning> {
        std::mem::take(&mut self.unreported)
    }

    /// Warns about the hooks that the program has put in its copies.
    pub(crate) fn report_discarded_hooks(&mut self, namespaces: &Namespaces) {
        for directory in std::mem::take(&mut self.copied_hooks) {
            let changed = namespaces.changed_in(&directory);
            let names = changed.iter().filter_map(|hook| hook.file_name());
            let names = BTreeSet::from_iter(names.map(|name| name.display().to_string()));
            if !names.is_empty() {
                let shown = directory.display();
                let names = listed(names, 5);
                let fix = match directory.with_file_name("lfs").is_dir() {
                    true => "Run `git lfs update` before you push",
                    false => "If you want them, install them outside the run",
                };
                self.warn(
                    &format!("discarded the new or changed hooks in `{shown}`: {names}"),
                    fix,
                );
            }
        }
    }

    /// Finds the repositories and worktrees that the program could have written.
    fn find_repositories(&self, layout: &Layout) -> Found {
        let search = || {
            let mut found = Found::default();
            for root in layout.writable() {
                found.search(root, Scope::Directories, layout, &SandboxSpec::default());
            }
            found
        };
        let mut found = search();
        // The user or another run may have added a worktree after the search had passed its record.
        let mut directories = BTreeSet::from_iter(found.git_directories.drain(..));
        let lacks_record = |pointer: &PathBuf| {
            !self.pointers.contains_key(pointer)
                && destination(pointer).is_none_or(|target| !directories.contains(&target))
        };
        if found.git_pointers.iter().any(lacks_record) {
            directories.extend(search().git_directories);
        }
        found.git_directories.extend(directories);
        found
    }

    /// Checks new repositories too, and returns the new warnings. Nothing may be running inside.
    pub(crate) fn finish(mut self, layout: &Layout) -> Vec<Warning> {
        let found = self.find_repositories(layout);
        for directory in found.git_directories {
            if !layout.is_writable(&directory) || self.directories.contains(&directory) {
                continue;
            }
            if let Some(warning) = keep_stranded(&directory, layout) {
                self.report(warning);
            }
            self.directories.insert(directory);
        }
        self.check(layout);
        for pointer in &found.git_pointers {
            if layout.is_writable(pointer) {
                self.check_pointer(pointer);
            }
        }
        // These are reported however many other warnings there are.
        let replaced = layout
            .protected
            .iter()
            .filter(|(path, original)| identity(path) != **original);
        let replaced = replaced.take(MAX_WARNINGS).map(|(path, _)| {
            let what = format!("`{}` was moved or replaced during the run", path.display());
            Warning::of_git(&what, "Unless you did that, do not trust it")
        });
        self.unreported.extend(replaced);
        if let Some(error) = found.error {
            let what = format!("not every git repository was checked: {error}");
            self.unreported
                .push(Warning::of_git(&what, CHECK_REPOSITORIES));
        }
        self.unreported
    }

    fn check_pointer(&mut self, pointer: &Path) {
        if !has_content(pointer) {
            return;
        }
        let original = self.pointers.get(pointer).and_then(Option::as_ref);
        let is_known =
            |target: PathBuf| self.directories.contains(&target) || original == Some(&target);
        if !destination(pointer).is_some_and(is_known) {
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
        let is_worktree = |value: &str| layout.is_writable(&resolve(&directory.join(value)).path);
        let (kept, removed) = config::clean(&file, original, is_worktree);
        if config::is_redirected(&kept, original) {
            let what = format!("a remote was changed in `{}`", path.display());
            self.warn(
                &what,
                "Check `git remote -v` and the branch's upstream before you push",
            );
        }
        if removed.is_empty() {
            return;
        }
        // The user may have added some of the settings.
        self.copies += 1;
        let copy =
            (self.copies <= MAX_COPIES).then(|| path.with_added_extension(unique("untrusted")));
        if let Some(copy) = &copy
            && in_place(copy, |copy| create(copy, &file, 0o600)).is_err()
        {
            return self.set_aside(&path);
        }
        if in_place(&path, |path| replace(path, &kept)).is_err() {
            return self.set_aside(&path);
        }
        let fix = match copy {
            Some(copy) => format!(
                "If you set any of them, copy it from `{}` after the run",
                copy.display()
            ),
            None => "If you set any of them, set it again after the run".to_owned(),
        };
        let shown = path.display();
        let removed = listed(removed, 12);
        self.warn(
            &format!("removed settings that might run commands from `{shown}`: {removed}"),
            &fix,
        );
    }

    fn set_aside(&mut self, path: &Path) {
        let suffix = unique("untrusted");
        let shown = path.display();
        match in_place(path, |entry| {
            fs::rename(entry, entry.with_added_extension(&suffix))
        }) {
            Ok(()) => self.warn(
                &format!(
                    "`{shown}` might make git run commands, so `.{suffix}` was added to its name"
                ),
                "If you trust its contents, rename it back after the run",
            ),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => self.warn(
                &format!("`{shown}` could not be set aside: {error}"),
                "Check it before you run git",
            ),
        }
    }

    fn warn(&mut self, what: &str, fix: &str) {
        self.report(Warning::of_git(what, fix));
    }

    pub(crate) fn report(&mut self, warning: Warning) {
        let warning = match self.warnings.len() {
            ..MAX_WARNINGS => warning,
            _ => Warning::of_git("there were more warnings", CHECK_REPOSITORIES),
        };
        if self.warnings.insert(warning.clone()) {
            self.unreported.push(warning);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::paths::MAX_FILE_BYTES;

    #[test]
    fn a_configuration_whose_paths_cannot_be_read_is_reported() {
        let temporary = tempfile::tempdir().unwrap();
        let file = temporary.path().join("config");
        let oversized = vec![b'\n'; MAX_FILE_BYTES as usize];
        for (content, faults) in [
            (&b"[core]\n\thooksPath = hooks\n# hooksPath = old\n"[..], 0),
            (
                b"[alias]\n\tup = !git config core.hooksPath h && \\\n\tls\n",
                0,
            ),
            (b"[core] hooksPath = hooks\n", 1),
            (b"[include]\n\tpath = caf\xe9\n", 1),
            (&oversized, 1),
        ] {
            fs::write(&file, content).unwrap();
            let mut layout = Layout::default();
            let mut guard = Guard::default();
            guard.record(&file, &[], &mut layout);
            // The file is outside every writable directory, so its fault is only a warning.
            guard.check_configs(&mut layout, &[]).unwrap();
            assert_eq!(layout.messages.len(), faults);
        }
    }
}
