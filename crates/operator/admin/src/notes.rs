//! Lets library code send messages to the user without printing them itself.

/// Receives messages for the user while an operation runs.
pub trait Reporter: Sync {
    /// Reports progress or advice, which machine-readable output may omit.
    fn note(&self, text: &str);
    /// Reports a warning, which must be shown in every output format.
    fn note_always(&self, text: &str);
    /// Gives an instruction or a reason for waiting, which must be shown in every output format.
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
