//! Applies a recipe to the user's configuration, to determine which files and settings enter the
//! sandbox and which do not.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    io::Read,
    path::{Path, PathBuf},
};

use chancery_admin::Failure;
use chancery_sandbox::outside::{self, Writable};
use yaml_serde::{Mapping, Value};

use super::{
    Recipe, below_home,
    references::{References, search_path},
    secrets::redacted,
    settings::{Format, Settings, matches},
    tree,
};
use crate::IsolationOptions;

const MAX_SETTINGS_BYTES: u64 = 4 << 20;

/// What a recipe takes from the user's configuration, as determined for one start of the program.
#[derive(Clone, Default)]
pub struct Survey {
    /// The paths that the run takes from the user: the files and directories that the recipe names.
    /// If a shared directory contains a symbolic link that points outside it, the link's target is
    /// listed too.
    pub reads: BTreeSet<String>,
    /// The real location on the host, with symbolic links resolved, of each path in `reads` that
    /// the recipe names.
    pub sources: BTreeMap<String, PathBuf>,
    /// The scripts and prompts that the user's settings name, each with its real path. They are
    /// shared only with the user's consent.
    pub followed: BTreeMap<PathBuf, PathBuf>,
    /// The shared scripts and settings files that seem to hold a secret.
    pub secrets: BTreeSet<String>,
    /// Descriptions of what does not enter the sandbox: files that the recipe or a setting names
    /// but Chancery withholds, and settings that are not copied.
    pub left_out: BTreeSet<String>,
    /// Whether any file was left out because its path goes through a symbolic link that an agent
    /// could have created.
    pub has_refused_link: bool,
    pub(super) settings: Vec<(String, Settings, Value)>,
    /// Each shared path of the recipe, and its real path.
    pub shared: Vec<(String, PathBuf)>,
    /// The files that each setting needs, as (setting's value, files) pairs. There is one pair for
    /// each file reference in the value, with all the files that the reference matches. The setting
    /// is usable only if each of its references matches at least one shared file.
    pub(super) needs: Vec<(String, Vec<PathBuf>)>,
    /// The files that a setting refers to, but that are not shared with the sandbox.
    pub(super) missing: BTreeSet<PathBuf>,
    /// The symbolic links directly inside the shared directories. Their targets are shared too.
    pub(super) links: Vec<PathBuf>,
    /// For files in a directory that an environment variable has relocated: each file's path inside
    /// the sandbox, and its path on the host.
    pub(super) moved: Vec<(PathBuf, PathBuf)>,
    /// The user's environment variables that the recipe passes to the program, as (name, value).
    pub variables: Vec<(String, String)>,
}

impl Survey {
    /// Stops sharing the scripts and prompts in `followed` that the user has not consented to
    /// share, and lists them as left out. `is_allowed` says whether the user has consented to a
    /// file's real path.
    pub fn restrict(&mut self, is_allowed: impl Fn(&Path) -> bool) {
        let refused = self.followed.extract_if(.., |_, real| !is_allowed(real));
        for (path, _) in refused {
            self.left_out.insert(used_by_hooks(short(&path)));
            self.missing.insert(path);
        }
    }
}

/// Formats a path for display, with the home directory abbreviated to `~`.
pub fn short(path: &Path) -> String {
    let home = env::home_dir().unwrap_or_else(|| "~".into());
    let homes = [home.canonicalize().ok(), Some(home)].into_iter().flatten();
    let mut below = homes.filter_map(|it| Some(Path::new("~").join(path.strip_prefix(it).ok()?)));
    below
        .next()
        .as_deref()
        .unwrap_or(path)
        .display()
        .to_string()
}

fn used_by_hooks(name: String) -> String {
    name + " (named in a hook or a setting)"
}

