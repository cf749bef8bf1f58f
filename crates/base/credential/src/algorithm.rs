//! The algorithms that sign tokens.

use std::{fmt, str::FromStr};

/// The algorithm of a token's signature. The audience decides which one a token has.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Algorithm {
    /// Ed25519 (RFC 8037, RFC 9864).
    #[default]
    EdDsa,
    /// ECDSA with P-256 and SHA-256 (RFC 7518 §3.4), for verifiers that know no other.
    Es256,
}

/// The error for an algorithm name other than `EdDSA` or `ES256`.
#[derive(Copy, Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected `EdDSA` or `ES256`")]
pub struct AlgorithmError;

impl Algorithm {
    /// Every algorithm.
    pub const ALL: [Self; 2] = [Self::EdDsa, Self::Es256];

    /// The `alg` of the tokens that it signs.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::EdDsa => "EdDSA",
            Self::Es256 => "ES256",
        }
    }

    /// The algorithm that an `alg` names. `Ed25519` is a newer name of the same signature.
    pub(crate) fn from_name(alg: &str) -> Option<Self> {
        match alg {
            "EdDSA" | "Ed25519" => Some(Self::EdDsa),
            "ES256" => Some(Self::Es256),
            _ => None,
        }
    }
}

impl fmt::Display for Algorithm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Parses the algorithm's name, ignoring case.
impl FromStr for Algorithm {
    type Err = AlgorithmError;

    fn from_str(text: &str) -> Result<Self, AlgorithmError> {
        let named = |algorithm: &Self| algorithm.as_str().eq_ignore_ascii_case(text);
        Self::ALL.into_iter().find(named).ok_or(AlgorithmError)
    }
}
