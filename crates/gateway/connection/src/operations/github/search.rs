//! Finds the repositories to which a search is confined.
//!
//! GitHub has three search syntaxes and publishes no grammar. A query counts as confined only if
//! all of them must read its `repo:` qualifiers as conditions on every result.

use super::{Operation, names};

const MAX_QUERY_BYTES: usize = 2048;
const SCOPE_QUALIFIERS: [&str; 7] = [
    "repo:",
    "repository:",
    "org:",
    "organization:",
    "user:",
    "owner:",
    "enterprise:",
];

/// `operation` for each repository that the search covers.
pub(super) fn classify(operation: &str, query: &str) -> Vec<Operation> {
    let read = || Operation::new(operation);
    match repositories(query) {
        Some(all) => all.into_iter().map(|it| read().with("repo", it)).collect(),
        None => vec![read().with_unknown(
            "repo",
            "a search needs `repo:OWNER/NAME` outside quotes and parentheses, parentheses around \
             each `OR`, and no `org:`, `user:` or backslash",
        )],
    }
}

fn repositories(query: &str) -> Option<Vec<&str>> {
    // Typographic and full-width punctuation may be normalized to quotes and parentheses.
    let is_plain = |it: char| match it {
        '\\' | '|' | '\u{ff00}'..='\u{ff5e}' => false,
        ' '..='~' => true,
        _ => it.is_alphanumeric(),
    };
    if query.len() > MAX_QUERY_BYTES || !query.chars().all(is_plain) {
        return None;
    }
    let (mut found, mut previous) = (Vec::new(), "");
    for (at, term) in top_level_terms(query)? {
        if let Some(repo) = term.strip_prefix("repo:") {
            names::check_repository(repo).ok()?;
            let (before, after) = (query.get(..at)?, query.get(at..)?);
            let is_operand =
                previous.eq_ignore_ascii_case("not") || previous.ends_with([':', ',', '-', '!']);
            let may_be_quoted = ['\'', '`']
                .iter()
                .any(|it| before.contains(*it) && after.contains(*it));
            if is_operand || may_be_quoted || may_have_regex(before) {
                return None;
            }
            found.push(repo);
        } else if term.eq_ignore_ascii_case("or") {
            return None;
        }
        previous = term;
    }
    let lower = query.to_ascii_lowercase();
    let scopes: usize = SCOPE_QUALIFIERS
        .iter()
        .map(|it| lower.matches(it).count())
        .sum();
    (scopes == found.len() && scopes > 0).then_some(found)
}

/// Code search reads `/…/` as a regular expression, which can span a qualifier or a parenthesis.
fn may_have_regex(text: &str) -> bool {
    text.split([' ', '(', ')', ':', '-', '"'])
        .any(|it| it.starts_with('/'))
}

/// The terms between spaces, with their offsets. A quoted phrase or a group stays in one term.
/// Returns `None` if the syntaxes could disagree about where one ends.
fn top_level_terms(query: &str) -> Option<Vec<(usize, &str)>> {
    let has_or =
        (query.split(|it: char| !it.is_alphanumeric())).any(|it| it.eq_ignore_ascii_case("or"));
    if has_or && (may_have_regex(query) || query.contains(['\'', '`'])) {
        return None;
    }
    let (mut terms, mut start, mut depth) = (Vec::new(), 0, 0_usize);
    let (mut is_quoted, mut previous) = (false, b' ');
    for (at, byte) in query.bytes().chain(*b" ").enumerate() {
        let next = query.as_bytes().get(at + 1).unwrap_or(&b' ');
        match byte {
            b'"' if is_quoted && b" ),".contains(next) => is_quoted = false,
            b'"' if !is_quoted && b" (:,-".contains(&previous) => is_quoted = true,
            b'"' => return None,
            _ if is_quoted => {}
            // A parenthesis inside a word may be text.
            b'(' if has_or && !b" (".contains(&previous) => return None,
            b')' if has_or && !b" )".contains(next) => return None,
            b'(' => depth += 1,
            b')' => depth = depth.checked_sub(1)?,
            b' ' if depth == 0 => {
                if start < at {
                    terms.push((start, query.get(start..at)?));
                }
                start = at + 1;
            }
            _ => {}
        }
        previous = byte;
    }
    (depth == 0 && !is_quoted).then_some(terms)
}
