//! Translates the match clauses of genai-prices into patterns.

use serde::Deserialize;

use super::pattern::{AND, Pattern};

/// Limits the expansion of one model's conditions, and of its match clauses.
pub(super) const MAX_COMBINATIONS: usize = 4_096;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Clause {
    Equals(String),
    StartsWith(String),
    EndsWith(String),
    Contains(String),
    Regex(String),
    Or(Vec<Clause>),
    And(Vec<Clause>),
}

impl Clause {
    /// The clause in disjunctive normal form.
    pub(super) fn patterns(&self) -> Result<Vec<String>, String> {
        let literal = |before: &str, text: &str, after: &str| {
            let text = text.to_ascii_lowercase();
            if !text.contains(['*', '&']) && !text.starts_with(['!', '/']) {
                return format!("{before}{text}{after}");
            }
            let [before, after] = [before, after].map(|it| it.replace('*', ".*"));
            format!("/^{before}{}{after}$/", regex_lite::escape(&text))
        };
        let pattern = match self {
            Self::Equals(text) => literal("", text, ""),
            Self::StartsWith(text) => literal("", text, "*"),
            Self::EndsWith(text) => literal("*", text, ""),
            Self::Contains(text) => literal("*", text, "*"),
            Self::Regex(regex) => regex_pattern(regex),
            Self::Or(clauses) => {
                let all: Result<Vec<_>, _> = clauses.iter().map(Self::patterns).collect();
                return Ok(all?.concat());
            }
            Self::And(clauses) => {
                let mut all = clauses.iter().map(Self::patterns);
                let first = all.next().ok_or("a match clause is empty")??;
                return all.try_fold(first, |left, right| conjunction(&left, &right?));
            }
        };
        Pattern::parse(&pattern)?;
        Ok(vec![pattern])
    }
}

fn conjunction(left: &[String], right: &[String]) -> Result<Vec<String>, String> {
    if left.len().saturating_mul(right.len()) > MAX_COMBINATIONS {
        return Err("it has too many match clauses".to_owned());
    }
    let pairs = left
        .iter()
        .flat_map(|left| right.iter().map(move |right| format!("{left}{AND}{right}")));
    Ok(pairs.collect())
}

/// Rewrites a negative lookahead after a fixed prefix, which the regex engine lacks, as a negated test.
pub(super) fn regex_pattern(regex: &str) -> String {
    let rewritten = regex.split_once("(?!").and_then(|(prefix, rest)| {
        let is_fixed = !prefix
            .strip_prefix('^')?
            .contains(['*', '+', '?', '{', '|', '(']);
        let is_whole = |end: &usize| {
            rest.get(..*end)
                .is_some_and(|it| regex_lite::Regex::new(it).is_ok())
        };
        let end = rest
            .match_indices(')')
            .map(|(end, _)| end)
            .take(16)
            .find(is_whole)?;
        let (excluded, rest) = (rest.get(..end)?, rest.get(end + 1..)?);
        is_fixed.then(|| format!("!/{prefix}(?:{excluded})/{AND}/{prefix}{rest}/"))
    });
    rewritten.unwrap_or_else(|| format!("/{regex}/"))
}
