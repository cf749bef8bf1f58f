//! Derives the program's git configuration from the user's, at every start.
//!
//! Each of the user's files is copied without its secrets. Conditional includes keep their conditions, so
//! they also apply to the repositories that the program clones.

mod install;

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fmt::Write,
    path::{Path, PathBuf},
};

use super::{
    Git, config,
    program::Setting,
    remotes::{Address, Remotes},
};
use crate::{
    SandboxSpec,
    layout::{Layout, Mount},
    paths::{Resolved, quoted, read_regular, resolve},
};

/// Where the copies are inside.
const COPIES: &str = "/.chancery/git";

/// What is carried in, unless it is [`LEFT_OUT`] or looks like a secret.
const CARRIED: &str = "add advice alias am apply author blame branch checkout clean clone color column commit \
    committer core delta diff difftool feature fetch filter format fsck gc grep help i18n include includeif index \
    init interactive lfs log mailmap maintenance merge mergetool notes pack pager pretty protocol pull push rebase \
    remote repack rerere reset revert safe sequence stash status submodule tag trailer transfer url user \
    versionsort worktree http.postbuffer http.version";
/// These need the user's keys or services.
const LEFT_OUT: &str =
    "core.askpass core.fsmonitor core.gitproxy core.sshcommand maintenance.repo remote.proxy";
/// The settings that turn signing on, and those that it needs.
const SIGNS: &str = "commit.gpgsign tag.gpgsign tag.forcesignannotated push.gpgsign";
const SIGNING_KEYS: &str = "gpg user.signingkey";
const FILES: &str = "blame.ignorerevsfile commit.template core.attributesfile core.excludesfile diff.orderfile \
    format.signaturefile mailmap.file";
const DIRECTORIES: &str = "core.hookspath init.templatedir";
const INCLUDES: &str = "include.path includeif.path";
/// Programs that git has a default for, and those without which its results differ.
const OPTIONAL_PROGRAMS: &str = "core.editor core.pager sequence.editor";
const PROGRAMS: &str = "diff.command diff.external diff.textconv filter lfs.storage merge.driver";
const REMOTES: &str = "remote.url remote.pushurl";
const SECRET_WORDS: [&str; 9] = [
    "ghp_",
    "gho_",
    "github_pat_",
    "glpat-",
    "xoxb-",
    "token=",
    "password=",
    "secret=",
    "api_key=",
];

pub(crate) struct Settings {
    /// The directories that the user's settings name, and that are now shared.
    pub(crate) shared: Vec<PathBuf>,
    pub(crate) has_lfs: bool,
    effective: Vec<(String, Setting)>,
    remotes: Remotes,
    /// Whether the user has shared a signing key.
    can_sign: bool,
    /// The content of `~/.gitconfig`, and of the file that it includes first.
    global: Vec<Setting>,
    defaults: Vec<Setting>,
    /// The copies by their paths inside, and which of them are ignore files.
    copies: BTreeMap<PathBuf, Vec<u8>>,
    ignore_files: BTreeSet<PathBuf>,
}

impl Settings {
    pub(crate) fn derive(git: &Git<'_>, layout: &mut Layout, plan: &SandboxSpec) -> Self {
        let effective = match plan.home {
            Some(_) => git.effective_settings(),
            None => Vec::new(),
        };
        let mut keys = vec!["~/.gnupg"];
        for (_, setting) in &effective {
            if setting.key == "user.signingkey" {
                keys.push(&setting.value);
            }
        }
        let can_sign = keys.iter().any(|key| {
            let path = resolve(&located(key, &plan.directory)).path;
            path.exists() && layout.is_visible(&path)
        });
        let mut settings = Self {
            shared: Vec::new(),
            has_lfs: effective
                .iter()
                .any(|(_, setting)| setting.key.starts_with("filter.lfs.")),
            can_sign,
            effective,
            remotes: Remotes::new(&plan.git_hosts),
            global: Vec::new(),
            defaults: Vec::new(),
            copies: BTreeMap::new(),
            ignore_files: BTreeSet::new(),
        };
        if plan.home.is_some() {
            settings.read(git, layout, plan);
        }
        settings
    }

