//! Reads a snapshot of the revocation state, part by part.

use chancery_authority::{State, ViewCursor};
use chancery_credential::Revision;
use chancery_revocation::Change;

use crate::feed::recent::weight_of;

/// One part of a snapshot of the revocation state.
#[derive(Debug)]
pub(super) struct Part {
    pub changes: Vec<Change>,
    /// The cursor after which the next part begins; `None` after the last part.
    pub cursor: Option<ViewCursor>,
    /// The revision of the state that the part was read from, which can be ahead of what readers
    /// see.
    pub revision: Revision,
}

impl Part {
    /// The part after a cursor, or the first one, of about `weight` bytes. No entry is applied
    /// while it is read.
    pub(super) fn of(state: &State, after: Option<&ViewCursor>, weight: usize) -> Self {
        let revision = state.revision();
        let mut taken = 0;
        let mut changes = Vec::new();
        let mut last = None;
        for (cursor, change) in state.view_after(after) {
            if taken >= weight {
                return Self {
                    changes,
                    cursor: last,
                    revision,
                };
            }
            taken = taken.saturating_add(weight_of(&change));
            changes.push(change);
            last = Some(cursor);
        }
        Self {
            changes,
            cursor: None,
            revision,
        }
    }
}
