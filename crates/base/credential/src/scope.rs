//! Scopes (RFC 6749 §3.3), and the patterns that grants name them by.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::name::checked_text;
use crate::pattern::Pattern;

const MAX_SCOPE_BYTES: usize = 128;

/// Why a text is not a scope, a pattern of scopes, or a list of scopes.
#[derive(Copy, Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScopeError {
    /// The text is empty, has two spaces in a row, or a space at an end.
    #[error("a scope must not be empty; separate scopes by one space")]
    Empty,
    /// A scope is longer than 128 bytes.
    #[error("a scope must have at most 128 bytes")]
    TooLong,
    /// A scope contains a character that RFC 6749 does not allow in a scope-token.
    #[error("a scope must contain only visible ASCII characters other than \" and \\")]
    Character,
    /// `*` in a scope, or not at a pattern's end after `:`, `/` or `.`.
    #[error("* is allowed only in a pattern: alone, or at the end after : / or .")]
    Star,
    /// The list has more than 64 distinct scopes.
    #[error("at most 64 scopes are allowed")]
    TooMany,
}

fn check(text: &str) -> Result<(), ScopeError> {
    if text.is_empty() {
        return Err(ScopeError::Empty);
    }
    if text.len() > MAX_SCOPE_BYTES {
        return Err(ScopeError::TooLong);
    }
    let allowed = |byte: u8| byte.is_ascii_graphic() && byte != b'"' && byte != b'\\';
    if !text.bytes().all(allowed) {
        return Err(ScopeError::Character);
    }
    if text.contains('*') {
        return Err(ScopeError::Star);
    }
    Ok(())
}

checked_text! {
    /// One scope: a scope-token of RFC 6749 §3.3, at most 128 bytes, no `*`.
    Scope, check, ScopeError
}

/// The scopes that a grant covers: a single one, all that begin with a prefix that ends in `:`, `/`
/// or `.` (written with a `*` after it), or all (`*`).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ScopePattern(pub(crate) Pattern);

impl ScopePattern {
    /// Whether the pattern matches `scope`.
    #[must_use]
    pub fn matches(&self, scope: &Scope) -> bool {
        self.0.matches(scope.as_str())
    }

    /// Whether every scope that `other` matches is matched by `self`.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        self.0.covers(&other.0)
    }
}

impl FromStr for ScopePattern {
    type Err = ScopeError;

    fn from_str(text: &str) -> Result<Self, ScopeError> {
        Pattern::parse(text, b":/.", check, ScopeError::Star).map(Self)
    }
}

impl From<Scope> for ScopePattern {
    fn from(scope: Scope) -> Self {
        Self(Pattern::Exact(Arc::from(scope.as_str())))
    }
}

impl fmt::Display for ScopePattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// A set of at most 64 scopes, kept sorted; may be empty. Text: separated by
/// single spaces.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Scopes(Vec<Scope>);

impl Scopes {
    /// Maximum number of scopes in one set.
    pub const MAX: usize = 64;

    /// Builds a set from the scopes, sorted and deduplicated.
    ///
    /// # Errors
    ///
    /// [`ScopeError::TooMany`] for more than 64 different ones.
    pub fn new(scopes: impl IntoIterator<Item = Scope>) -> Result<Self, ScopeError> {
        let mut set: Vec<Scope> = scopes.into_iter().collect();
        set.sort_unstable();
        set.dedup();
        if set.len() > Self::MAX {
            return Err(ScopeError::TooMany);
        }
        Ok(Self(set))
    }

    /// Iterates over the scopes in sorted order.
    pub fn iter(&self) -> std::slice::Iter<'_, Scope> {
        self.0.iter()
    }

    /// The scopes in sorted order.
    #[must_use]
    pub fn as_slice(&self) -> &[Scope] {
        &self.0
    }

    /// The number of scopes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether `scope` is among them.
    #[must_use]
    pub fn contains(&self, scope: &Scope) -> bool {
        self.0.binary_search(scope).is_ok()
    }

    /// Whether every scope in this set is also in `other`.
    #[must_use]
    pub fn is_subset_of(&self, other: &Self) -> bool {
        self.0.iter().all(|scope| other.contains(scope))
    }
}

impl<'a> IntoIterator for &'a Scopes {
    type Item = &'a Scope;
    type IntoIter = std::slice::Iter<'a, Scope>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl FromStr for Scopes {
    type Err = ScopeError;

    /// Parses scopes that are separated by single spaces. Empty text gives the empty set.
    fn from_str(text: &str) -> Result<Self, ScopeError> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let scopes: Result<Vec<Scope>, ScopeError> = text.split(' ').map(str::parse).collect();
        Self::new(scopes?)
    }
}

impl fmt::Display for Scopes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, scope) in self.0.iter().enumerate() {
            if position > 0 {
                f.write_str(" ")?;
            }
            f.write_str(scope.as_str())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scopes_are_a_sorted_set() {
        let scopes: Scopes = "write read write".parse().unwrap();
        assert_eq!(scopes.to_string(), "read write");
        assert_eq!(scopes, "read write".parse().unwrap());
        assert!(scopes.contains(&"read".parse().unwrap()));
        assert!(!scopes.is_subset_of(&"read".parse().unwrap()));
        assert!(Scopes::default().is_subset_of(&Scopes::default()));
        assert_eq!("".parse::<Scopes>().unwrap(), Scopes::default());
        let in_order: [Scope; 2] = ["read", "write"].map(|text| text.parse().unwrap());
        assert_eq!(scopes.as_slice(), in_order);
        assert!((&scopes).into_iter().eq(&in_order));
    }

    #[test]
    fn the_longest_scope_has_128_bytes() {
        assert!("x".repeat(128).parse::<Scope>().is_ok());
        assert_eq!("x".repeat(129).parse::<Scope>(), Err(ScopeError::TooLong));
    }

    #[test]
    fn malformed_scopes_are_rejected() {
        for (text, error) in [
            (" ", ScopeError::Empty),
            ("a  b", ScopeError::Empty),
            (" a", ScopeError::Empty),
            ("a ", ScopeError::Empty),
            ("a\tb", ScopeError::Character),
            ("a\"b", ScopeError::Character),
            ("a\\b", ScopeError::Character),
            ("é", ScopeError::Character),
            ("files:*", ScopeError::Star),
            ("*", ScopeError::Star),
            (&*"x".repeat(129), ScopeError::TooLong),
        ] {
            assert_eq!(text.parse::<Scopes>(), Err(error), "{text:?}");
        }
    }

    #[test]
    fn a_set_has_at_most_64_distinct_scopes() {
        let many = |count: usize| (0..count).map(|at| format!("s{at}").parse().unwrap());
        assert_eq!(Scopes::new(many(64)).unwrap().len(), 64);
        assert_eq!(Scopes::new(many(65)), Err(ScopeError::TooMany));
        assert!(Scopes::new(many(64).chain(many(64))).is_ok());
    }
}
