//! The reason codes that clients act on. A node can send other codes, which clients only display.

use crate::catalogue::strings::*;

/// What a reason code tells a client to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Class {
    /// The caller is suspended. Its tokens are revoked, and it gets no more until it is resumed.
    Suspended,
    /// The caller's identity is no longer valid.
    Removed,
    /// Nothing was done. Repeat the call after the delay in the refusal.
    RateLimited,
    /// Nothing was done. Repeat the call, at another node if there is one.
    Busy,
    /// The call may have been executed. Repeat it only with the same request ID.
    OutcomeUnknown,
}

/// The class of each reason code that has one. The Go package's copy is generated from this table.
/// The Python, TypeScript and Java packages need no copy: they read the status and the `stopped`
/// field of each HTTP response.
#[doc(hidden)]
pub const CLASSES: [(&str, Class); 18] = [
    (AGENT_SUSPENDED, Class::Suspended),
    (EVERYTHING_SUSPENDED, Class::Suspended),
    (GRANT_SET_SUSPENDED, Class::Suspended),
    (INSTANCE_SUSPENDED, Class::Suspended),
    (OWNER_SUSPENDED, Class::Suspended),
    (PERSON_SUSPENDED, Class::Suspended),
    (TENANT_SUSPENDED, Class::Suspended),
    (CERTIFICATE_REVOKED, Class::Removed),
    (KEY_COPIED, Class::Removed),
    (REGISTRATION_EXPIRED, Class::Removed),
    (UNKNOWN_KEY, Class::Removed),
    (OVERLOADED, Class::RateLimited),
    (RATE_LIMITED, Class::RateLimited),
    (TOO_MANY_REJECTIONS, Class::RateLimited),
    (BACKUP_BUSY, Class::Busy),
    (HISTORY_BUSY, Class::Busy),
    (TOO_MANY_IN_FLIGHT, Class::Busy),
    (OUTCOME_UNKNOWN, Class::OutcomeUnknown),
];

/// The class of a reason code, or `None` if it has none. A refusal without a class should not be
/// retried, unless its status is `UNAVAILABLE`.
#[must_use]
pub fn class_of(reason: &str) -> Option<Class> {
    let (_, class) = CLASSES.iter().find(|(code, _)| *code == reason)?;
    Some(*class)
}

/// Whether a refusal was caused by a suspension, removal or revocation, either of the agent or of a
/// party that the agent acts for. `cause` is the refusal's second reason code, or empty.
#[must_use]
pub fn means_stop(reason: &str, cause: &str) -> bool {
    match reason {
        SUBJECT_TOKEN_NOT_IN_FORCE => cause.ends_with("_REVOKED"),
        PERSON_NOT_GRANTED => cause == GRANT_SET_SUSPENDED,
        _ => matches!(class_of(reason), Some(Class::Suspended | Class::Removed)),
    }
}