    /// Returns the user's files and directories that [`Self::derive`] brings into the sandbox. It
    /// finds them without running git.
    pub(crate) fn sources(git: &Git<'_>) -> BTreeSet<PathBuf> {
        let defaults = ["ignore", "attributes"].map(|name| git.user_directory().join(name));
        let mut pending = git.global_files();
        let mut sources = BTreeSet::from(defaults);
        let mut seen = BTreeSet::new();
        while let Some(path) = pending.pop() {
            let real = resolve(&path).path;
            // An unreadable file brings no further files into the sandbox.
            if let Ok(file) = read_regular(&real)
                && seen.insert(real)
            {
                pending.extend(named_paths(&file, INCLUDES, path.parent().unwrap_or(&path)));
                sources.extend(named_paths(&file, FILES, Path::new("")));
                sources.extend(named_paths(&file, DIRECTORIES, Path::new("")));
            }
            sources.insert(path);
        }
        sources.retain(|source| source.is_absolute() && source.exists());
        sources
    }

    fn read(&mut self, git: &Git<'_>, layout: &mut Layout, plan: &SandboxSpec) {
        let system = self.in_scope("system");
        let from_variables = self.in_scope("command");
        let mut defaults = Vec::new();
        for (key, name) in [
            ("core.excludesfile", "ignore"),
            ("core.attributesfile", "attributes"),
        ] {
            defaults.push(match system.iter().rfind(|setting| setting.key == key) {
                Some(setting) => setting.clone(),
                None => Setting::of_path(key, &git.user_directory().join(name)),
            });
        }
        self.defaults = self.translate(defaults, &plan.directory, git, layout);
        let mut files = git.global_files();
        files.retain(|file| file.is_file());
        // `git config --global` reads only one file, so the last is not merely included.
        if let Some(last) = files.pop() {
            let includes = files
                .iter()
                .map(|file| Setting::of_path("include.path", file));
            let mut all = Vec::from_iter(includes);
            all.extend(git.settings_in(&last));
            self.global = self.translate(all, last.parent().unwrap_or(&last), git, layout);
        }
        let from_variables = self.translate(from_variables, &plan.directory, git, layout);
        self.copies.insert(
            Path::new(COPIES).join("variables"),
            file_of(&from_variables).into(),
        );
    }

    fn in_scope(&self, scope: &str) -> Vec<Setting> {
        let matching = self.effective.iter().filter(|(own, _)| own == scope);
        matching.map(|(_, setting)| setting.clone()).collect()
    }

    fn is_carried(&self, setting: &Setting, layout: &Layout) -> bool {
        let text = format!("{} {}", setting.key, setting.value).to_ascii_lowercase();
        let is_secret = SECRET_WORDS.iter().any(|word| text.contains(word))
            || config::has_credential(text.as_bytes());
        if is_secret || !setting.is_utf8 || setting.is_in(LEFT_OUT) {
            false
        } else if setting.is_in(SIGNS) {
            self.can_sign || !is_on(&setting.value)
        } else if setting.is_in(SIGNING_KEYS) {
            self.can_sign
        } else if setting.is_in(OPTIONAL_PROGRAMS) {
            missing_path(&setting.value, None, layout).is_none()
        } else if let ("url", Some(base), _) = setting.parts()
            && let Some(address) = Address::of(base)
        {
            self.remotes.rewritten(&address).is_some()
        } else {
            setting.is_in(CARRIED)
        }
    }

    /// What replaces the subsection of a URL rule or a conditional include inside, if it differs.
    fn translated_subsection(&self, setting: &Setting, base: &Path) -> Option<String> {
        match setting.parts() {
            ("url", Some(url), _) => self.remotes.rewritten(&Address::of(url)?),
            ("includeif", Some(condition), _) if condition.starts_with("gitdir") => {
                let (keyword, rest) = condition.split_once(":./")?;
                Some(format!("{keyword}:{}/{rest}", resolve(base).path.to_str()?))
            }
            _ => None,
        }
    }

    /// The settings as they are inside. `base` is the directory of their file.
    fn translate(
        &mut self,
        mut settings: Vec<Setting>,
        base: &Path,
        git: &Git<'_>,
        layout: &mut Layout,
    ) -> Vec<Setting> {
        settings.retain(|setting| self.is_carried(setting, layout));
        for setting in &mut settings {
            if let Some(subsection) = self.translated_subsection(setting, base) {
                let (section, _, name) = setting.parts();
                setting.key = format!("{section}.{subsection}.{name}");
            }
            let is_include = setting.is_in(INCLUDES);
            let path = located(
                &setting.value,
                if is_include { base } else { Path::new("") },
            );
            if (is_include || setting.is_in(FILES) || setting.is_in(DIRECTORIES))
                && path.is_absolute()
            {
                let inside = self.carry(setting, &path, git, layout);
                *setting = Setting::of_path(&setting.key, &inside);
            }
        }
        settings.retain(|setting| setting.is_utf8);
        settings
    }

