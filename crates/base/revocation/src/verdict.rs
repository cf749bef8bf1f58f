//! The result of validating a token.

use std::time::Duration;

use chancery_credential::{KeyId, Revision};

use crate::reason::Reason;

/// The answer to "is this credential valid?". Only [`Verdict::Valid`] means yes; treat every other
/// variant, future ones too, as no.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub enum Verdict<T> {
    /// The credential is valid according to this view.
    Valid(T, Standing),
    /// Not valid. Revocation and expiry are final. A token that is not valid yet, or came without
    /// the right proof, may be accepted another time.
    Refused(Reason),
    /// The token may be valid, but is newer than this view.
    Behind(Behind),
    /// The view has no valid read lease, so it may be missing revocations.
    Stale,
}

/// The state of the view that a [`Verdict::Valid`] is based on.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Every change up to this revision was taken into account.
    pub revision: Revision,
    /// How old the view was at most.
    pub age: Duration,
}

/// What the view does not know yet. Wait, at most once, for a read lease that was requested after
/// the token arrived, and validate again: if the view is still behind, the token is
/// [refused](Behind::refused).
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Behind {
    /// The token's `rev` is higher than the view's revision. From [`validate`] and [`check`] this
    /// means that the signature verified. If the view is still behind after the wait, a signing key
    /// was stolen: raise an alarm.
    ///
    /// [`validate`]: crate::validate
    /// [`check`]: crate::check
    Revision(Revision),
    /// No signing key with this `kid` is known. Nothing was verified.
    Issuer(KeyId),
}

impl Behind {
    /// The reason for refusal when the view is still behind after the wait.
    #[must_use]
    pub const fn refused(self) -> Reason {
        match self {
            Self::Revision(revision) => Reason::RevisionUnknown(revision),
            Self::Issuer(key_id) => Reason::IssuerUnknown(key_id),
        }
    }
}

impl<T> Verdict<T> {
    /// The same verdict, with its value changed by `change`.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> Verdict<U> {
        match self {
            Self::Valid(value, standing) => Verdict::Valid(change(value), standing),
            Self::Refused(reason) => Verdict::Refused(reason),
            Self::Behind(behind) => Verdict::Behind(behind),
            Self::Stale => Verdict::Stale,
        }
    }
}
