//! Lets library code send messages to the user without printing them itself.

/// Why an action may not have the effect that the user expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Warning {
    CommaInScope,
    AudienceIsNoUrl,
    /// A rule, scope or value in a grant probably matches no call.
    IneffectiveRule,
    /// A grant's limits can be bypassed, because a broader grant or rule allows the calls that they
    /// exclude.
    BypassedLimits,
    /// One grant requires approval for some calls, but another grant allows them without approval.
    /// Also used if the search for such grants could not be completed.
    BypassedApproval,
    /// Some of an agent's access was removed, but the agent still has grants for the same audience,
    /// or has grant sets.
    RemainingAccess,
    /// An owner was created for a name that may be misspelt.
    NewOwner,
    UnknownConnection,
    UnknownSubject,
    /// A budget for all model APIs does not apply to the connections that are not model APIs.
    NotCovered,
    /// A budget will refuse some calls, because their token usage or their price cannot be
    /// determined.
    Unmetered,
    /// A gateway cannot enforce the change yet.
    GatewayBehind,
    /// Existing grants already name the connection that is being added.
    AlreadyGranted,
    /// Replacing a connection changes a setting or its sealing key.
    ChangedSetting,
    PlainHttp,
    DoubtfulSecret,
}

/// Receives messages for the user while an operation runs.
pub trait Reporter: Sync {
    /// Reports progress or advice, which machine-readable output may omit.
    fn note(&self, text: &str);
    /// Reports a warning, which must be shown in every output format.
    fn note_always(&self, text: &str);
    /// Reports a warning from an [action](crate::actions). Code that filters warnings must match on
    /// `cause`, never on `text`.
    fn warn(&self, cause: Warning, text: &str) {
        match cause {
            Warning::CommaInScope | Warning::AudienceIsNoUrl => self.note(text),
            _ => self.note_always(text),
        }
    }
    /// Shows a message that must appear in every output format, such as an instruction for the user
    /// or the reason why the command is waiting.
    fn tell(&self, text: &str) {
        self.note_always(text);
    }
}

/// A [`Reporter`] that background tasks can share.
pub type Notes = &'static dyn Reporter;

/// A [`Reporter`] that discards every message.
pub struct Silent;

impl Reporter for Silent {
    fn note(&self, _: &str) {}
    fn note_always(&self, _: &str) {}
}
