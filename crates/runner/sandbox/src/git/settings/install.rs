//! Puts the derived settings into the sandbox, and reports what differs from outside.

use std::{
    collections::BTreeSet,
    env,
    path::{Path, PathBuf},
};

use super::{
    COPIES, DIRECTORIES, FILES, INCLUDES, PROGRAMS, REMOTES, SIGNS, Settings, file_of, is_on,
    missing_path,
};
use crate::{
    SandboxSpec,
    git::{
        Guard, config,
        files::{create, in_place},
        program::Setting,
        remotes::Address,
    },
    layout::{Layout, Mount},
    paths::{listed, quoted, read_regular},
};

/// The directory to which `~/.gitconfig` leads. Each run has its own, and can write to it.
const GLOBAL: &str = "/.chancery/git/global";
const HEADER: &str =
    "# This file lasts for one run. Keep the agent's own settings in ~/.gitconfig.agent.
";
const AGENTS_FILE: &str = ".gitconfig.agent";

impl Settings {
    /// Puts the files in place, and reports what differs.
    pub(crate) fn install(mut self, layout: &mut Layout, guard: &Guard, plan: &SandboxSpec) {
        let Some((home, private)) = layout.home().map(|it| (it.0.to_owned(), it.1.to_owned()))
        else {
            return;
        };
        let visible = Vec::from_iter(
            guard
                .configs()
                .filter(|it| layout.is_visible(it.0))
                .map(|it| it.1),
        );
        let values = |section: &'static str, key: &'static str| {
            visible
                .iter()
                .flat_map(move |it| config::values(it, &[section], key))
        };
        let urls = Vec::from_iter(
            ["remote", "submodule"]
                .into_iter()
                .flat_map(|it| values(it, "url").chain(values(it, "pushurl"))),
        );
        self.defaults
            .extend(self.remotes.rules(urls.iter().copied()));
        // Expiring reflogs locks every worktree's `HEAD`, which is read-only in one that the user adds later.
        for (key, value) in [
            ("gc.reflogexpire", "never"),
            ("gc.reflogexpireunreachable", "never"),
            ("maintenance.reflog-expire.enabled", "false"),
        ] {
            self.defaults.push(Setting::new(key, value));
        }
        let is_set = |key: &&'static str| {
            key.split_once('.')
                .is_some_and(|(section, name)| values(section, name).any(is_on))
                || self
                    .effective
                    .iter()
                    .any(|(scope, it)| scope != "global" && it.key == *key && is_on(&it.value))
        };
        let signing = Vec::from_iter(SIGNS.split(' ').filter(is_set).filter(|_| !self.can_sign));
        if !signing.is_empty() {
            // Coding agents remove variables such as GIT_CONFIG_KEY_0 from their commands' environment.
            let overrides = signing.iter().map(|it| format!("'{it}=false'"));
            let all = env::var("GIT_CONFIG_PARAMETERS")
                .into_iter()
                .chain(overrides);
            layout.variables.push((
                "GIT_CONFIG_PARAMETERS".to_owned(),
                Vec::from_iter(all).join(" "),
            ));
        }
        self.report(layout, &signing, plan);
        let link = home.join(".gitconfig");
        let is_shared = layout.mounts.contains_key(&link);
        if is_shared {
            layout.warn("`~/.gitconfig` is shared, so git lacks your ignore rules and the files that it names. Stop sharing it: the program gets a copy without secrets");
        } else {
            keep_earlier_settings(&private);
            layout
                .mounts
                .insert(link, Mount::Link(Path::new(GLOBAL).join("config")));
        }
        let include = |path: String| Setting::new("include.path", path);
        let mut global = vec![include(format!("{COPIES}/defaults"))];
        global.append(&mut self.global);
        global.extend([
            include(format!("{COPIES}/variables")),
            include(format!("~/{AGENTS_FILE}")),
        ]);
        layout.mounts.insert(
            GLOBAL.into(),
            Mount::Scratch("config", HEADER.to_owned() + &file_of(&global)),
        );
        self.copies.insert(
            Path::new(COPIES).join("defaults"),
            file_of(&self.defaults).into(),
        );
        let hidden = hidden_rules(layout, plan);
        for (path, mut text) in self.copies {
            if self.ignore_files.contains(&path) {
                text.extend(hidden.bytes());
            }
            layout.mounts.insert(path, Mount::Text(text));
        }
    }

    fn report(&self, layout: &mut Layout, signing: &[&str], plan: &SandboxSpec) {
        let mut left_out = BTreeSet::from_iter(signing.iter().map(|&it| it.to_owned()));
        for (scope, setting) in &self.effective {
            let is_users = scope == "global" || scope == "command";
            if is_users && !self.is_carried(setting, layout) {
                left_out.insert(setting.name());
                continue;
            }
            if setting.is_in(REMOTES)
                && Address::of(&setting.value)
                    .is_some_and(|it| self.remotes.rewritten(&it).is_none())
                && !self.is_aliased(&setting.value)
            {
                left_out.insert(format!(
                    "SSH keys (for the remote {})",
                    setting.parts().1.unwrap_or_default()
                ));
            }
            // The program can write a repository's settings, so their paths are never followed.
            let base = match () {
                () if setting.is_in(PROGRAMS) => None,
                () if is_users => continue,
                () if setting.is_in(INCLUDES) => Some(plan.directory.join(".git")),
                () if [FILES, DIRECTORIES, REMOTES]
                    .iter()
                    .any(|it| setting.is_in(it)) =>
                {
                    Some(plan.directory.clone())
                }
                () => continue,
            };
            let is_plausible = |it: &PathBuf| {
                !setting.is_in(REMOTES)
                    || ["HEAD", ".git"].iter().any(|name| it.join(name).exists())
            };
            if let Some(path) = missing_path(&setting.value, base.as_deref(), layout).filter(is_plausible)
                // Do not warn if the sandbox has its own copy of the path, as it does for a
                // generated hook directory such as Husky's.
                && layout.mounts.get(&path) != Some(&Mount::Copy)
            {
                layout.warn(&format!(
                    "git's setting {} names a path that is not shared. If you set it, pass this once: --allow-read {} --save-isolation=add",
                    if setting.is_in(REMOTES) { setting.key.clone() } else { setting.name() },
                    quoted(&path)
                ));
            }
        }
        if !left_out.is_empty() {
            let mut names = Vec::from_iter(left_out);
            names.sort_by_key(|it| !it.contains("sign") && !it.contains("SSH"));
            layout.note(&format!("git runs without {}", listed(names, 16)));
        }
    }

    /// Whether one of the user's rules replaces the beginning of a URL, as for `gh:acme/app`.
    fn is_aliased(&self, url: &str) -> bool {
        (self.effective.iter())
            .any(|(_, it)| it.is_in("url.insteadof") && url.starts_with(&it.value))
    }
}

