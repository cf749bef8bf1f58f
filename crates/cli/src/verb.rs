//! `add` and `update` as aliases of a command that creates or replaces, such as `grant-set put`.

use std::ffi::OsString;

use chancery_admin::Failure;

use crate::write_args::WriteArgs;

/// The alias by which such a command was called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Only creates.
    Add,
    /// Only replaces.
    Update,
}

impl Verb {
    /// The verb after `resource` on the command line, because clap does not report aliases.
    pub fn typed(resource: &str) -> Option<Self> {
        Self::after(resource, std::env::args_os())
    }

    fn after(resource: &str, words: impl Iterator<Item = OsString>) -> Option<Self> {
        // Only `--output` can come before the verb.
        let is_output =
            |word: &str| word.starts_with("--output") || ["table", "json"].contains(&word);
        let words = words.skip(1).filter_map(|word| word.into_string().ok());
        let mut words = words.filter(|word| !is_output(word));
        match (words.next()? == resource, words.next()?.as_str()) {
            (true, "add") => Some(Self::Add),
            (true, "update") => Some(Self::Update),
            _ => None,
        }
    }

    /// Refuses to add what exists, or to update what does not. A retry may have been applied already.
    pub fn check(
        self,
        resource: &str,
        name: &str,
        exists: bool,
        write: &WriteArgs,
    ) -> Result<(), Failure> {
        let (problem, next) = match (self, exists) {
            (Self::Add, true) if !write.request()?.is_repeated() => {
                ("already exists", "update` replaces it")
            }
            (Self::Update, false) => ("does not exist", "add` creates it"),
            _ => return Ok(()),
        };
        Err(
            Failure::refused(format_args!("{resource} `{name}` {problem}"))
                .next(format_args!("`chancery {resource} {next}")),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_word_in_the_place_of_the_verb_counts() {
        for (line, verb) in [
            ("chancery budget add update 5 usd/day", Some(Verb::Add)),
            (
                "chancery --output json budget --output=table update a",
                Some(Verb::Update),
            ),
            ("chancery budget set add 5 usd/day", None),
            ("chancery owner add budget", None),
        ] {
            assert_eq!(
                Verb::after("budget", line.split(' ').map(OsString::from)),
                verb,
                "{line}"
            );
        }
    }
}
