//! Read models that are updated with each change before its revision is published.

use chancery_authority::{Event, State};
use chancery_credential::Revision;

/// A read model of the state beside the view and the directory.
///
/// One task calls it, in the order of the log. A revision is published after the call returns, so
/// whoever sees the revision sees the consumer's update too.
pub trait Consumer: Send + Sync + 'static {
    /// Entries up to `revision` were applied. `events` are their changes, in order, and `state`
    /// is the state after the last of them.
    fn publish(&self, state: &State, revision: Revision, events: &[Event]);

    /// Rebuilds the read model after the whole state was loaded from disk or from a snapshot.
    fn replace(&self, state: &State);
}
