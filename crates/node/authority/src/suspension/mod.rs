//! Suspensions, which revoke a subject's tokens and block new ones until an operator resumes it.
//!
//! `transitions` suspends and resumes subjects. The other modules keep registry changes from
//! undoing a suspension: `bypass` finds commands that would, `link` tracks agents and keys that
//! were removed, and `previous_rules` tracks identity provider rules that were replaced.

pub(crate) mod bypass;
pub(crate) mod link;
mod link_transitions;
mod previous_rules;
mod subject;
mod transitions;

use chancery_credential::Revision;

use crate::command::stamped::Actor;

/// The suspension of a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuspensionRecord {
    /// The revision of the first suspension since the subject was last resumed. Never after the
    /// applied revision.
    pub since: Revision,
    /// Requests to resume the subject that were made before this time do not lift the suspension,
    /// in milliseconds since the Unix epoch. Set by the last suspension.
    pub asked_ms: u64,
    /// Who suspended the subject and why: the last 8 senders, oldest first.
    pub by: Vec<SuspendedBy>,
}

/// Who suspended a subject, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuspendedBy {
    /// The sender of the command.
    pub actor: Actor,
    /// The reason that it gave.
    pub reason: String,
}
