//! Asks the user's git about its settings and files, before the sandbox exists.

use std::{
    cell::{Cell, OnceCell},
    collections::BTreeSet,
    env,
    ffi::OsStr,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
    process::Output,
};

use crate::{SandboxSpec, layout::Layout, sys};

const TIMEOUT_SECONDS: u32 = 3;

/// A key, whose section and name are in lower case, and its value. A key alone means `true`.
#[derive(Clone)]
pub(super) struct Setting {
    pub(super) key: String,
    pub(super) value: String,
    /// If false, `key` and `value` are escaped, and serve only to name the setting in a message.
    pub(super) is_utf8: bool,
}

impl Setting {
    pub(super) fn new(key: impl Into<String>, value: impl Into<String>) -> Self {
        Self {
            key: key.into(),
            value: value.into(),
            is_utf8: true,
        }
    }

    pub(super) fn of_path(key: &str, path: &Path) -> Self {
        Self::from_entry(&[key.as_bytes(), b"\n", path.as_os_str().as_bytes()].concat())
    }

    fn from_entry(entry: &[u8]) -> Self {
        let mut parts = entry.splitn(2, |byte| *byte == b'\n');
        let key = parts.next().unwrap_or_default();
        let value = parts.next().unwrap_or(b"true");
        match (str::from_utf8(key), str::from_utf8(value)) {
            (Ok(key), Ok(value)) => Self::new(key, value),
            _ => Self {
                key: key.escape_ascii().to_string(),
                value: value.escape_ascii().to_string(),
                is_utf8: false,
            },
        }
    }

    /// The section, the subsection and the name.
    pub(super) fn parts(&self) -> (&str, Option<&str>, &str) {
        let (section, rest) = self.key.split_once('.').unwrap_or(("", &self.key));
        match rest.rsplit_once('.') {
            Some((subsection, name)) => (section, Some(subsection), name),
            None => (section, None, rest),
        }
    }

    /// The key without its subsection, which may hold a secret.
    pub(super) fn name(&self) -> String {
        let (section, _, name) = self.parts();
        format!("{section}.{name}")
    }

    /// Whether it is one of `patterns`, each of which is `SECTION` or `SECTION.NAME`.
    pub(super) fn is_in(&self, patterns: &str) -> bool {
        let (section, ..) = self.parts();
        let name = self.name();
        patterns
            .split_whitespace()
            .any(|pattern| pattern == section || pattern == name)
    }
}

pub(crate) struct Git<'a> {
    /// `None` if git is not installed.
    program: OnceCell<Option<PathBuf>>,
    plan: &'a SandboxSpec,
    has_timed_out: Cell<bool>,
}

impl<'a> Git<'a> {
    pub(crate) const fn new(plan: &'a SandboxSpec) -> Self {
        Self {
            program: OnceCell::new(),
            plan,
            has_timed_out: Cell::new(false),
        }
    }

    pub(crate) fn report_timeout(&self, layout: &mut Layout) {
        if self.has_timed_out.get() {
            layout.warn("git did not list its settings or files in time, so the warnings about them may be incomplete: check that `git status` works");
        }
    }

    /// `None` if git is not installed, or cannot be started.
    fn run(&self, directory: &Path, arguments: &[&OsStr]) -> Option<Output> {
        let projects = &self.plan.projects;
        let program = self.program.get_or_init(|| projects.find_git()).as_ref()?;
        let mut command = projects.git(program, directory)?;
        command.args(arguments);
        command.envs(self.plan.git_variables.iter().cloned());
        // The program can have put a FIFO in the place of a file.
        sys::process::limit_time(&mut command, TIMEOUT_SECONDS);
        command.output().ok()
    }

    /// The entries of a command's output, which `-z` separates. If git fails there are none, so
    /// fewer settings are copied and more files are hidden.
    fn entries(&self, directory: &Path, arguments: &[&OsStr]) -> Vec<Vec<u8>> {
        let Some(output) = self.run(directory, arguments) else {
            return Vec::new();
        };
        if output.status.code().is_none() {
            self.has_timed_out.set(true);
        }
        output
            .stdout
            .split(|byte| *byte == 0)
            .filter(|entry| !entry.is_empty())
            .map(<[u8]>::to_vec)
            .collect()
    }

