//! Brings the user's files and variables into a sandbox, at every start.

use std::{
    collections::BTreeSet,
    env, fs, io,
    path::{Path, PathBuf},
    process::Command,
};

use chancery_admin::{Failure, Notes};
use chancery_files::managed::{lock, read, replace_public};
use chancery_sandbox::{
    SandboxSpec,
    outside::{HomeFile, follow},
};
use yaml_serde::{Mapping, Value};

use super::{
    Recipe, below_home,
    settings::{Format, is_secret, matches},
    tree::{self, KeyPath},
};

impl Recipe {
    /// Prepares the agent's home, and adds the shared files to the plan and the variables to the
    /// command. `has_key` says whether model calls go through a gateway.
    pub(crate) fn install(
        &self,
        plan: &mut SandboxSpec,
        command: &mut Command,
        has_key: bool,
        notes: Notes,
    ) -> Result<(), Failure> {
        let Some((home, private)) = plan.home.clone() else {
            return Ok(());
        };
        let _lock = lock_home(&private)?;
        // What the user was told stays outside. It is kept beside the home, out of the agent's sight.
        let record = PathBuf::from(format!("{}@{}.json", private.display(), self.name));
        let told = fs::read(&record).ok();
        let told: Option<BTreeSet<String>> = told.and_then(|it| serde_json::from_slice(&it).ok());
        let mut left_out = BTreeSet::new();
        let writable = plan.writable.iter().chain([&plan.directory]);
        let writable = Vec::from_iter(writable.filter_map(|it| it.canonicalize().ok()));
        let projects = [&self.projects[..], &writable].concat();
        let trusted = |source: PathBuf| {
            follow(&source, &projects).or_else(|| {
                let source = source.display();
                notes.note_always(&format!("warning: `{source}` stays outside, because an agent could have made a link on the way to it"));
                None
            })
        };
        for (path, settings) in &self.settings {
            let format = Format::of(path).map_err(Failure::usage)?;
            let source = self.source(path).filter(|_| !settings.keep.is_empty());
            let outside = match source.and_then(trusted) {
                Some(source) => format.read(&read(&source)?).map_err(|why| {
                    Failure::usage(format_args!("`{}`: {why}", source.display())).next(
                        format_args!(
                            "correct the file, so that its settings apply to {}",
                            self.name
                        ),
                    )
                })?,
                None => Mapping::new().into(),
            };
            let mode = Mode::Whole {
                is_first: told.is_none(),
                // aider judges its cache by the file's age.
                is_renewed: !settings.set.is_empty(),
                notes,
            };
            edit(&private, path, mode, |inside| {
                left_out.extend(settings.apply(inside, &outside, &plan.directory, has_key));
                settings.add_defaults(inside, &plan.directory);
            })?;
        }
        let home = home.canonicalize().unwrap_or(home);
        for path in &self.share {
            let Some(source) = self.source(path).and_then(trusted) else {
                continue;
            };
            let place = HomeFile::at(&private, below_home(path)).and_then(|it| {
                match source == home.join(below_home(path)) {
                    true if source.is_dir() => Ok(()),
                    true => it.remove_directory(),
                    false => it.link(&source),
                }
            });
            place.map_err(|error| cannot_write(&private, path, &error))?;
            // Skills are often links into a common directory.
            let entries = source.read_dir().into_iter().flatten().flatten();
            let links = entries
                .map(|it| it.path())
                .filter(|it| it.is_symlink() && it.exists());
            let links = Vec::from_iter(links.filter(|it| trusted(it.clone()).is_some()));
            let is_shared = |it: &PathBuf| {
                let real = it.canonicalize().unwrap_or_default();
                writable.iter().any(|it| real.starts_with(it))
            };
            (plan.readable).extend(
                links
                    .into_iter()
                    .chain([source])
                    .filter(|it| !is_shared(it)),
            );
        }
        self.pass_variables(command, &mut left_out);
        let is_new = |name: &&String| told.as_ref().is_none_or(|it| !it.contains(*name));
        let new = Vec::from_iter(left_out.iter().filter(is_new).map(String::as_str));
        if !new.is_empty() {
            notes.note_always(&format!(
                "{} runs without these settings of yours, or the secrets in them: {}",
                self.name,
                new.join(", ")
            ));
        }
        if told.as_ref() != Some(&left_out) {
            replace_public(
                &record,
                &serde_json::to_vec(&left_out).map_err(Failure::local)?,
            )?;
        }
        Ok(())
    }

    fn pass_variables(&self, command: &mut Command, left_out: &mut BTreeSet<String>) {
        let passed = Vec::from_iter(command.get_envs().map(|it| it.0.to_owned()));
        let defaults = self.set_env.iter();
        command.envs(defaults.filter(|(name, _)| !passed.iter().any(|it| it == name.as_str())));
        for (name, value) in env::vars_os().filter(|it| !passed.contains(&it.0)) {
            if self
                .env
                .iter()
                .any(|it| matches(it, &name.to_string_lossy()))
            {
                let names = [name.to_string_lossy().into_owned()];
                match is_secret(&names, &value.to_string_lossy()) {
                    true => left_out.extend(names),
                    false => drop(command.env(name, value)),
                }
            }
        }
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
    let failed = |error: io::Error| cannot_write(private, path, &error);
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

fn cannot_write(private: &Path, path: &str, error: &io::Error) -> Failure {
    let file = private.join(below_home(path));
    Failure::local(format_args!("cannot write `{}`: {error}", file.display()))
        .next("the agent has changed its home directory: remove what is in the way")
}
