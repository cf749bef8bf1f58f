//! Names of owners, grant sets and principals, which all have the same syntax.

use std::fmt;
use std::str::FromStr;

use crate::alphabet::{Alphabet, DIGITS, LOWER_CASE, UPPER_CASE};

/// Longest name, in bytes.
const MAX_NAME_BYTES: usize = 128;
static NAME: Alphabet = Alphabet::of(&[UPPER_CASE, LOWER_CASE, DIGITS, b"._@-"]);

/// Why a text is not a name.
#[derive(Copy, Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The text is empty.
    #[error("a name must not be empty")]
    Empty,
    /// The name is longer than 128 bytes.
    #[error("a name must have at most 128 characters")]
    TooLong,
    /// A character that is not allowed in names.
    #[error("a name must contain only the characters A-Z a-z 0-9 . _ @ -")]
    Character,
}

pub(crate) fn check(text: &str) -> Result<(), NameError> {
    if text.is_empty() {
        return Err(NameError::Empty);
    }
    if text.len() > MAX_NAME_BYTES {
        return Err(NameError::TooLong);
    }
    if !NAME.covers(text) {
        return Err(NameError::Character);
    }
    Ok(())
}

/// Defines a cheaply cloned, immutable string type that `$check` validates.
macro_rules! checked_text {
    ($(#[$doc:meta])* $name:ident, $check:path, $error:ty) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(arcstr::ArcStr);

        impl $name {
            /// The text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = $error;

            fn from_str(text: &str) -> Result<Self, $error> {
                $check(text)?;
                Ok(Self(arcstr::ArcStr::from(text)))
            }
        }

        impl $crate::Name for $name {
            fn parse_in_place(text: &str) -> Option<$crate::NameRef<'_, Self>> {
                $check(text).ok().map(|()| $crate::NameRef::valid(text))
            }

            fn copy_of(name: &$crate::NameRef<'_, Self>) -> Self {
                Self(arcstr::ArcStr::from(name.as_ref()))
            }
        }

        impl TryFrom<&str> for $name {
            type Error = $error;

            fn try_from(text: &str) -> Result<Self, $error> {
                text.parse()
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({})", stringify!($name), self.0)
            }
        }
    };
}

pub(crate) use checked_text;

checked_text! {
    /// The name of an owner, who is responsible for agents. 1 to 128 of `[A-Za-z0-9._@-]`.
    OwnerName, check, NameError
}

impl OwnerName {
    /// Whether the name is `.` or `..`, which names another directory in a path.
    #[must_use]
    pub fn is_dot_segment(&self) -> bool {
        matches!(self.as_str(), "." | "..")
    }
}

checked_text! {
    /// The name of a set of grants. 1 to 128 of `[A-Za-z0-9._@-]`.
    GrantSetName, check, NameError
}

impl GrantSetName {
    /// The caller ensures that the result is a valid name.
    pub(crate) fn prefixed(prefix: &str, name: impl fmt::Display) -> Self {
        Self(arcstr::format!("{prefix}{name}"))
    }
}

checked_text! {
    /// The name of an operator or a service. 1 to 128 of `[A-Za-z0-9._@-]`.
    PrincipalName, check, NameError
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_allow_only_a_restricted_character_set_and_length() {
        for good in ["a", "payments@example.com", "Team_7-x.y", &"x".repeat(128)] {
            assert_eq!(good.parse::<OwnerName>().unwrap().as_str(), good);
        }
        for (bad, error) in [
            ("", NameError::Empty),
            (&*"x".repeat(129), NameError::TooLong),
            ("a b", NameError::Character),
            ("a/b", NameError::Character),
            ("a\n", NameError::Character),
            ("é", NameError::Character),
            ("*", NameError::Character),
        ] {
            assert_eq!(bad.parse::<GrantSetName>(), Err(error), "{bad:?}");
        }
    }
}
