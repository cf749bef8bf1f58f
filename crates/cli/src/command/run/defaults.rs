//! The user's defaults for every `chancery run`.

use std::{mem, path::PathBuf};

use chancery_admin::{Failure, Notes, budget::syntax::dollars, directories};
use chancery_project::check_own_file;
use chancery_supervisor::IsolationOptions;
use toml::{Table, Value};

use crate::command::agent::isolation::{Access, for_each_setting};

#[derive(Clone, Default)]
pub(super) struct Defaults {
    file: Option<PathBuf>,
    pub(super) branches: Vec<String>,
    /// The daily budget for all of the user's agents together, in nanodollars.
    pub(super) total_budget: Option<u64>,
    access: Access,
}

impl Defaults {
    pub(super) fn load(notes: Notes) -> Result<Self, Failure> {
        let file = directories::config().map(|it| it.join("defaults.toml"));
        let Some(file) = file.filter(|it| it.symlink_metadata().is_ok()) else {
            return Ok(Self::default());
        };
        check_own_file(&file)?;
        let defaults = Self::from_text(&chancery_files::managed::read(&file)?, notes).map_err(|why| {
            Failure::usage(format_args!("`{}`: {why}", file.display())).next(
                "correct the file. Besides the isolation options that can be saved, it takes `branches` and `total-budget`",
            )
        })?;
        Ok(Self {
            file: Some(file),
            ..defaults
        })
    }

    fn from_text(text: &str, notes: Notes) -> Result<Self, String> {
        let (mut defaults, mut options) = (Self::default(), Table::new());
        for_each_setting(text, |key, value| {
            match key {
                "branches" => defaults.branches = branches(value)?,
                "total-budget" => {
                    defaults.total_budget = Some(dollars(value.to_string().trim_matches('"'))?)
                }
                _ => {
                    let mut access = Access::of_setting(key, value.clone())?;
                    access.take_missing();
                    access.check()?;
                    options.insert(key.to_owned(), value);
                }
            }
            Ok(())
        })?;
        defaults.access = options
            .try_into()
            .map_err(|it: toml::de::Error| it.to_string())?;
        for path in defaults.access.take_missing() {
            notes.note_always(&format!(
                "warning: `{}` in your defaults does not exist",
                path.display()
            ));
        }
        Ok(defaults)
    }

    pub(super) fn add_to(
        &self,
        mut options: IsolationOptions,
    ) -> Result<IsolationOptions, Failure> {
        // Put the `hide` patterns from the user's defaults in `optional_patterns`, which are
        // allowed to match no file. The defaults apply to every project, and not every project has
        // those files.
        let own = mem::take(&mut options.hidden_patterns);
        self.access.add_to(&mut options)?;
        options.optional_patterns = mem::replace(&mut options.hidden_patterns, own);
        options.hidden.extend(self.file.clone());
        Ok(options)
    }
}

fn branches(value: Value) -> Result<Vec<String>, String> {
    let branches: Vec<String> = value
        .try_into()
        .map_err(|it: toml::de::Error| it.message().to_owned())?;
    // Allow only these characters, because others have a special meaning in a grant's syntax.
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_./*".contains(it);
    match branches
        .iter()
        .find(|it| it.is_empty() || !it.chars().all(is_plain))
    {
        Some(branch) => Err(format!(
            "{branch:?} must be a name or a pattern, such as \"ada/*\""
        )),
        None => Ok(branches),
    }
}
