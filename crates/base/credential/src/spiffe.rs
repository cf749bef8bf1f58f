//! SPIFFE IDs (the SPIFFE-ID standard, §2).

use std::fmt::{self, Write as _};
use std::str::FromStr;

use arcstr::ArcStr;

use crate::alphabet::{Alphabet, DIGITS, LOWER_CASE, UPPER_CASE};
use crate::name::checked_text;
use crate::name_ref::{Name, NameRef};

const SCHEME: &str = "spiffe://";
const MAX_ID_BYTES: usize = 2048;
const MAX_TRUST_DOMAIN_BYTES: usize = 255;
static TRUST_DOMAIN: Alphabet = Alphabet::of(&[LOWER_CASE, DIGITS, b"._-"]);
static PATH: Alphabet = Alphabet::of(&[UPPER_CASE, LOWER_CASE, DIGITS, b"._-/"]);

/// Why a text is not a SPIFFE ID or a trust domain.
#[derive(Copy, Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpiffeIdError {
    /// The SPIFFE ID is longer than 2048 bytes.
    #[error("a SPIFFE ID must have at most 2048 bytes")]
    TooLong,
    /// Does not begin with `spiffe://`, in lower case.
    #[error("a SPIFFE ID must begin with spiffe://")]
    Scheme,
    /// The trust domain is empty, as in `spiffe:///path`.
    #[error("the trust domain is missing")]
    NoTrustDomain,
    /// The trust domain is longer than 255 bytes.
    #[error("a trust domain must have at most 255 bytes")]
    TrustDomainTooLong,
    /// The trust domain has a character outside `a-z 0-9 . _ -`, such as a capital or a port's `:`.
    #[error("a trust domain must contain only the characters a-z 0-9 . _ -")]
    TrustDomainCharacter,
    /// There is only a trust domain, which does not name an agent.
    #[error("the path is missing: expected spiffe://<trust domain>/<path>")]
    NoPath,
    /// The path has an empty segment (`//`).
    #[error("the path has an empty segment")]
    EmptySegment,
    /// The path ends in `/`.
    #[error("the path ends in a slash")]
    TrailingSlash,
    /// The path has a `.` or `..` segment.
    #[error("the path has a relative segment")]
    RelativeSegment,
    /// A path segment has a character outside `A-Z a-z 0-9 . _ -`, such as `?`, `#` or `%`.
    #[error("a path segment must contain only the characters A-Z a-z 0-9 . _ -")]
    PathCharacter,
}

fn check_trust_domain(name: &str) -> Result<(), SpiffeIdError> {
    if name.is_empty() {
        return Err(SpiffeIdError::NoTrustDomain);
    }
    if name.len() > MAX_TRUST_DOMAIN_BYTES {
        return Err(SpiffeIdError::TrustDomainTooLong);
    }
    if !TRUST_DOMAIN.covers(name) {
        return Err(SpiffeIdError::TrustDomainCharacter);
    }
    Ok(())
}

/// Validates a SPIFFE ID's path, given without its leading slash.
fn check_path(path: &str) -> Result<(), SpiffeIdError> {
    if path.is_empty() {
        return Err(SpiffeIdError::TrailingSlash);
    }
    if !PATH.covers(path) {
        return Err(SpiffeIdError::PathCharacter);
    }
    if path.ends_with('/') {
        return Err(SpiffeIdError::TrailingSlash);
    }
    for segment in path.as_bytes().split(|byte| *byte == b'/') {
        match segment {
            b"" => return Err(SpiffeIdError::EmptySegment),
            b"." | b".." => return Err(SpiffeIdError::RelativeSegment),
            _ => {}
        }
    }
    Ok(())
}

checked_text! {
    /// A trust domain's name, without the scheme: 1 to 255 of `[a-z0-9._-]`.
    TrustDomain, check_trust_domain, SpiffeIdError
}

/// An agent's SPIFFE ID: `spiffe://<trust domain>/<path>`, at most 2048 bytes. Always with a path,
/// because a trust domain alone does not name an agent. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SpiffeId(ArcStr);