impl Recipe {
    /// Determines which of the user's files, settings and variables enter the sandbox, without
    /// changing anything. Fails if one of the user's settings files is invalid.
    pub fn survey(&self, isolation: &IsolationOptions) -> Result<Survey, Failure> {
        let directory = env::current_dir().map_err(Failure::local)?;
        let real =
            |paths: &[PathBuf]| Vec::from_iter(paths.iter().flat_map(|it| it.canonicalize()));
        let writable = [real(&isolation.writable), vec![directory.clone()]].concat();
        let projects = isolation.spec()?.projects;
        let mut survey = Survey::default();
        let trusted = |source: &Path, survey: &mut Survey| {
            let real = projects.follow(source);
            if real.is_none() {
                let why = "an agent could have made a link on its way";
                survey.left_out.insert(format!("{} ({why})", short(source)));
                survey.has_refused_link = true;
            }
            real
        };
        for path in &self.share {
            if let Some(source) = self.source(path).and_then(|it| trusted(&it, &mut survey)) {
                // Skills are often links into a common directory.
                let entries = source.read_dir().into_iter().flatten().flatten();
                for link in entries
                    .map(|it| it.path())
                    .filter(|it| it.is_symlink() && it.exists())
                {
                    if let Some(target) = trusted(&link, &mut survey) {
                        survey
                            .reads
                            .extend((!target.starts_with(&source)).then(|| short(&target)));
                        survey.links.push(link);
                    }
                }
                survey.reads.insert(path.clone());
                survey.sources.insert(path.clone(), source.clone());
                survey.shared.push((path.clone(), source));
            }
        }
        let shared = survey.shared.iter().map(|it| it.1.clone());
        let places = survey
            .shared
            .iter()
            .filter_map(|it| Some(env::home_dir()?.join(below_home(&it.0))));
        let mut references = References {
            isolation,
            projects: &projects,
            visible: (shared.chain(places).chain(search_path()))
                .chain([writable, real(&isolation.readable), real(&survey.links)].concat())
                .collect(),
            followed: BTreeMap::new(),
            missing: BTreeSet::new(),
            secrets: BTreeSet::new(),
            seen: BTreeSet::new(),
        };
        let mut covered = BTreeSet::new();
        for (path, settings) in self.settings_files() {
            let source = self.source(&path).filter(|_| !settings.keep.is_empty());
            let found = source.and_then(|it| Some((trusted(&it, &mut survey)?, it)));
            let Some((real, source)) = found else {
                survey
                    .settings
                    .push((path, settings, Mapping::new().into()));
                continue;
            };
            let mut outside = self.read_settings(&path, &real)?;
            let (base, inside) = (
                source.parent().unwrap_or(&source),
                Path::new(&path).parent(),
            );
            let inside = env::home_dir().unwrap_or_default().join(
                inside
                    .and_then(|it| it.strip_prefix("~").ok())
                    .unwrap_or(Path::new("")),
            );
            // Codex's settings list the hooks that the user trusts, keyed by the path of the file
            // that declares each hook. Rewrite those keys from host paths to sandbox paths, so that
            // the hooks stay trusted.
            tree::move_keys(
                &mut outside,
                &base.canonicalize().unwrap_or_default(),
                &inside,
            );
            let none = BTreeSet::new();
            let selection = settings.select(&outside, &directory, &none).1;
            let is_trusted = !projects.contains(&real);
            for command in &selection.commands {
                references.add_command(command, is_trusted);
            }
            for text in selection.files {
                for files in references.add_file(&text, base, is_trusted) {
                    for file in files.iter().filter(|_| base != inside) {
                        let place = file.strip_prefix(base).map(|it| inside.join(it));
                        survey.moved.extend(place.map(|it| (it, file.clone())));
                    }
                    survey.needs.push((text.clone(), files));
                }
            }
            survey.reads.insert(path.clone());
            survey.sources.insert(path.clone(), real);
            covered.insert(source);
            // Make a filtered copy of the settings file, unless the recipe shares the original. A
            // shared original is parsed only to find the scripts that it refers to, and any secrets
            // in it.
            if !self.share.contains(&path) {
                survey.left_out.extend(selection.left_out);
                survey.settings.push((path, settings, outside));
            } else if !selection.left_out.is_empty() {
                survey.secrets.insert(path);
            }
        }
        for (_, source) in &survey.shared {
            let patterns = ["*.md", "*/*.md"].map(|it| source.join(it));
            for file in patterns.iter().flat_map(|it| outside::matches(it)) {
                references.add_front_matter(&file);
            }
        }
        covered.extend(references.followed.keys().cloned());
        (survey.followed, survey.missing) = (references.followed, &references.missing - &covered);
        survey
            .secrets
            .extend(references.secrets.iter().map(|it| short(it)));
        let missing = survey.missing.iter().map(|it| used_by_hooks(short(it)));
        survey.left_out.extend(missing);
        self.add_variables(&mut survey, isolation);
        Ok(survey)
    }

    /// Returns each settings file's path with the recipe's rules for it. A path with a `*` is
    /// expanded to the user's files that match it.
    fn settings_files(&self) -> Vec<(String, Settings)> {
        let mut files = Vec::new();
        for (path, settings) in &self.settings {
            let settings = settings.with(self.settings.get(&settings.like));
            let paths = match path.contains('*') {
                true => self.matching(path),
                false => vec![path.clone()],
            };
            files.extend(paths.into_iter().map(|it| (it, settings.clone())));
        }
        files
    }

    /// The existing paths that match `pattern`, which has a `*` in its last component.
    fn matching(&self, pattern: &str) -> Vec<String> {
        let (directory, name) = pattern.rsplit_once('/').unwrap_or_default();
        let entries = self.source(directory).and_then(|it| it.read_dir().ok());
        let names = entries
            .into_iter()
            .flatten()
            .flatten()
            .map(|it| it.file_name());
        let names = names
            .flat_map(|it| it.into_string())
            .filter(|it| matches(name, it));
        names.map(|it| format!("{directory}/{it}")).collect()
    }

    fn read_settings(&self, path: &str, file: &Path) -> Result<Value, Failure> {
        let format = Format::of(path).map_err(Failure::usage)?;
        let mut bytes = Vec::new();
        (Writable::open(file).and_then(|it| it.take(MAX_SETTINGS_BYTES).read_to_end(&mut bytes)))
            .map_err(|error| Failure::of_file(file, error))?;
        let text = match bytes.len() as u64 {
            MAX_SETTINGS_BYTES => Err("it is too large".to_owned()),
            _ => chancery_files::decode(&bytes).map_err(|it| it.to_string()),
        };
        text.and_then(|it| format.read(&it)).map_err(|why| {
            Failure::usage(format_args!("`{}`: {why}", file.display())).next(format_args!(
                "correct the file, so that its settings apply to {}",
                self.name
            ))
        })
    }

    /// Adds the environment variables that the recipe names to `survey`. A variable that seems to
    /// hold a secret, or is not UTF-8, is listed as left out instead.
    fn add_variables(&self, survey: &mut Survey, isolation: &IsolationOptions) {
        for (name, value) in env::vars_os().filter(|it| !isolation.passes(&it.0)) {
            let Ok(name) = name.into_string() else {
                continue;
            };
            if !self.env.iter().any(|pattern| matches(pattern, &name)) {
                continue;
            }
            match value.into_string() {
                Ok(value) if redacted(std::slice::from_ref(&name), &value).is_none() => {
                    survey.variables.push((name, value))
                }
                _ => drop(survey.left_out.insert(name)),
            }
        }
    }
}
