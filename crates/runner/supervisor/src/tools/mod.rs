//! Gives an isolated program the user's toolchains and package settings, and reports what will work
//! differently inside the sandbox.
//!
//! Everything is derived again at each start, from files that no agent can write.

mod filter;
mod maven;
mod pnpm;
mod questions;
mod table;

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    ffi::{OsStr, OsString},
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
};

use chancery_admin::{Notes, plain::plain, shell::shell_word};
use chancery_sandbox::{
    SandboxSpec, Survey,
    outside::{HomeFile, matches, read_regular},
};

pub use self::questions::Questions;
use self::{
    filter::{Filter, names_private_source},
    questions::{REPLACED, blocked_sentence},
    table::{Format, TABLE, Tool, is_match},
};
use crate::IsolationOptions;

const MAVEN_SETTINGS: &str = ".m2/settings.xml";
const PNPM_LOGINS: &str = "pnpm/auth.ini";
/// Environment variables that give Cargo a placeholder token, because Cargo will not contact a
/// private registry without a token. The run's proxy removes the placeholder, and the gateway adds
/// the real token.
const CARGO_TOKEN: [(&str, &str); 2] = [
    (
        "CARGO_CREDENTIAL_ALIAS_PLACEHOLDER",
        "cargo:token-from-stdout echo ***",
    ),
    (
        "CARGO_REGISTRY_GLOBAL_CREDENTIAL_PROVIDERS",
        "placeholder cargo:token",
    ),
];
const MAX_LISTED: usize = 6;
const MAX_PROJECT_FILES: usize = 20;

/// The parts of the user's toolchains and package settings that an isolated program gets.
#[derive(Default)]
pub struct Tools {
    /// The paths in the home directory that are shared or copied, written as `~/…` and without
    /// version numbers.
    pub shared: BTreeSet<String>,
    /// The shared or copied paths outside the home directory, excluding system directories.
    pub shared_elsewhere: BTreeSet<String>,
    /// The names of the variables that are inherited, copied or set for a tool.
    pub variables: BTreeSet<String>,
    /// The hosts of the user's private registries, in the syntax of `--allow-host`.
    pub hosts: BTreeSet<String>,
    /// The public registries to block, because a tool could fall back to them for a private
    /// package.
    pub replaced: BTreeSet<String>,
    /// A sentence for each thing that will work differently inside the sandbox, with its remedy.
    pub differences: BTreeSet<String>,
    pub questions: Arc<Questions>,
}

impl IsolationOptions {
    /// Computes the toolchains and settings that the program would get if `has_package_settings`
    /// were true. Has no side effects. `program` is the command's first word.
    #[must_use]
    pub fn tools(&self, program: &OsStr) -> Tools {
        let mut options = self.clone();
        options.has_package_settings = true;
        let Ok(mut plan) = options.spec() else {
            return Tools::default();
        };
        let Setup {
            mut tools,
            variables,
            partial,
            ..
        } = Setup::new(&options, &mut plan, Some(&program.to_owned()));
        let inherited = env::vars_os().map(|it| it.0).filter(|it| self.passes(it));
        tools
            .variables
            .extend(inherited.filter_map(|name| name.into_string().ok()));
        tools.variables.extend(variables.keys().cloned());
        tools.questions = Arc::new(Questions::new(
            options,
            plan,
            variables,
            tools.replaced.clone(),
            partial,
        ));
        let remedy = "private registries get none of your credentials. If one needs them, add a connection for its host";
        tools
            .differences
            .extend((!tools.hosts.is_empty()).then(|| remedy.to_owned()));
        let blocked = tools
            .replaced
            .iter()
            .map(|it| blocked_sentence(it, REPLACED));
        tools.differences.extend(blocked);
        tools
    }

