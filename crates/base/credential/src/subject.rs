//! What a suspension or a revocation covers.

use std::fmt;
use std::str::FromStr;

use crate::name::{GrantSetName, NameError, OwnerName};
use crate::spiffe::{SpiffeId, SpiffeIdError};

/// Whose credentials a suspension or a watermark covers, as it is stored and sent.
/// [`TypedSubject`](crate::TypedSubject) has the real kinds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    /// The tokens of this agent, and those in which it is an actor.
    Agent(SpiffeId),
    /// The tokens of every agent of this owner.
    Owner(OwnerName),
    /// The tokens that were minted under this grant set.
    GrantSet(GrantSetName),
    /// Every credential of the cluster.
    Everything,
}

/// Why a text does not name a subject.
#[derive(Copy, Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubjectError {
    /// The text begins with no known kind.
    #[error("a subject must be agent:<SPIFFE ID>, owner:<name>, grant-set:<name> or everything")]
    Kind,
    /// The agent's id is invalid.
    #[error("the agent's id is invalid: {0}")]
    Agent(#[from] SpiffeIdError),
    /// The name of the owner or grant set is invalid.
    #[error("the name is invalid: {0}")]
    Name(#[from] NameError),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agent(id) => write!(f, "agent:{id}"),
            Self::Owner(name) => write!(f, "owner:{name}"),
            Self::GrantSet(name) => write!(f, "grant-set:{name}"),
            Self::Everything => f.write_str("everything"),
        }
    }
}

impl FromStr for Subject {
    type Err = SubjectError;

    /// The inverse of `Display`.
    fn from_str(text: &str) -> Result<Self, SubjectError> {
        if text == "everything" {
            return Ok(Self::Everything);
        }
        match text.split_once(':') {
            Some(("agent", id)) => Ok(Self::Agent(id.parse()?)),
            Some(("owner", name)) => Ok(Self::Owner(name.parse()?)),
            Some(("grant-set", name)) => Ok(Self::GrantSet(name.parse()?)),
            _ => Err(SubjectError::Kind),
        }
    }
}

impl From<SpiffeId> for Subject {
    fn from(id: SpiffeId) -> Self {
        Self::Agent(id)
    }
}

impl From<OwnerName> for Subject {
    fn from(name: OwnerName) -> Self {
        Self::Owner(name)
    }
}

impl From<GrantSetName> for Subject {
    fn from(name: GrantSetName) -> Self {
        Self::GrantSet(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_round_trips_and_requires_a_kind_prefix() {
        for text in [
            "agent:spiffe://example.org/a",
            "owner:agent",
            "grant-set:owner",
            "everything",
        ] {
            assert_eq!(text.parse::<Subject>().unwrap().to_string(), text);
        }
        for text in [
            "",
            "Everything",
            "everything:",
            "spiffe://example.org/a",
            "x:y",
        ] {
            assert_eq!(text.parse::<Subject>(), Err(SubjectError::Kind));
        }
        assert_eq!(
            "agent:spiffe://example.org".parse::<Subject>(),
            Err(SubjectError::Agent(SpiffeIdError::NoPath))
        );
        assert_eq!(
            "owner:".parse::<Subject>(),
            Err(SubjectError::Name(NameError::Empty))
        );
    }
}
