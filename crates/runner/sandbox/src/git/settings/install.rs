//! Puts the derived settings into the sandbox, and reports what differs from outside.

use std::{
    collections::BTreeSet,
    env, io,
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
        let Some((home, private)) = layout.home() else {
            return;
        };
        let link = home.join(".gitconfig");
        let private = private.to_owned();
        let mut visible = Vec::new();
        for (path, file) in guard.configs() {
            if layout.is_visible(path) {
                visible.push(file);
            }
        }
        let values = |section: &'static str, key: &'static str| {
            visible
                .iter()
                .flat_map(move |file| config::values(file, &[section], key))
        };
        let mut urls = Vec::new();
        for section in ["remote", "submodule"] {
            urls.extend(values(section, "url").chain(values(section, "pushurl")));
        }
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
        let mut signing = Vec::new();
        for key in SIGNS.split(' ') {
            let (section, name) = key.split_once('.').unwrap_or_default();
            let is_set = values(section, name).any(is_on) || self.is_on_beyond_global(key);
            if is_set && !self.can_sign {
                signing.push(key);
            }
        }
        if !signing.is_empty() {
            // Coding agents remove variables such as GIT_CONFIG_KEY_0 from their commands' environment.
            let overrides = signing.iter().map(|key| format!("'{key}=false'"));
            let all = env::var("GIT_CONFIG_PARAMETERS")
                .into_iter()
                .chain(overrides);
            layout.variables.push((
                "GIT_CONFIG_PARAMETERS".to_owned(),
                Vec::from_iter(all).join(" "),
            ));
        }
        self.report(layout, &signing, plan);
        let is_shared = layout.mounts.contains_key(&link);
        if is_shared {
            layout.warn("`~/.gitconfig` is shared, so git lacks your ignore rules and the files that it names. Stop sharing it: the program gets a copy without secrets");
        } else {
            if let Err(error) = keep_earlier_settings(&private) {
                layout.warn(&format!(
                    "the agent's earlier git settings cannot be moved to `~/{AGENTS_FILE}`: {error}"
                ));
            }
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

    /// Whether a key is turned on anywhere but in the user's own files.
    fn is_on_beyond_global(&self, key: &str) -> bool {
        let mut settings = self.effective.iter();
        settings.any(|(scope, setting)| {
            scope != "global" && setting.key == key && is_on(&setting.value)
        })
    }

    fn report(&self, layout: &mut Layout, signing: &[&str], plan: &SandboxSpec) {
        let mut left_out = BTreeSet::from_iter(signing.iter().map(|&key| key.to_owned()));
        for (scope, setting) in &self.effective {
            let is_users = scope == "global" || scope == "command";
            if is_users && !self.is_carried(setting, layout) {
                left_out.insert(setting.name());
                continue;
            }
            if setting.is_in(REMOTES)
                && Address::of(&setting.value)
                    .is_some_and(|address| self.remotes.rewritten(&address).is_none())
                && !self.is_aliased(&setting.value)
            {
                left_out.insert(format!(
                    "SSH keys (for the remote {})",
                    setting.parts().1.unwrap_or_default()
                ));
            }
            // The program can write a repository's settings, so their paths are never followed.
            let base = if setting.is_in(PROGRAMS) {
                None
            } else if is_users {
                continue;
            } else if setting.is_in(INCLUDES) {
                Some(plan.directory.join(".git"))
            } else if setting.is_in(FILES) || setting.is_in(DIRECTORIES) || setting.is_in(REMOTES) {
                Some(plan.directory.clone())
            } else {
                continue;
            };
            let is_plausible = |path: &PathBuf| {
                !setting.is_in(REMOTES)
                    || ["HEAD", ".git"].iter().any(|name| path.join(name).exists())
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
            names.sort_by_key(|name| !name.contains("sign") && !name.contains("SSH"));
            layout.note(&format!("git runs without {}", listed(names, 16)));
        }
    }

    /// Whether one of the user's rules replaces the beginning of a URL, as for `gh:acme/app`.
    fn is_aliased(&self, url: &str) -> bool {
        self.effective
            .iter()
            .any(|(_, rule)| rule.is_in("url.insteadof") && url.starts_with(&rule.value))
    }
}

/// Ignore rules that keep `git add` from committing the empty stand-ins of hidden files.
fn hidden_rules(layout: &Layout, plan: &SandboxSpec) -> String {
    let mut rules = String::new();
    for path in layout.secrets.iter().filter(|path| path.is_file()) {
        let top = path
            .ancestors()
            .find(|above| above.join(".git").exists() && layout.is_visible(above));
        // The rules apply in every repository, so those of nested ones would hit the project's files.
        let top = top.filter(|top| plan.directory.starts_with(top));
        let name = top.and_then(|top| path.strip_prefix(top).ok()?.to_str());
        if let Some(name) = name.filter(|name| !name.contains('\n')) {
            rules.push_str("\n/");
            for letter in name.chars() {
                if "*?[\\ ".contains(letter) {
                    rules.push('\\');
                }
                rules.push(letter);
            }
        }
    }
    rules + "\n"
}

/// Moves the settings in a regular `~/.gitconfig`, as an earlier release has made it, to the agent's own
/// file. That release began it with the user's identity at the agent's first run.
fn keep_earlier_settings(home: &Path) -> io::Result<()> {
    let file = home.join(".gitconfig");
    if file.is_symlink() || !file.is_file() {
        return Ok(());
    }
    let earlier = read_regular(&file)?;
    let mut own = Vec::new();
    for (index, line) in earlier.split_inclusive(|byte| *byte == b'\n').enumerate() {
        let is_identity = line.starts_with(b"\tname = \"") || line.starts_with(b"\temail = \"");
        if index >= 3 || !is_identity {
            own.push(line);
        }
    }
    if own.len() <= 1 || own.first() == Some(&HEADER.as_bytes()) {
        return Ok(());
    }
    match in_place(&home.join(AGENTS_FILE), |file| {
        create(file, &own.concat(), 0o600)
    }) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created,
    }
}
