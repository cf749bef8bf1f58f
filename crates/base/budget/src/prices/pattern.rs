//! Patterns for model names. `ModelPrice.patterns` in `price.proto` defines the syntax.

use regex_lite::{Regex, RegexBuilder};

pub(super) const AND: &str = " & ";
const MAX_REGEX_BYTES: usize = 16 << 10;

/// Tests, each with the result that it must have.
#[derive(Debug)]
pub(super) struct Pattern(Vec<(Test, bool)>);

#[derive(Debug)]
enum Test {
    Equals(String),
    StartsWith(String),
    EndsWith(String),
    Contains(String),
    Regex(Regex),
}

impl Pattern {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let tests = text.split(AND).map(|part| {
            let negated = part.strip_prefix('!');
            Ok((Test::new(negated.unwrap_or(part))?, negated.is_none()))
        });
        tests.collect::<Result<_, String>>().map(Self)
    }

    /// `name` must be in lower case.
    pub(super) fn matches(&self, name: &str) -> bool {
        self.0
            .iter()
            .all(|(test, expected)| test.passes(name) == *expected)
    }
}

impl Test {
    fn new(text: &str) -> Result<Self, String> {
        if let Some(regex) = text.strip_prefix('/').and_then(|it| it.strip_suffix('/')) {
            let regex = RegexBuilder::new(regex).size_limit(MAX_REGEX_BYTES).build();
            return regex
                .map(Self::Regex)
                .map_err(|error| format!("a regular expression is invalid: {error}"));
        }
        let literal = text.trim_matches('*').to_ascii_lowercase();
        if literal.contains('*') {
            return Err("a pattern can have `*` only at its start and its end".to_owned());
        }
        Ok(match (text.starts_with('*'), text.ends_with('*')) {
            (false, false) => Self::Equals(literal),
            (false, true) => Self::StartsWith(literal),
            (true, false) => Self::EndsWith(literal),
            (true, true) => Self::Contains(literal),
        })
    }

    fn passes(&self, name: &str) -> bool {
        match self {
            Self::Equals(text) => name == text,
            Self::StartsWith(text) => name.starts_with(text),
            Self::EndsWith(text) => name.ends_with(text),
            Self::Contains(text) => name.contains(text),
            Self::Regex(regex) => regex.is_match(name),
        }
    }
}