    /// Adds the toolchains and the filtered settings files to `plan`, and the tools' environment
    /// variables to `command`.
    pub(crate) fn install_tools(
        &self,
        plan: &mut SandboxSpec,
        command: &mut Command,
        program: Option<&OsString>,
        notes: Notes,
    ) {
        let setup = Setup::new(self, plan, program);
        command.envs(&setup.variables);
        for difference in setup.tools.differences.iter().filter(|_| !self.is_planned) {
            notes.note_always(&format!("warning: {difference}"));
        }
        if !setup.unapplied.is_empty() {
            let risk = match setup.tools.hosts.is_empty() && setup.tools.replaced.is_empty() {
                true => "",
                false => ", so private package names may go to public registries",
            };
            notes.note_always(&format!(
                "warning: your package settings in {} do not apply inside{risk}. To share them with any credentials in them, use --allow-read or --allow-env. To share them without credentials, run `chancery run --review` on a terminal",
                plain(&listed(&setup.unapplied))
            ));
        }
        if let Some(store) = &setup.pnpm_store {
            for name in pnpm::set_store(store, &setup.home, plan) {
                notes.note_always(&format!("warning: the agent's ~/{name} is not valid UTF-8, so pnpm may use another store. Delete that file in a run"));
            }
        }
        // The copy of Maven's settings is mounted over a file in the agent's home, and that file
        // outlasts the run. By default it would be empty, which Maven rejects, so create it with
        // minimal valid content.
        if let Some((_, private)) = &plan.home
            && plan.copies.contains_key(&setup.home.join(MAVEN_SETTINGS))
            && let Ok(file) = HomeFile::at(private, Path::new(MAVEN_SETTINGS))
            && file.read().is_err()
        {
            let _ = file.write(b"<settings/>\n");
        }
    }
}

struct Setup<'a> {
    options: &'a IsolationOptions,
    home: PathBuf,
    survey: Survey,
    tools: Tools,
    variables: BTreeMap<String, OsString>,
    /// The settings files and environment variables that are withheld from the program because
    /// [`IsolationOptions::has_package_settings`] is false.
    unapplied: BTreeSet<String>,
    /// The public registry of each package manager whose filtered settings may have lost one of the
    /// user's private registries.
    partial: BTreeSet<String>,
    /// The path of pnpm's store in the user's settings. `pnpm_store` is the path that the run uses.
    configured_store: Option<String>,
    pnpm_store: Option<PathBuf>,
}

impl<'a> Setup<'a> {
    fn new(
        options: &'a IsolationOptions,
        plan: &mut SandboxSpec,
        program: Option<&OsString>,
    ) -> Self {
        let home = plan.home.clone().unwrap_or_default().0;
        let home = home.canonicalize().unwrap_or(home);
        let (mut roots, mut variables) = (Vec::new(), BTreeMap::new());
        for tool in &TABLE.tool {
            let name = tool.home.as_deref().unwrap_or("~/");
            let root = TABLE.locate(name, &home);
            for part in tool.share.split_whitespace() {
                plan.toolchains
                    .extend(matches(&root.join(part.trim_start_matches("~/"))));
            }
            if let (Some(_), Ok(real)) = (&tool.home, root.canonicalize()) {
                let variable = TABLE.moved_by.get(name).cloned();
                variables.extend(variable.map(|it| (it, root.into_os_string())));
                roots.push(real);
            }
        }
        let mut setup = Self {
            options,
            survey: Survey::new(plan, program),
            home,
            tools: Tools::default(),
            variables,
            unapplied: BTreeSet::new(),
            partial: BTreeSet::new(),
            configured_store: None,
            pnpm_store: None,
        };
        setup.add_variables();
        let mut seen = BTreeSet::new();
        for tool in &TABLE.tool {
            setup.add_trust(tool, &plan.directory);
            for (path, inside) in setup.files(tool, plan) {
                // A toolchain can have several paths, such as SDKMAN's `current` link. Resolve
                // links, so that each of its files is added only once.
                let Ok(real) = path.metadata().and_then(|_| path.canonicalize()) else {
                    continue;
                };
                let is_toolchain =
                    setup.survey.is_toolchain(&real) && setup.survey.is_toolchain(&path);
                if seen.insert(if is_toolchain { real } else { inside.clone() }) {
                    setup.add_file(tool, &path, inside, plan);
                }
            }
        }
        for tool in TABLE.tool.iter().filter(|_| options.has_package_settings) {
            setup.check_project(tool, plan);
        }
        setup.pnpm_store = setup.add_pnpm_store(plan);
        let is_chosen = CARGO_TOKEN.iter().any(|it| options.passes(it.0.as_ref()));
        if options.has_package_settings && !is_chosen && plan.projects.command("cargo").is_some() {
            setup
                .variables
                .extend(CARGO_TOKEN.map(|it| (it.0.into(), it.1.into())));
        }
        setup.describe(&roots);
        setup
    }

