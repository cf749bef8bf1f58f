//! Brings the user's files and variables into a sandbox, at every start.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use chancery_admin::{Failure, Notes, plain::plain};
use chancery_files::managed::{lock, replace_public};
use chancery_sandbox::{SandboxSpec, outside::HomeFile};
use yaml_serde::{Mapping, Value};

use super::{
    Recipe, Survey, below_home,
    settings::Format,
    tree::{self, KeyPath},
};
use crate::IsolationOptions;

impl Recipe {
    /// Prepares the agent's home, and adds the shared files to the plan and the variables to the
    /// command. `has_key` says whether model calls go through a gateway.
    pub(crate) fn install(
        &self,
        isolation: &IsolationOptions,
        plan: &mut SandboxSpec,
        command: &mut Command,
        has_key: bool,
        notes: Notes,
    ) -> Result<(), Failure> {
        let Some((home, private)) = plan.home.clone() else {
            return Ok(());
        };
        let mut unplanned;
        let survey = match &self.confirmed {
            Some(survey) => survey,
            None => {
                unplanned = self.survey(isolation)?;
                unplanned.restrict(|_| false);
                &unplanned
            }
        };
        let _lock = lock_home(&private)?;
        // What the user was told stays outside. It is kept beside the home, out of the agent's sight.
        let record = PathBuf::from(format!("{}@{}.json", private.display(), self.name));
        let told = fs::read(&record).ok();
        let told: Option<BTreeSet<String>> = told.and_then(|it| serde_json::from_slice(&it).ok());
        let needs = survey.needs.iter();
        let unavailable = needs.filter(|it| it.1.iter().all(|it| survey.missing.contains(it)));
        let unavailable = BTreeSet::from_iter(unavailable.map(|it| it.0.as_str()));
        for (path, settings, outside) in &survey.settings {
            let mode = Mode::Whole {
                is_first: told.is_none(),
                // aider judges its cache by the file's age.
                is_renewed: !settings.set.is_empty(),
                notes,
            };
            edit(&private, path, mode, |inside| {
                settings.apply(inside, outside, (&plan.directory, &unavailable), has_key);
                settings.add_defaults(inside, &plan.directory);
            })?;
        }
        share(survey, plan, &home, &private)?;
        let passed = Vec::from_iter(command.get_envs().map(|it| it.0.to_owned()));
        let defaults = self.set_env.iter();
        command.envs(defaults.filter(|(name, _)| !passed.iter().any(|it| it == name.as_str())));
        command.envs(survey.variables.iter().cloned());
        let is_new = |name: &&String| told.as_ref().is_none_or(|it| !it.contains(*name));
        let new = Vec::from_iter(survey.left_out.iter().filter(is_new).map(|it| plain(it)));
        if !new.is_empty() && self.confirmed.is_none() {
            notes.note_always(&format!(
                "{} runs without these parts of your set-up: {}. To share a file or a variable, pass \
                 --allow-read or --allow-env",
                self.name,
                new.join(", ")
            ));
        }
        if told.as_ref() != Some(&survey.left_out) {
            let text = serde_json::to_vec(&survey.left_out).map_err(Failure::local)?;
            replace_public(&record, &text)?;
        }
        Ok(())
    }

    /// For a run that does not use the recipe: sets only what the program cannot start without, and
    /// names the user's files that it will not see.
    pub(crate) fn install_minimum(&self, plan: &SandboxSpec, notes: Notes) {
        let Some((_, private)) = &plan.home else {
            return;
        };
        for (path, settings) in self.settings.iter().filter(|it| it.1.always) {
            let _lock = lock_home(private);
            let _ = edit(private, path, Mode::Defaults, |it| {
                settings.add_defaults(it, &plan.directory)
            });
        }
        let mut files = self.user_files();
        let named = plan.readable.iter().chain(&plan.writable);
        files.retain(|path| {
            (self.source(path))
                .is_some_and(|source| !named.clone().any(|it| source.starts_with(it)))
        });
        if !files.is_empty() {
            notes.note_always(&format!(
                "your {} will not apply inside. To bring along instructions and permission rules, pass --recipe {}",
                files.join(", "),
                self.name
            ));
        }
    }
}

