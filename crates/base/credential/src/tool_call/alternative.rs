//! The entries of a list of allowed values: literals, patterns and absence.
//!
//! All three are stored as strings. Patterns and absence begin with a control character, which a
//! literal cannot contain (decision 0067).

use serde_json::{Map, Number, Value};

use super::{is_same_number, is_text, value_pattern};

const PATTERN_PREFIX: char = '\u{1f}';
const ABSENT: &str = "\u{1e}";

/// One entry of [`ArgumentValues::OneOf`](super::ArgumentValues::OneOf), decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Alternative<'a> {
    /// This string, or the number or Boolean that it spells.
    Literal(&'a str),
    /// A string that matches this pattern, such as `agent/*`.
    Pattern(&'a str),
    /// The call omits the argument.
    Absent,
}

impl<'a> Alternative<'a> {
    /// Reads an entry of a list.
    #[must_use]
    pub fn decode(entry: &'a str) -> Self {
        match entry.strip_prefix(PATTERN_PREFIX) {
            Some(pattern) => Self::Pattern(pattern),
            None if entry == ABSENT => Self::Absent,
            None => Self::Literal(entry),
        }
    }

    /// The entry of a list. Check untrusted text with [`Self::is_valid`] first.
    #[must_use]
    pub fn encode(self) -> String {
        match self {
            Self::Literal(text) => text.to_owned(),
            Self::Pattern(pattern) => format!("{PATTERN_PREFIX}{pattern}"),
            Self::Absent => ABSENT.to_owned(),
        }
    }

    /// Whether the text has at most 128 bytes and no control character, and a pattern is well-formed.
    #[must_use]
    pub fn is_valid(self) -> bool {
        match self {
            Self::Literal(text) => is_text(text),
            Self::Pattern(pattern) => is_text(pattern) && value_pattern::is_valid(pattern),
            Self::Absent => true,
        }
    }

    pub(super) fn matches(self, value: &Value) -> bool {
        match (self, value) {
            (Self::Literal(text), Value::String(value)) => text == value,
            (Self::Literal(text), Value::Bool(value)) => text.parse::<bool>() == Ok(*value),
            (Self::Literal(text), Value::Number(value)) => is_same_number(text, value),
            (Self::Pattern(pattern), Value::String(value)) => {
                value_pattern::matches(pattern, value)
            }
            _ => false,
        }
    }

    pub(super) fn covers(self, other: Self) -> bool {
        match (self, other) {
            (Self::Pattern(wide), Self::Pattern(narrow)) => value_pattern::covers(wide, narrow),
            (Self::Pattern(pattern), Self::Literal(text)) => {
                value_pattern::matches(pattern, text) && matches_only_strings(text)
            }
            (Self::Literal(text), Self::Pattern(pattern)) => text == pattern && !text.contains('*'),
            _ => self == other,
        }
    }

    /// The encoded entry that allows exactly what both allow, if there is one that fits.
    pub(super) fn intersect(self, other: Self) -> Option<String> {
        match (self, other) {
            _ if self.covers(other) => Some(other.encode()),
            _ if other.covers(self) => Some(self.encode()),
            (Self::Pattern(one), Self::Pattern(other)) => {
                let common = value_pattern::intersect(one, other)?;
                let common = Alternative::Pattern(&common);
                common.is_valid().then(|| common.encode())
            }
            // The literal also matches a number or a Boolean, which the pattern does not.
            (Self::Pattern(pattern), Self::Literal(text))
            | (Self::Literal(text), Self::Pattern(pattern)) => {
                value_pattern::matches(pattern, text).then(|| Self::Pattern(text).encode())
            }
            _ => None,
        }
    }
}

fn matches_only_strings(literal: &str) -> bool {
    literal.parse::<bool>().is_err() && literal.parse::<Number>().is_err()
}

/// A list of allowed values grouped by kind, as `authorization_details` has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Alternatives {
    /// The literals. Always serialized, so that a checker that knows only them allows less.
    pub one_of: Vec<String>,
    /// The patterns.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub patterns: Vec<String>,
    /// Whether a call may omit the argument.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub absent: bool,
}

impl Alternatives {
    /// Groups the entries of a list.
    #[must_use]
    pub fn decode(entries: &[String]) -> Self {
        let mut all = Self::default();
        for entry in entries {
            match Alternative::decode(entry) {
                Alternative::Literal(text) => all.one_of.push(text.to_owned()),
                Alternative::Pattern(pattern) => all.patterns.push(pattern.to_owned()),
                Alternative::Absent => all.absent = true,
            }
        }
        all
    }

    /// The entries of the list, or `None` if one is not [valid](Alternative::is_valid).
    #[must_use]
    pub fn encode(&self) -> Option<Vec<String>> {
        let literals = self.one_of.iter().map(|it| Alternative::Literal(it));
        let patterns = self.patterns.iter().map(|it| Alternative::Pattern(it));
        let all = literals
            .chain(patterns)
            .chain(self.absent.then_some(Alternative::Absent));
        all.map(|it| it.is_valid().then(|| it.encode())).collect()
    }
}

/// Whether no reading of `path` finds a value. Case is ignored, as some JSON decoders do.
pub(super) fn is_absent(path: &str, object: &Map<String, Value>) -> bool {
    let fold = |text: &str| text.to_lowercase().to_uppercase();
    let path = fold(path);
    object.iter().all(|(key, value)| {
        let key = fold(key);
        match path
            .strip_prefix(&key)
            .and_then(|rest| rest.strip_prefix('.'))
        {
            Some(rest) => value
                .as_object()
                .is_some_and(|inner| is_absent(rest, inner)),
            None => !key
                .strip_prefix(&path)
                .is_some_and(|it| it.is_empty() || it.starts_with('.')),
        }
    })
}
