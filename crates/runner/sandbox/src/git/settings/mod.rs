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
        let keys = effective
            .iter()
            .filter(|it| it.1.key == "user.signingkey")
            .map(|it| it.1.value.as_str());
        let can_sign = keys
            .chain(["~/.gnupg"])
            .map(|it| resolve(&located(it, &plan.directory)).path)
            .any(|it| it.exists() && layout.is_visible(&it));
        let mut settings = Self {
            shared: Vec::new(),
            has_lfs: effective
                .iter()
                .any(|it| it.1.key.starts_with("filter.lfs.")),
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
        let defaults = ["ignore", "attributes"].map(|it| git.user_directory().join(it));
        let (mut pending, mut sources) = (git.global_files(), BTreeSet::from(defaults));
        let mut seen = BTreeSet::new();
        while let Some(path) = pending.pop() {
            let real = resolve(&path).path;
            let file = read_regular(&real).ok().filter(|_| seen.insert(real));
            let file = file.unwrap_or_default();
            let named = |keys: &str, base: &Path| {
                let keys = keys.split(' ').filter_map(|it| it.split_once('.'));
                let values = keys.flat_map(|(section, key)| config::values(&file, &[section], key));
                Vec::from_iter(values.map(|it| located(it, base)))
            };
            pending.extend(named(INCLUDES, path.parent().unwrap_or(&path)));
            sources.extend(named(&format!("{FILES} {DIRECTORIES}"), Path::new("")));
            sources.insert(path);
        }
        sources.retain(|it| it.is_absolute() && it.exists());
        sources
    }

    fn read(&mut self, git: &Git<'_>, layout: &mut Layout, plan: &SandboxSpec) {
        let in_scope = |scope: &str| {
            Vec::from_iter(
                self.effective
                    .iter()
                    .filter(|it| it.0 == scope)
                    .map(|it| it.1.clone()),
            )
        };
        let (system, from_variables) = (in_scope("system"), in_scope("command"));
        let mut defaults = Vec::new();
        for (key, name) in [
            ("core.excludesfile", "ignore"),
            ("core.attributesfile", "attributes"),
        ] {
            let default = || Setting::new(key, git.user_directory().join(name).to_string_lossy());
            defaults.push(
                system
                    .iter()
                    .rfind(|it| it.key == key)
                    .cloned()
                    .unwrap_or_else(default),
            );
        }
        self.defaults = self.translate(defaults, &plan.directory, git, layout);
        let mut files = git.global_files();
        files.retain(|it| it.is_file());
        // `git config --global` reads only one file, so the last is not merely included.
        if let Some(last) = files.pop() {
            let mut all = Vec::from_iter(
                files
                    .iter()
                    .map(|it| Setting::new("include.path", it.to_string_lossy())),
            );
            all.extend(git.settings_in(&last));
            self.global = self.translate(all, last.parent().unwrap_or(&last), git, layout);
        }
        let from_variables = self.translate(from_variables, &plan.directory, git, layout);
        self.copies.insert(
            Path::new(COPIES).join("variables"),
            file_of(&from_variables).into(),
        );
    }

    fn is_carried(&self, setting: &Setting, layout: &Layout) -> bool {
        let text = format!("{} {}", setting.key, setting.value).to_ascii_lowercase();
        let is_secret = SECRET_WORDS.iter().any(|it| text.contains(it))
            || config::has_credential(text.as_bytes());
        let ssh_base = setting
            .parts()
            .1
            .filter(|_| setting.is_in("url"))
            .and_then(Address::of);
        match () {
            () if is_secret || setting.is_in(LEFT_OUT) => false,
            () if setting.is_in(SIGNS) => self.can_sign || !is_on(&setting.value),
            () if setting.is_in(SIGNING_KEYS) => self.can_sign,
            () if setting.is_in(OPTIONAL_PROGRAMS) => {
                missing_path(&setting.value, None, layout).is_none()
            }
            () => {
                setting.is_in(CARRIED)
                    && ssh_base.is_none_or(|it| self.remotes.rewritten(&it).is_some())
            }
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
        settings.retain(|it| self.is_carried(it, layout));
        for setting in &mut settings {
            let (section, subsection, name) = setting.parts();
            let subsection = subsection.and_then(|it| match section {
                "url" => self.remotes.rewritten(&Address::of(it)?),
                "includeif" => {
                    let (condition, rest) = it
                        .split_once(":./")
                        .filter(|it| it.0.starts_with("gitdir"))?;
                    Some(format!(
                        "{condition}:{}/{rest}",
                        resolve(base).path.display()
                    ))
                }
                _ => None,
            });
            if let Some(subsection) = subsection {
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
                setting.value = self
                    .carry(setting, &path, git, layout)
                    .to_string_lossy()
                    .into_owned();
            }
        }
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
        let real = resolved.path;
        if let Some((link, _)) = resolved.links.iter().find(|it| !is_users_link(&it.0))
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
        let content = read_regular(&real)
            .ok()
            .or_else(|| (is_ignore_file && !real.exists()).then(Vec::new));
        let Some(content) = content else {
            return path.to_owned();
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
        self.ignore_files
            .extend(is_ignore_file.then(|| copy.clone()));
        copy
    }
}

/// Whether a link is where no run works: directly in the home directory or above it, or in `~/.config`.
/// Any other directory, such as a repository of dotfiles, may have been an agent's.
fn is_users_link(link: &Path) -> bool {
    let home = resolve(&env::home_dir().unwrap_or_default()).path;
    link.parent().is_some_and(|it| home.starts_with(it)) || link.starts_with(home.join(".config"))
}

fn is_on(value: &str) -> bool {
    !["false", "no", "off", "0"]
        .iter()
        .any(|it| value.eq_ignore_ascii_case(it))
}

fn located(value: &str, base: &Path) -> PathBuf {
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
            .map(|it| located(it, Path::new("")))
            .collect(),
    };
    let mut paths = paths
        .into_iter()
        .filter(|it| it.is_absolute() && it.exists())
        .map(|it| resolve(&it).path);
    paths.find(|it| !layout.is_visible(it) && !layout.is_reserved(it))
}

fn file_of(settings: &[Setting]) -> String {
    let escaped = |text: &str| {
        text.replace('\\', r"\\")
            .replace('"', "\\\"")
            .replace('\n', r"\n")
    };
    let (mut file, mut current) = (String::new(), None);
    for setting in settings {
        let (section, subsection, name) = setting.parts();
        if current.replace((section, subsection)) != Some((section, subsection)) {
            let subsection = subsection.map(|it| format!(" \"{}\"", escaped(it)));
            let _ = writeln!(file, "[{section}{}]", subsection.unwrap_or_default());
        }
        let _ = writeln!(file, "\t{name} = \"{}\"", escaped(&setting.value));
    }
    file
}