    /// The tool's possible settings files, as pairs of the path outside the sandbox and the path
    /// inside it.
    fn files(&self, tool: &Tool, plan: &SandboxSpec) -> Vec<(PathBuf, PathBuf)> {
        let mut files = Vec::new();
        for pattern in tool.files.split_whitespace() {
            let (directories, rest): (Vec<&Path>, _) = match pattern.split_once('/') {
                Some(("..", rest)) => (plan.directory.ancestors().skip(1).collect(), rest),
                Some(("PREFIX", rest)) => (
                    self.survey
                        .programs
                        .iter()
                        .filter_map(|it| it.parent())
                        .collect(),
                    rest,
                ),
                _ => {
                    files.extend(TABLE.find(pattern, &self.home));
                    continue;
                }
            };
            for directory in directories {
                // Skip files that are reached through a symbolic link. An agent could have created
                // the link in an earlier run whose writable paths were not recorded. Links are
                // allowed if `directory` is the home directory or a toolchain's installation
                // directory.
                let is_direct = |it: &PathBuf| {
                    directory == self.home
                        || pattern.starts_with("PREFIX")
                        || it.canonicalize().is_ok_and(|real| real == *it)
                };
                let found = matches(&directory.join(rest)).into_iter().filter(is_direct);
                files.extend(found.map(|it| (it.clone(), it)));
            }
        }
        files.retain(|it| !(self.options.withholds_pnpm_files && it.1.ends_with(PNPM_LOGINS)));
        files
    }

    fn add_file(&mut self, tool: &Tool, path: &Path, inside: PathBuf, plan: &mut SandboxSpec) {
        let is_in = |path: &Path, all: &[PathBuf]| all.iter().any(|it| path.starts_with(it));
        let name = self.shown(path);
        let is_word = !shell_word(Path::new(name.trim_start_matches('~'))).starts_with('\'');
        let word = if is_word {
            name.clone()
        } else {
            shell_word(path)
        };
        let Some(real) = plan.projects.follow(path) else {
            self.tools.replaced.extend(tool.registry.clone());
            return self.differ(format!(
                "{name} stays outside, because an agent could have made a link on the way to it. If you made the link, replace it with a copy"
            ));
        };
        let Ok(bytes) = read_regular(&real) else {
            return;
        };
        let text = str::from_utf8(&bytes).ok();
        let mut filter = Filter::new(tool);
        let filtered = text.and_then(|text| filter.file(text));
        if filtered.is_none() {
            let has_url = |word: &str| word.contains("://") && names_private_source(word);
            filter.is_replaced |= tool.format != Format::Opaque
                || text.is_none_or(|text| {
                    text.contains(&tool.replaces) || text.split_whitespace().any(has_url)
                });
        }
        filter.store.take_if(|_| plan.projects.contains(&real));
        if plan.projects.contains(&real) && !filter.hosts.is_empty() {
            filter.hosts.clear();
            self.refuse_registries(&name);
        }
        self.add_registries(tool, &filter);
        if self.survey.is_given(&inside) {
            return;
        }
        // If filtering may have dropped a private registry from this file, the tool could ask its
        // public registry for private packages. Normally a later check runs the tool to find that
        // out. That check cannot see files that agents can write, so for those, block the public
        // registry here.
        if plan.projects.contains(&real) && filter.is_partial {
            self.tools.replaced.extend(tool.registry.clone());
        }
        let named = Vec::from_iter(plan.readable.iter().filter_map(|it| it.canonicalize().ok()));
        let is_toolchain = self.survey.is_toolchain(&real);
        let copy = match (text, filtered) {
            (Some(text), _) if is_in(&real, &named) => text.to_owned(),
            (_, None) => {
                self.differ(match text {
Some(_) => format!("{name} stays outside, because Chancery cannot filter it. To share it with any credentials in it, pass --allow-read {word}"),
None => format!("{name} stays outside, because it is not valid UTF-8. Save it as UTF-8"),
});
                match is_toolchain {
                    true => String::new(),
                    false => return,
                }
            }
            _ if !is_toolchain && !self.applies(tool) => {
                return self.unapplied.extend(filter.has_settings.then_some(name));
            }
            (_, Some(filtered)) => {
                if !filter.left_out.is_empty() {
                    self.differ(format!(
                        "{name} is copied without {}. To share the whole file, with any credentials in it, pass --allow-read {word}",
                        listed(&filter.left_out)
                    ));
                }
                filtered
            }
        };
        // If a variable such as `CARGO_HOME` relocates the file, also put the copy at the relocated
        // path, in case the program inherits that variable.
        let is_moved = path != inside;
        if (is_toolchain || is_moved) && !self.survey.is_given(&real) {
            plan.copies
                .insert(real.clone(), (real.clone(), copy.clone()));
        }
        if !(is_toolchain && is_moved) {
            plan.copies.insert(inside, (real, copy));
        }
        self.survey
            .taken
            .extend((!is_toolchain).then(|| path.to_owned()));
    }