impl SpiffeId {
    /// Escapes text as a path segment, so that different texts give different segments. A
    /// disallowed byte becomes `_` and two hex digits: `ann@example.com` becomes
    /// `ann_40example.com`.
    #[must_use]
    pub fn segment_of(value: &str) -> String {
        let mut segment = String::with_capacity(value.len());
        // `.` and `..` would be relative.
        let is_relative = value.bytes().all(|byte| byte == b'.');
        for byte in value.bytes() {
            match byte {
                b'.' if is_relative => segment.push_str("_2e"),
                b'.' | b'-' => segment.push(char::from(byte)),
                _ if byte.is_ascii_alphanumeric() => segment.push(char::from(byte)),
                _ => {
                    // Writing to a text cannot fail.
                    let _ = write!(segment, "_{byte:02x}");
                }
            }
        }
        segment
    }

    /// The whole id.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The trust domain's name.
    #[must_use]
    pub fn trust_domain(&self) -> &str {
        self.parts().0
    }

    /// The path, with its leading slash.
    #[must_use]
    pub fn path(&self) -> &str {
        self.parts().1
    }

    /// Whether it belongs to `domain`.
    #[must_use]
    pub fn is_member_of(&self, domain: &TrustDomain) -> bool {
        self.trust_domain() == domain.as_str()
    }

    /// Whether it matches a pattern in which `{}` stands for some text, at most once in each segment.
    #[must_use]
    pub fn matches_pattern(&self, pattern: &str) -> bool {
        let fits = |segment: &str, expected: &str| match expected.split_once("{}") {
            None => segment == expected,
            Some((before, after)) => (segment.strip_prefix(before))
                .and_then(|rest| rest.strip_suffix(after))
                .is_some_and(|text| !text.is_empty()),
        };
        let mut patterns = pattern.split('/');
        (self.as_str().split('/')).all(|it| patterns.next().is_some_and(|next| fits(it, next)))
            && patterns.next().is_none()
    }

    fn parts(&self) -> (&str, &str) {
        let name = self.0.get(SCHEME.len()..).unwrap_or_default();
        let slash = name.find('/').unwrap_or(name.len());
        name.split_at_checked(slash).unwrap_or((name, ""))
    }
}

fn check_id(text: &str) -> Result<(), SpiffeIdError> {
    if text.len() > MAX_ID_BYTES {
        return Err(SpiffeIdError::TooLong);
    }
    let name = text.strip_prefix(SCHEME).ok_or(SpiffeIdError::Scheme)?;
    let slash = name.bytes().position(|byte| byte == b'/');
    let parts = slash.and_then(|at| name.split_at_checked(at));
    let (domain, path) = parts.unwrap_or((name, ""));
    check_trust_domain(domain)?;
    check_path(path.strip_prefix('/').ok_or(SpiffeIdError::NoPath)?)
}

impl FromStr for SpiffeId {
    type Err = SpiffeIdError;

    fn from_str(text: &str) -> Result<Self, SpiffeIdError> {
        check_id(text)?;
        Ok(Self(ArcStr::from(text)))
    }
}

impl Name for SpiffeId {
    fn parse_in_place(text: &str) -> Option<NameRef<'_, Self>> {
        check_id(text).ok().map(|()| NameRef::valid(text))
    }

    fn copy_of(name: &NameRef<'_, Self>) -> Self {
        Self(ArcStr::from(name.as_ref()))
    }
}

impl TryFrom<&str> for SpiffeId {
    type Error = SpiffeIdError;

    fn try_from(text: &str) -> Result<Self, SpiffeIdError> {
        text.parse()
    }
}

impl AsRef<str> for SpiffeId {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

impl std::borrow::Borrow<str> for SpiffeId {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for SpiffeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for SpiffeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SpiffeId({})", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_splits_into_trust_domain_and_path() {
        let id: SpiffeId = "spiffe://example.org/Team_7/build-9.x".parse().unwrap();
        assert_eq!(id.as_str(), "spiffe://example.org/Team_7/build-9.x");
        assert_eq!(id.trust_domain(), "example.org");
        assert_eq!(id.path(), "/Team_7/build-9.x");
        assert!(id.is_member_of(&"example.org".parse().unwrap()));
        assert!(!id.is_member_of(&"example.or".parse().unwrap()));
    }

