//! The reason codes that clients act on. A node can send other codes, which clients only display.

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
    ("CERTIFICATE_REVOKED", Class::Removed),
    ("KEY_COPIED", Class::Removed),
    ("REGISTRATION_EXPIRED", Class::Removed),
    ("UNKNOWN_KEY", Class::Removed),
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
    CLASSES.iter().find(|it| it.0 == reason).map(|it| it.1)
}

/// Whether a refusal was caused by a suspension, removal or revocation, either of the agent or of a
/// party that the agent acts for. `cause` is the refusal's second reason code, or empty.
#[must_use]
pub fn means_stop(reason: &str, cause: &str) -> bool {
    match reason {
        "SUBJECT_TOKEN_NOT_IN_FORCE" => cause.ends_with("_REVOKED"),
        "PERSON_NOT_GRANTED" => cause == GRANT_SET_SUSPENDED,
        _ => matches!(class_of(reason), Some(Class::Suspended | Class::Removed)),
    }
}

/// An agent with this id is registered.
pub const AGENT_EXISTS: &str = "AGENT_EXISTS";
/// The agent is suspended.
pub const AGENT_SUSPENDED: &str = "AGENT_SUSPENDED";
/// The agent is throttled, and has made as many calls as it may.
pub const AGENT_THROTTLED: &str = "AGENT_THROTTLED";
/// No agent with this id is registered.
pub const AGENT_UNKNOWN: &str = "AGENT_UNKNOWN";
/// The node is already streaming a backup.
pub const BACKUP_BUSY: &str = "BACKUP_BUSY";
/// A membership change is not possible yet, for example because a node has not caught up.
pub const CATCHING_UP: &str = "CATCHING_UP";
/// The node only checks tokens, and does not mint.
pub const CHECK_ONLY: &str = "CHECK_ONLY";
/// Everything is suspended.
pub const EVERYTHING_SUSPENDED: &str = "EVERYTHING_SUSPENDED";
/// An expiry lies in the past.
pub const EXPIRY_PAST: &str = "EXPIRY_PAST";
/// A grant set of the agent is suspended.
pub const GRANT_SET_SUSPENDED: &str = "GRANT_SET_SUSPENDED";
/// No grant set has this name.
pub const GRANT_SET_UNKNOWN: &str = "GRANT_SET_UNKNOWN";
/// Another gateway has claimed the held call, or it is no longer approved.
pub const HELD_CALL_CHANGED: &str = "HELD_CALL_CHANGED";
/// The run, the person or the agent has too many calls that await approval.
pub const HELD_CALLS_FULL: &str = "HELD_CALLS_FULL";
/// The caller has too many audit log reads in progress.
pub const HISTORY_BUSY: &str = "HISTORY_BUSY";
/// This instance of the agent is suspended.
pub const INSTANCE_SUSPENDED: &str = "INSTANCE_SUSPENDED";
/// The instance needs a new ID token of its person.
pub const LOGIN_REQUIRED: &str = "LOGIN_REQUIRED";
/// The node does not have the requested RPC.
pub const METHOD_NOT_IN_TABLE: &str = "METHOD_NOT_IN_TABLE";
/// The consistency token has another cluster ID.
pub const OTHER_LINEAGE: &str = "OTHER_LINEAGE";
/// It is not known whether the command was carried out.
pub const OUTCOME_UNKNOWN: &str = "OUTCOME_UNKNOWN";
/// The node is shedding load.
pub const OVERLOADED: &str = "OVERLOADED";
/// An owner of the agent is suspended.
pub const OWNER_SUSPENDED: &str = "OWNER_SUSPENDED";
/// The person, or the person for whom the instance acts, is suspended.
pub const PERSON_SUSPENDED: &str = "PERSON_SUSPENDED";
/// The agent minted more tokens than it may.
pub const RATE_LIMITED: &str = "RATE_LIMITED";
/// The table of request ids, which deduplicates commands, is full.
pub const REQUESTS_FULL: &str = "REQUESTS_FULL";
/// The time in the request id is too long ago.
pub const REQUEST_TOO_OLD: &str = "REQUEST_TOO_OLD";
/// A consistency token of a revision that the node does not know.
pub const REVISION_UNKNOWN: &str = "REVISION_UNKNOWN";
/// Settings contradict each other.
pub const SETTINGS_UNSOUND: &str = "SETTINGS_UNSOUND";
/// The node has no valid read lease.
pub const STALE: &str = "STALE";
/// The token's tenant is suspended. The agent may still act for other tenants.
pub const TENANT_SUSPENDED: &str = "TENANT_SUSPENDED";
/// The token's tool limits do not allow the call.
pub const TOOL_CALL_NOT_ALLOWED: &str = "TOOL_CALL_NOT_ALLOWED";
/// The caller has too many requests in flight.
pub const TOO_MANY_IN_FLIGHT: &str = "TOO_MANY_IN_FLIGHT";
/// The caller has as many connections open as the node allows it.
pub const TOO_MANY_CONNECTIONS: &str = "TOO_MANY_CONNECTIONS";
/// Too many requests of the caller were rejected.
pub const TOO_MANY_REJECTIONS: &str = "TOO_MANY_REJECTIONS";
/// The cluster version is too low for the request.
pub const VERSION_TOO_LOW: &str = "VERSION_TOO_LOW";