    /// Brings in the file or directory that a setting names, and returns its path inside.
    fn carry(
        &mut self,
        setting: &Setting,
        path: &Path,
        git: &Git<'_>,
        layout: &mut Layout,
    ) -> PathBuf {
        let resolved = resolve(path);
        if layout.is_changeable(&resolved) {
            // Inside, a link that the program has made leads to nothing new.
            return if layout.is_visible(&resolved.path) {
                resolved.path
            } else {
                path.to_owned()
            };
        }
        let real = resolved.path.clone();
        if let Some(link) = resolved.link_paths().find(|link| !is_users_link(link))
            && !layout.is_visible(&real)
        {
            layout.warn(&format!(
                "git's setting {} leads through the link `{}`, which an earlier run could have made. If you made it, pass this once: --allow-read {} --save-isolation=add",
                setting.name(),
                link.display(),
                quoted(&real)
            ));
            return real;
        }
        if setting.is_in(DIRECTORIES) {
            if real.is_dir() && !layout.is_visible(&real) && !layout.is_reserved(&real) {
                layout.add(
                    &Resolved {
                        path: real.clone(),
                        links: Vec::new(),
                    },
                    Mount::ReadOnly,
                );
                self.shared.push(real.clone());
            }
            return real;
        }
        let copy = Path::new(COPIES)
            .join("files")
            .join(real.strip_prefix("/").unwrap_or(&real));
        let is_ignore_file = setting.is_in("core.excludesfile");
        let content = match read_regular(&real) {
            Ok(content) => content,
            Err(_) if is_ignore_file && !real.exists() => Vec::new(),
            // Nothing is copied, so git inside finds no such file.
            Err(_) => return path.to_owned(),
        };
        // A file may include itself.
        if !self.copies.contains_key(&copy) {
            self.copies.insert(copy.clone(), content);
            if setting.is_in(INCLUDES) {
                let settings = self.translate(
                    git.settings_in(&real),
                    path.parent().unwrap_or(path),
                    git,
                    layout,
                );
                self.copies.insert(copy.clone(), file_of(&settings).into());
            }
        }
        if is_ignore_file {
            self.ignore_files.insert(copy.clone());
        }
        copy
    }
}

/// Whether a link is where no run works: directly in the home directory or above it, or in `~/.config`.
/// Any other directory, such as a repository of dotfiles, may have been an agent's.
fn is_users_link(link: &Path) -> bool {
    let home = resolve(&env::home_dir().unwrap_or_default()).path;
    link.parent().is_some_and(|parent| home.starts_with(parent))
        || link.starts_with(home.join(".config"))
}

fn is_on(value: &str) -> bool {
    !["false", "no", "off", "0"]
        .iter()
        .any(|off| value.eq_ignore_ascii_case(off))
}

/// The paths that a configuration file gives as values of these space-separated keys.
fn named_paths(file: &[u8], keys: &str, base: &Path) -> Vec<PathBuf> {
    let keys = keys.split(' ').filter_map(|key| key.split_once('.'));
    let values = keys.flat_map(|(section, name)| config::values(file, &[section], name));
    values.map(|value| located(value, base)).collect()
}

/// The path that a setting's value names.
pub(super) fn located(value: &str, base: &Path) -> PathBuf {
    match (value.strip_prefix("~/"), env::home_dir()) {
        (Some(rest), Some(home)) => home.join(rest),
        _ => base.join(value),
    }
}

/// The first path in a value that exists only outside. Without `base`, the value is a command.
fn missing_path(value: &str, base: Option<&Path>, layout: &Layout) -> Option<PathBuf> {
    let paths = match base {
        Some(base) => vec![located(
            value.strip_prefix("file://").unwrap_or(value),
            base,
        )],
        None => value
            .split([' ', '"', '\'', '!'])
            .map(|word| located(word, Path::new("")))
            .collect(),
    };
    let mut paths = paths
        .into_iter()
        .filter(|path| path.is_absolute() && path.exists())
        .map(|path| resolve(&path).path);
    paths.find(|path| !layout.is_visible(path) && !layout.is_reserved(path))
}

fn file_of(settings: &[Setting]) -> String {
    let escaped = |text: &str| {
        text.replace('\\', r"\\")
            .replace('"', "\\\"")
            .replace('\n', r"\n")
    };
    let mut file = String::new();
    let mut current = None;
    for setting in settings {
        let (section, subsection, name) = setting.parts();
        if current.replace((section, subsection)) != Some((section, subsection)) {
            let subsection = subsection.map(|name| format!(" \"{}\"", escaped(name)));
            let _ = writeln!(file, "[{section}{}]", subsection.unwrap_or_default());
        }
        let _ = writeln!(file, "\t{name} = \"{}\"", escaped(&setting.value));
    }
    file
}