    #[test]
    fn ids_that_the_spiffe_standard_allows_are_accepted() {
        for text in [
            "spiffe://a/b",
            "spiffe://1.2.3.4/b",
            "spiffe://td_with-all.3/x",
            "spiffe://td/.../..x/x../.x",
            "spiffe://td/a/b/c/d/e",
            &format!("spiffe://{}/x", "a".repeat(255)),
            &format!("spiffe://td/{}", "a".repeat(2048 - 12)),
        ] {
            assert_eq!(text.parse::<SpiffeId>().unwrap().as_str(), text);
        }
    }

    #[test]
    fn ids_that_the_spiffe_standard_forbids_are_rejected() {
        use SpiffeIdError as E;
        for (text, error) in [
            ("", E::Scheme),
            ("td/path", E::Scheme),
            ("https://td/path", E::Scheme),
            ("SPIFFE://td/path", E::Scheme),
            ("Spiffe://td/path", E::Scheme),
            ("spiffe:/td/path", E::Scheme),
            ("spiffe:td", E::Scheme),
            (" spiffe://td/path", E::Scheme),
            ("spiffe://", E::NoTrustDomain),
            ("spiffe:///path", E::NoTrustDomain),
            ("spiffe://TD/path", E::TrustDomainCharacter),
            ("spiffe://td:443/path", E::TrustDomainCharacter),
            ("spiffe://user@td/path", E::TrustDomainCharacter),
            ("spiffe://t%64/path", E::TrustDomainCharacter),
            ("spiffe://[::1]/path", E::TrustDomainCharacter),
            ("spiffe://td?q/path", E::TrustDomainCharacter),
            ("spiffe://tд/path", E::TrustDomainCharacter),
            ("spiffe://td#f", E::TrustDomainCharacter),
            ("spiffe://td", E::NoPath),
            ("spiffe://td/", E::TrailingSlash),
            ("spiffe://td/a/", E::TrailingSlash),
            ("spiffe://td//", E::TrailingSlash),
            ("spiffe://td//a", E::EmptySegment),
            ("spiffe://td/a//b", E::EmptySegment),
            ("spiffe://td/.", E::RelativeSegment),
            ("spiffe://td/..", E::RelativeSegment),
            ("spiffe://td/a/./b", E::RelativeSegment),
            ("spiffe://td/a/../b", E::RelativeSegment),
            ("spiffe://td/a?q=1", E::PathCharacter),
            ("spiffe://td/a#f", E::PathCharacter),
            ("spiffe://td/%61", E::PathCharacter),
            ("spiffe://td/a b", E::PathCharacter),
            ("spiffe://td/a\0", E::PathCharacter),
            ("spiffe://td/a\n", E::PathCharacter),
            ("spiffe://td/é", E::PathCharacter),
            ("spiffe://td/a*", E::PathCharacter),
        ] {
            assert_eq!(text.parse::<SpiffeId>(), Err(error), "{text:?}");
        }
        let long_domain = format!("spiffe://{}/x", "a".repeat(256));
        assert_eq!(long_domain.parse::<SpiffeId>(), Err(E::TrustDomainTooLong));
        let long = format!("spiffe://td/{}", "a".repeat(2049 - 12));
        assert_eq!(long.parse::<SpiffeId>(), Err(E::TooLong));
    }

    #[test]
    fn a_trust_domain_is_a_bare_name() {
        assert_eq!(
            "example.org".parse::<TrustDomain>().unwrap().as_str(),
            "example.org"
        );
        for text in ["spiffe://example.org", "example.org/", "Example.org"] {
            assert_eq!(
                text.parse::<TrustDomain>(),
                Err(SpiffeIdError::TrustDomainCharacter)
            );
        }
    }
}