/// Makes the user's files readable, and links them to the places where the program looks for them.
fn share(
    survey: &Survey,
    plan: &mut SandboxSpec,
    home: &Path,
    private: &Path,
) -> Result<(), Failure> {
    let real_home = home.canonicalize().unwrap_or_else(|_| home.to_owned());
    let shared = survey
        .shared
        .iter()
        .map(|(path, real)| (home.join(below_home(path)), real));
    let followed = survey
        .followed
        .iter()
        .map(|(path, real)| (path.clone(), real));
    let moved = survey.moved.iter();
    let moved = moved.filter_map(|(place, path)| Some((place.clone(), survey.followed.get(path)?)));
    let mut readable = survey.links.clone();
    for (place, real) in shared.chain(followed).chain(moved) {
        let Ok(below) = place
            .strip_prefix(home)
            .or_else(|_| place.strip_prefix(&real_home))
        else {
            readable.push(place);
            continue;
        };
        // Create no link if a parent directory is shared, because the file is already visible
        // through it.
        let is_covered = |it: &(String, PathBuf)| {
            below
                .parent()
                .is_some_and(|above| above.starts_with(below_home(&it.0)))
        };
        if !survey.shared.iter().any(is_covered) {
            let linked =
                HomeFile::at(private, below).and_then(|it| match *real == real_home.join(below) {
                    true if real.is_dir() => Ok(()),
                    true => it.remove_directory(),
                    false => it.link(real),
                });
            linked.map_err(|error| cannot_write(&private.join(below), &error))?;
        }
        readable.push(real.clone());
    }
    let writable = plan.writable.iter().chain([&plan.directory]);
    let writable = Vec::from_iter(writable.flat_map(|it| it.canonicalize()));
    readable.retain(|it| {
        let real = it.canonicalize().unwrap_or_default();
        !writable.iter().any(|it| real.starts_with(it))
    });
    plan.readable.extend(readable);
    Ok(())
}

/// Lets one run at a time prepare a home. Otherwise a second run could set aside the file that the
/// first has just written, and overwrite the agent's own. The agent cannot reach the lock file.
fn lock_home(private: &Path) -> Result<fs::File, Failure> {
    let mut path = private.as_os_str().to_owned();
    path.push("@lock");
    Ok(lock(Path::new(&path))?)
}

#[derive(Clone, Copy)]
enum Mode {
    /// A file that cannot be read is left alone.
    Defaults,
    Whole {
        /// Whether the file may be one that the user put there for runs without the recipe.
        is_first: bool,
        /// Whether to write it even if nothing has changed.
        is_renewed: bool,
        notes: Notes,
    },
}

/// Changes a settings file in the agent's home.
fn edit(
    private: &Path,
    path: &str,
    mode: Mode,
    change: impl FnOnce(&mut Value),
) -> Result<(), Failure> {
    let failed = |error: io::Error| cannot_write(&private.join(below_home(path)), &error);
    let format = Format::of(path).map_err(Failure::usage)?;
    let file = HomeFile::at(private, below_home(path)).map_err(failed)?;
    let content = chancery_files::durable::if_present(file.read()).map(Option::unwrap_or_default);
    let before = content.ok().and_then(|it| format.read_written(&it));
    let mut after = before.clone().unwrap_or_else(|| Mapping::new().into());
    change(&mut after);
    // Texts are compared, because tables are equal in any order.
    let text = format.write(&after).map_err(Failure::local)?;
    let is_changed = before
        .as_ref()
        .is_none_or(|it| format.write(it).as_ref() != Ok(&text));
    let is_written = match mode {
        Mode::Defaults => is_changed && before.is_some(),
        Mode::Whole {
            is_first,
            is_renewed,
            notes,
        } => {
            let is_lost = |(path, value): (KeyPath, Value)| tree::get(&after, path) != Some(&value);
            if before.is_none_or(|it| is_first && tree::leaves(&it).into_iter().any(is_lost)) {
                file.set_aside().map_err(failed)?;
                notes.note_always(&format!("the agent's own {path} is now {path}.previous"));
            }
            is_changed || is_renewed
        }
    };
    match is_written {
        true => file.write(text.as_bytes()).map_err(failed),
        false => Ok(()),
    }
}

fn cannot_write(file: &Path, error: &io::Error) -> Failure {
    Failure::local(format_args!("cannot write `{}`: {error}", file.display()))
        .next("the agent has changed its home directory: remove what is in the way")
}
