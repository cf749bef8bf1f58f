//! The names by which grants and tokens refer to a connection: an outside API behind a gateway.

use std::fmt;
use std::str::FromStr;

use crate::audience::Audience;
use crate::grant::Grant;
use crate::name::checked_text;

/// What the audience of a connection's tokens begins with.
pub(crate) const AUDIENCE_PREFIX: &str = "connection:";
/// What the audience of an assertion for a connection's provider begins with.
const ASSERTION_PREFIX: &str = "urn:chancery:gateway:";
const MAX_NAME_BYTES: usize = 48;

/// A text is not the name of a connection.
#[derive(Copy, Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a connection's name must have 1 to 48 lower-case letters, digits and hyphens, and begin with \
     a letter"
)]
pub struct ConnectionNameError;

fn check(text: &str) -> Result<(), ConnectionNameError> {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    let is_name = text.len() <= MAX_NAME_BYTES
        && text.starts_with(|first: char| first.is_ascii_lowercase())
        && text.bytes().all(is_allowed);
    is_name.then_some(()).ok_or(ConnectionNameError)
}

checked_text! {
    /// The name of a connection. 1 to 48 of `[a-z0-9-]`, beginning with a letter.
    ConnectionName, check, ConnectionNameError
}

impl ConnectionName {
    /// The audience of the connection's tokens.
    #[must_use]
    pub fn audience(&self) -> String {
        format!("{AUDIENCE_PREFIX}{self}")
    }

    /// The audience of the assertions that gateways present to the connection's provider.
    #[must_use]
    pub fn assertion_audience(&self) -> String {
        format!("{ASSERTION_PREFIX}{self}")
    }
}

impl Audience {
    /// Whether it is reserved for gateways' assertions. Case is ignored, because a provider may
    /// normalize URNs (RFC 8141 §3.1).
    #[inline]
    #[must_use]
    pub fn is_for_assertions(&self) -> bool {
        let (text, prefix) = (self.as_str().as_bytes(), ASSERTION_PREFIX.as_bytes());
        // This runs on every mint, so check the first byte first: it rules out nearly all
        // audiences.
        matches!(text, [b'u' | b'U', ..])
            && (text.get(..prefix.len())).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
    }
}

impl Grant {
    /// The connection that the grant gives access to. That takes the exact audience and at least
    /// one rule, so that a wildcard grant never opens a connection.
    #[must_use]
    pub fn connection_name(&self) -> Option<&str> {
        let has_rules = !self.conditions().tool_calls.is_empty();
        self.audience.connection_name().filter(|_| has_rules)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_name_makes_a_valid_audience_and_set_name() {
        let name: ConnectionName = "a".repeat(48).parse().unwrap();
        let audience: Audience = name.audience().parse().unwrap();
        assert_eq!(audience.connection_name(), Some(name.as_str()));
        let reserved: Audience = name.assertion_audience().parse().unwrap();
        assert!(reserved.is_for_assertions() && !audience.is_for_assertions());
        let set: crate::GrantSetName = name.set_name().as_str().parse().unwrap();
        assert_eq!(set.connection_name(), Some(name.as_str()));
        for bad in ["", "1a", "-a", "Git", "a.b", "a/b", &"a".repeat(49)] {
            assert!(bad.parse::<ConnectionName>().is_err(), "{bad}");
        }
    }
}
