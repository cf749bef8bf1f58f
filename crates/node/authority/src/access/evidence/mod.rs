//! How a caller authenticates. Each kind of evidence documents what it proves. The rest of the code
//! does not depend on the kind.

mod registered_key;

use std::fmt;

use chancery_credential::{KeyThumbprint, SecretHash};

/// The kinds of evidence, as the table of permissions names them.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EvidenceKind {
    /// See [`Evidence::RegisteredKey`].
    RegisteredKey,
    /// See [`Evidence::EnrolmentSecret`].
    EnrolmentSecret,
    /// See [`Evidence::ProviderToken`].
    ProviderToken,
    /// A certificate that a node issued to an agent, whose key the TLS handshake proved. It cannot
    /// be used to obtain anything that outlives it, so it never appears in the Raft log.
    Certificate,
    /// A statement that a registered key signed, for one request to an OAuth endpoint (RFC 7523). The log names
    /// the key, as if a handshake had proved it, when the request revokes a token.
    Assertion,
    /// The key in a replica pool's secret file. The caller proved possession of it in the TLS
    /// handshake.
    PoolSecret,
}

impl fmt::Display for EvidenceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::RegisteredKey => "registered key",
            Self::EnrolmentSecret => "enrolment secret",
            Self::ProviderToken => "identity provider token",
            Self::Certificate => "certificate",
            Self::Assertion => "signed assertion",
            Self::PoolSecret => "pool secret",
        })
    }
}

/// The evidence of a command's actor, as the log keeps it. It is checked again when the command is
/// applied.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub enum Evidence {
    /// None: for commands that the leader sends itself, and for the creation of the cluster.
    #[default]
    Nothing,
    /// A TLS handshake proved the private key with this thumbprint, which is registered for the
    /// actor.
    RegisteredKey(KeyThumbprint),
    /// The caller knows the enrolment secret with this hash. The secret is single-use, and
    /// authenticates as an agent only to enrol an instance of it.
    EnrolmentSecret(SecretHash),
    /// The caller presented a token of a trusted identity provider. The hash covers the token's
    /// signed part. Used to enrol an instance, to sign in, or to suspend one of the provider's
    /// agents.
    ProviderToken(SecretHash),
}

impl Evidence {
    /// The key that was proved, if the evidence is a key.
    #[must_use]
    pub const fn key(&self) -> Option<&KeyThumbprint> {
        match self {
            Self::Nothing | Self::EnrolmentSecret(_) | Self::ProviderToken(_) => None,
            Self::RegisteredKey(key) => Some(key),
        }
    }

    /// Whether the evidence proves possession of one of `keys`.
    pub(crate) fn proves_holder(&self, keys: &[KeyThumbprint]) -> bool {
        match self {
            Self::Nothing | Self::EnrolmentSecret(_) | Self::ProviderToken(_) => false,
            Self::RegisteredKey(key) => registered_key::proves_holder(key, keys),
        }
    }
}

/// Formats as `the key 0123…`, or `nothing`.
impl fmt::Display for Evidence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => f.write_str("nothing"),
            Self::RegisteredKey(key) => write!(f, "the key {key}"),
            Self::EnrolmentSecret(_) => f.write_str("the enrolment secret"),
            Self::ProviderToken(_) => f.write_str("the identity provider's token"),
        }
    }
}

impl From<Option<KeyThumbprint>> for Evidence {
    fn from(key: Option<KeyThumbprint>) -> Self {
        key.map_or(Self::Nothing, Self::RegisteredKey)
    }
}
