//! The user's defaults for every `chancery run`.

use std::{mem, path::PathBuf};

use chancery_admin::{Failure, Notes, budget::syntax::dollars, directories};
use chancery_project::check_own_file;
use chancery_supervisor::IsolationOptions;
use toml::{Table, Value};

use crate::command::agent::isolation::Access;

#[derive(Clone, Default)]
pub(super) struct Defaults {
    file: Option<PathBuf>,
    pub(super) branches: Vec<String>,
    /// In nanodollars for each day.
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
        let problem = |error: toml::de::Error| error.message().to_owned();
        let mut table: Table = toml::from_str(text).map_err(problem)?;
        let branches = table.remove("branches").map(Value::try_into::<Vec<String>>);
        let branches = branches
            .transpose()
            .map_err(|it| format!("`branches`: {}", it.message()))?;
        let branches = branches.unwrap_or_default();
        // Other characters have a meaning in a grant.
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_./*".contains(it);
        if let Some(branch) = branches
            .iter()
            .find(|it| it.is_empty() || !it.chars().all(is_plain))
        {
            return Err(format!(
                "{branch:?} in `branches` must be a name or a pattern, such as \"ada/*\""
            ));
        }
        let total_budget = table
            .remove("total-budget")
            .map(|it| dollars(it.to_string().trim_matches('"')));
        let total_budget = total_budget
            .transpose()
            .map_err(|why| format!("`total-budget`: {why}"))?;
        let mut access: Access = table.try_into().map_err(problem)?;
        for path in access.take_missing() {
            notes.note_always(&format!(
                "warning: `{}` in your defaults does not exist",
                path.display()
            ));
        }
        let checked = access
            .check_paths()
            .and_then(|()| access.add_to(&mut IsolationOptions::default()));
        checked.map_err(|it| it.message)?;
        Ok(Self {
            file: None,
            branches,
            total_budget,
            access,
        })
    }

    pub(super) fn add_to(
        &self,
        mut options: IsolationOptions,
    ) -> Result<IsolationOptions, Failure> {
        // A default pattern need not match in every project.
        let own = mem::take(&mut options.hidden_patterns);
        self.access.add_to(&mut options)?;
        options.optional_patterns = mem::replace(&mut options.hidden_patterns, own);
        options.hidden.extend(self.file.clone());
        Ok(options)
    }
}