/// Ignore rules that keep `git add` from committing the empty stand-ins of hidden files.
fn hidden_rules(layout: &Layout, plan: &SandboxSpec) -> String {
    let mut rules = String::new();
    for path in layout.secrets.iter().filter(|it| it.is_file()) {
        let top = path
            .ancestors()
            .find(|it| it.join(".git").exists() && layout.is_visible(it));
        // The rules apply in every repository, so those of nested ones would hit the project's files.
        let top = top.filter(|it| plan.directory.starts_with(it));
        let name = top.and_then(|it| path.strip_prefix(it).ok()?.to_str());
        if let Some(name) = name.filter(|it| !it.contains('\n')) {
            rules.push_str("\n/");
            rules.extend(name.chars().flat_map(|it| {
                "*?[\\ "
                    .contains(it)
                    .then_some('\\')
                    .into_iter()
                    .chain([it])
            }));
        }
    }
    rules + "\n"
}

/// Moves the settings in a regular `~/.gitconfig`, as an earlier release has made it, to the agent's own
/// file. That release began it with the user's identity at the agent's first run.
fn keep_earlier_settings(home: &Path) {
    let is_copied = |at: usize, line: &str| {
        at < 3
            && ["\tname = \"", "\temail = \""]
                .iter()
                .any(|it| line.starts_with(it))
    };
    let earlier = read_regular(&home.join(".gitconfig")).unwrap_or_default();
    let earlier = String::from_utf8_lossy(&earlier);
    let lines = earlier.split_inclusive('\n').enumerate();
    let own: String = lines
        .filter(|it| !is_copied(it.0, it.1))
        .map(|it| it.1)
        .collect();
    if own.lines().count() > 1 && !own.starts_with(HEADER) {
        let _ = in_place(&home.join(AGENTS_FILE), |it| {
            create(it, own.as_bytes(), 0o600)
        });
    }
}