    /// Checks the package manager's settings files in the project. If such a file names a private
    /// registry, but the file is hidden or the registry's host is not allowed, blocks the public
    /// registry that the tool would use instead.
    fn check_project(&mut self, tool: &Tool, plan: &SandboxSpec) {
        let directories = plan.directory.ancestors();
        let patterns = (directories.filter(|it| self.survey.is_given(it)))
            .flat_map(|it| tool.project.split_whitespace().map(|name| it.join(name)));
        let paths = Vec::from_iter(patterns.flat_map(|it| matches(&it)).take(MAX_PROJECT_FILES));
        for path in paths {
            let real = plan.projects.follow(&path);
            let Some((bytes, real)) = real.and_then(|it| Some((read_regular(&it).ok()?, it)))
            else {
                continue;
            };
            let name = self.shown(&path);
            let Ok(text) = str::from_utf8(&bytes) else {
                self.differ(format!("{name} is not valid UTF-8, so the registries in it cannot be checked. Save it as UTF-8"));
                self.tools.replaced.extend(tool.registry.clone());
                continue;
            };
            let mut filter = Filter::new(tool);
            filter.file(text);
            let is_allowed = |host: &String| {
                self.tools.hosts.contains(host)
                    || self.options.hosts.iter().any(|it| it.to_string() == *host)
            };
            let is_hidden = self.options.hides(&real) || self.options.hides(&path);
            if is_hidden && !filter.hosts.is_empty() {
                self.differ(format!(
                    "{name} is hidden, so the registries in it do not apply"
                ));
                self.tools.replaced.extend(tool.registry.clone());
            } else if !filter.hosts.iter().all(is_allowed) {
                self.refuse_registries(&name);
                let replaced = tool.registry.clone().filter(|_| filter.is_replaced);
                self.tools.replaced.extend(replaced);
            }
        }
    }

    fn refuse_registries(&mut self, file: &str) {
        self.differ(format!(
            "an agent can write {file}, so the registries in it are not allowed. Check them, and pass them to --allow-host"
        ));
    }

    fn add_variables(&mut self) {
        let moving = TABLE.moved_by.values().flat_map(|it| it.split([' ', '/']));
        let moving = BTreeSet::from_iter(moving);
        let patterns = TABLE
            .tool
            .iter()
            .flat_map(|tool| (tool.variables.split_whitespace()).map(move |it| (tool, it)));
        let (patterns, mut left_out) = (Vec::from_iter(patterns), BTreeSet::new());
        for (name, value) in env::vars_os() {
            let Ok(name) = name.into_string() else {
                continue;
            };
            let found = patterns.iter().find(|it| is_match(it.1, &name));
            let Some((tool, pattern)) = found.filter(|_| !moving.contains(&*name)) else {
                continue;
            };
            let key = pattern
                .strip_suffix('*')
                .and_then(|it| name.strip_prefix(it));
            let mut filter = Filter::new(tool);
            let kept = value
                .to_str()
                .and_then(|value| filter.setting(key.unwrap_or(&name), value));
            self.add_registries(tool, &filter);
            if self.options.passes(name.as_ref()) {
                continue;
            }
            if self.applies(tool) {
                if !filter.left_out.is_empty() || value.to_str().is_none() {
                    left_out.insert(name.clone());
                }
                self.variables.extend(kept.map(|it| (name, it.into())));
            } else if kept.is_some() || filter.is_replaced {
                self.unapplied.insert(name);
            }
        }
        if !left_out.is_empty() {
            self.differ(format!(
                "these variables are left out, or lose their credentials: {}. To share one as it is, pass it to --allow-env",
                listed(&left_out)
            ));
        }
    }