    /// The settings in one file, without those that it includes.
    pub(super) fn settings_in(&self, file: &Path) -> Vec<Setting> {
        let arguments = ["config", "-z", "--list", "--no-includes", "--file"].map(OsStr::new);
        let entries = self.entries(
            Path::new("/"),
            &[&arguments[..], &[file.as_os_str()]].concat(),
        );
        entries
            .iter()
            .map(|entry| Setting::from_entry(entry))
            .collect()
    }

    /// The settings that apply in the working directory, each with its scope, such as `global`.
    pub(super) fn effective_settings(&self) -> Vec<(String, Setting)> {
        let entries = self.entries(
            &self.plan.directory,
            &["config", "-z", "--list", "--show-scope"].map(OsStr::new),
        );
        let (pairs, _) = entries.as_chunks();
        pairs
            .iter()
            .map(|[scope, entry]| (scope.escape_ascii().to_string(), Setting::from_entry(entry)))
            .collect()
    }

    /// The files below a directory that `git commit -a` would commit.
    pub(crate) fn tracked_files(&self, directory: &Path) -> BTreeSet<PathBuf> {
        let arguments = "-c core.fsmonitor= -c protocol.allow=never ls-files -z -v".split(' ');
        let entries = self.entries(directory, &Vec::from_iter(arguments.map(OsStr::new)));
        let names = entries.iter().filter_map(|entry| entry.strip_prefix(b"H "));
        names
            .map(|name| directory.join(OsStr::from_bytes(name)))
            .collect()
    }

    /// Those of a directory's `files` whose exact content is in a repository's index, so that hiding
    /// them would keep nothing from the program. That git tracks one is not enough: the program can
    /// add any path.
    pub(crate) fn unchanged_files(&self, directory: &Path, files: &[&PathBuf]) -> Vec<PathBuf> {
        let run = |command: &str, names: Vec<&OsStr>| {
            let options = "-c core.fsmonitor= -c protocol.allow=never --literal-pathspecs";
            let arguments = options.split(' ').chain(command.split(' ')).map(OsStr::new);
            let entries = match names.is_empty() || self.has_timed_out.get() {
                true => Vec::new(),
                false => self.entries(directory, &Vec::from_iter(arguments.chain(names))),
            };
            // A file whose name is not UTF-8 counts as changed, and is hidden.
            Vec::from_iter(entries.into_iter().flat_map(String::from_utf8))
        };
        let names = files.iter().filter_map(|file| file.file_name()).collect();
        let entries = run("ls-files -z --stage --", names);
        // Each entry is `MODE HASH STAGE\tNAME`.
        let staged = Vec::from_iter(entries.iter().filter_map(|entry| {
            let (fields, name) = entry.split_once('\t')?;
            let is_asked = files.contains(&&directory.join(name));
            is_asked.then_some((OsStr::new(name), fields.split(' ').nth(1)?))
        }));
        let names = staged.iter().map(|(name, _)| *name).collect();
        let hashes = run("hash-object --no-filters --", names).concat();
        let mut unchanged = Vec::new();
        for ((name, staged_hash), hash) in staged.into_iter().zip(hashes.lines()) {
            if staged_hash == hash {
                unchanged.push(directory.join(name));
            }
        }
        unchanged
    }

    fn variable(&self, name: &str) -> Option<PathBuf> {
        let (_, value) = self
            .plan
            .git_variables
            .iter()
            .find(|(own, _)| own == name)?;
        Some(PathBuf::from(value)).filter(|path| path.is_absolute())
    }

    /// Where git looks for the files `config`, `ignore` and `attributes`.
    pub(super) fn user_directory(&self) -> PathBuf {
        let default = || env::home_dir().unwrap_or_default().join(".config");
        self.variable("XDG_CONFIG_HOME")
            .unwrap_or_else(default)
            .join("git")
    }

    /// The user's configuration files, in the order in which git reads them.
    pub(super) fn global_files(&self) -> Vec<PathBuf> {
        match self.variable("GIT_CONFIG_GLOBAL") {
            Some(file) => vec![file],
            None => vec![
                self.user_directory().join("config"),
                env::home_dir().unwrap_or_default().join(".gitconfig"),
            ],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_that_is_not_utf8_keeps_its_name_and_is_marked() {
        let setting = Setting::from_entry(b"user.name\nZo\xeb");
        assert_eq!(setting.name(), "user.name");
        assert!(!setting.is_utf8);
        assert!(Setting::from_entry("user.name\nZoë".as_bytes()).is_utf8);
    }
}
