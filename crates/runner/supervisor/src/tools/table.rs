//! What Chancery knows about version managers and package managers, and where their files are.

use std::{
    collections::BTreeMap,
    env,
    path::{Path, PathBuf},
    sync::LazyLock,
};

use chancery_sandbox::outside::matches;
use serde::Deserialize;

pub(super) static TABLE: LazyLock<Table> =
    LazyLock::new(|| toml::from_str(include_str!("tools.toml")).unwrap_or_default());

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Table {
    pub(super) moved_by: BTreeMap<String, String>,
    pub(super) tool: Vec<Tool>,
    pub(super) question: Vec<Question>,
}

/// How to ask a package manager for its settings.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Question {
    pub(super) registry: String,
    /// The package manager's possible program names. The first one that is installed is run with
    /// the shell command `variable program arguments`, where `variable` is an optional environment
    /// assignment such as `PIP_NO_INPUT=1`.
    pub(super) programs: String,
    pub(super) variable: String,
    pub(super) arguments: String,
    /// For a launcher that downloads the tool, such as Corepack: the environment variable that
    /// selects its cache, and the cache's directory. The launcher needs its cache, because the
    /// query runs without a network.
    pub(super) downloads: Option<(String, String)>,
    /// Text that the package manager's output must contain to be valid. `setting` is a regular
    /// expression that captures each setting's key and value from that output.
    pub(super) marker: String,
    pub(super) setting: String,
    /// The keys of the settings that replace the public registry with another registry, as in
    /// [`Tool::replaces`].
    ///
    /// `compares` holds the keys of the other settings to check. Their values must be the same
    /// inside the sandbox as outside.
    pub(super) replaces: String,
    pub(super) compares: String,
}

/// A version manager or package manager in `tools.toml`. A field that holds a list separates its
/// items with spaces. A name pattern has at most one `*`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Tool {
    /// The directory that holds the tool's toolchains. `share` lists the paths to share with the
    /// sandbox, which may be relative to this directory.
    pub(super) home: Option<String>,
    pub(super) share: String,
    /// The environment variable that lists the directories that the tool trusts, and a pattern for
    /// the symbolic links with which the tool records them.
    pub(super) trust: Option<(String, String)>,
    /// The settings files that are copied into the sandbox. A leading `../` stands for each
    /// directory above the working directory. `PREFIX/` stands for each install prefix, such as
    /// `/usr` for programs in `/usr/bin`.
    pub(super) files: String,
    /// The tool's settings files in a project. An agent can write them, so they may make the
    /// sandbox block a package registry, but never make it allow one.
    pub(super) project: String,
    pub(super) format: Format,
    /// Patterns for the environment variables that hold settings. In a pattern such as `PIP_*`, the
    /// part that `*` matches is the setting's key.
    pub(super) variables: String,
    /// The public registry of a package manager.
    pub(super) registry: Option<String>,
    /// The settings keys that replace the public package registry. If one names a private registry,
    /// the sandbox blocks the public one, so that the tool cannot fall back to it. `adds` lists the
    /// keys that name additional registries. Key comparisons ignore case and punctuation.
    pub(super) replaces: String,
    pub(super) adds: String,
    /// The settings keys that are copied into the sandbox, besides those in `replaces` and `adds`.
    /// `omit` lists the keys that are left out without telling the user.
    pub(super) keep: String,
    pub(super) omit: String,
}

#[derive(Clone, Copy, Default, Deserialize, PartialEq)]
#[serde(rename_all = "lowercase")]
pub(super) enum Format {
    /// Each line begins with a key.
    #[default]
    Lines,
    /// Like `Lines`, but a value continues in the indented lines below its key.
    Ini,
    Toml,
    Yaml,
    Maven,
    /// A settings file that is a script, or that cannot be filtered key by key for another reason.
    Opaque,
}

impl Table {
    /// Resolves a path that begins with `~/`, taking into account variables such as `CARGO_HOME`
    /// that relocate it.
    pub(super) fn locate(&self, path: &str, home: &Path) -> PathBuf {
        let moved = self.moved_by.iter().rev().find_map(|(from, variables)| {
            let rest = Path::new(path).strip_prefix(from).ok()?;
            let to = variables.split(' ').find_map(|it| {
                let (name, below) = it.split_once('/').unwrap_or((it, ""));
                let to = in_home(&env::var(name).ok()?, home);
                to.is_absolute().then(|| to.join(below))
            })?;
            Some(to.join(rest).components().collect())
        });
        moved.unwrap_or_else(|| in_home(path, home))
    }

    /// Finds the files that match `pattern`. Returns each file's actual path, and the default path
    /// that it has if no variable relocates it.
    pub(super) fn find(&self, pattern: &str, home: &Path) -> Vec<(PathBuf, PathBuf)> {
        let mut above = Path::new(pattern).ancestors().filter_map(Path::to_str);
        let fixed = above.find(|it| !it.contains('*')).unwrap_or("");
        let usual = in_home(fixed, home);
        let mut found = Vec::new();
        // A variable may also move a single file that the pattern matches.
        let moved = self.moved_by.keys().map(String::as_str);
        for path in moved.filter(|it| is_match(pattern, it)) {
            found.push((self.locate(path, home), in_home(path, home)));
        }
        let base = self.locate(fixed, home);
        for path in matches(&self.locate(pattern, home)) {
            let below = path.strip_prefix(&base).unwrap_or(Path::new(""));
            let inside = usual.join(below).components().collect();
            found.push((path, inside));
        }
        found
    }
}

pub(super) fn in_home(path: &str, home: &Path) -> PathBuf {
    (path.strip_prefix("~/")).map_or_else(|| path.into(), |it| home.join(it))
}

pub(super) fn is_match(pattern: &str, name: &str) -> bool {
    match pattern.split_once('*') {
        Some((head, tail)) => name.strip_prefix(head).is_some_and(|it| it.ends_with(tail)),
        None => pattern == name,
    }
}