    /// Makes a tool such as mise trust the same project directories inside the sandbox as outside.
    /// Adds the user's trusted directories that contain `directory`, or are inside it, to the
    /// tool's environment variable for trusted paths.
    fn add_trust(&mut self, tool: &Tool, directory: &Path) {
        let Some((variable, links)) = &tool.trust else {
            return;
        };
        let links = matches(&TABLE.locate(links, &self.home));
        let mut trusted = Vec::from_iter(links.iter().filter_map(|it| it.read_link().ok()));
        trusted.retain(|it| it.starts_with(directory) || directory.starts_with(it));
        trusted.extend(env::var_os(variable).iter().flat_map(env::split_paths));
        let list = env::join_paths(trusted).ok().filter(|it| !it.is_empty());
        self.variables.extend(list.map(|it| (variable.clone(), it)));
    }

    fn add_registries(&mut self, tool: &Tool, filter: &Filter<'_>) {
        self.tools.hosts.extend(filter.hosts.iter().cloned());
        let replaced = tool.registry.clone().filter(|_| filter.is_replaced);
        self.tools.replaced.extend(replaced);
        let partial = tool.registry.clone().filter(|_| filter.is_partial);
        self.partial.extend(partial);
        self.configured_store = self
            .configured_store
            .take()
            .or_else(|| filter.store.clone());
    }

    /// Fills in the summary that the user sees (`self.tools`). Lists the shared toolchain paths,
    /// and warns about those that are hidden or not shared. `roots` are the tools' home
    /// directories: a path inside one is listed as that directory.
    fn describe(&mut self, roots: &[PathBuf]) {
        for path in &self.survey.taken {
            let root = roots
                .iter()
                .find(|it| path.starts_with(it) && **it != self.home);
            let name = without_version(&self.shown(root.unwrap_or(path)));
            match name.starts_with("~/") {
                true => self.tools.shared.insert(name),
                false => self.tools.shared_elsewhere.insert(name),
            };
        }
        let mut differences = Vec::new();
        let is_noticed = |it: &PathBuf| {
            it.starts_with(&self.home)
                && ["envs", "state", "activate.d"]
                    .iter()
                    .any(|name| it.ends_with(name))
        };
        if self.survey.hidden.iter().any(is_noticed) {
            differences.push("Conda's other environments, saved variables and activation scripts stay outside. To share an environment whole, pass it to --allow-read".to_owned());
        }
        if !self.survey.unfollowed.is_empty() {
            let names = self
                .survey
                .unfollowed
                .iter()
                .map(|it| self.shown(it))
                .collect();
            differences.push(format!(
                "your tools lead to {} through links that an agent could have made. If you made them, pass those paths to --allow-read",
                listed(&names)
            ));
        }
        differences.into_iter().for_each(|it| self.differ(it));
    }

    /// Whether the tool's settings are copied into the sandbox. A version manager (a tool without a
    /// registry) always gets its settings.
    fn applies(&self, tool: &Tool) -> bool {
        tool.registry.is_none() || self.options.has_package_settings
    }

    fn differ(&mut self, sentence: String) {
        self.tools.differences.insert(plain(&sentence).into_owned());
    }

    fn shown(&self, path: &Path) -> String {
        let logical = |_| path.strip_prefix(env::home_dir().unwrap_or_default());
        let below = path.strip_prefix(&self.home).or_else(logical);
        let below = below.map(|it| Path::new("~").join(it));
        plain(&below.as_deref().unwrap_or(path).display().to_string()).into_owned()
    }
}

/// Shortens a path for display, by cutting it at the first version number or hash. For example,
/// `~/opt/jdk-21.0.2` becomes `~/opt/jdk-*`, and `~/opt/node/22.1.0` becomes `~/opt/node`.
fn without_version(path: &str) -> String {
    let is_version = |word: &&str| {
        let digits = word.matches(|it: char| it.is_ascii_digit()).count();
        digits >= 8 || word.split('.').skip(1).any(|it| it.parse::<u32>().is_ok())
    };
    let words = path.split_inclusive(['/', '-']);
    let kept: String = words
        .take_while(|it| !is_version(&it.trim_end_matches(['/', '-'])))
        .collect();
    match kept.strip_suffix('/') {
        _ if kept == path => kept,
        Some("~") => path.to_owned(),
        Some(parent) => parent.to_owned(),
        None => kept + "*",
    }
}

fn listed(names: &BTreeSet<String>) -> String {
    let first = Vec::from_iter(names.iter().take(MAX_LISTED).map(String::as_str)).join(", ");
    match names.len().saturating_sub(MAX_LISTED) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}
