//! The answer to a proposal of this node, once its entry was applied.

use crate::{never_serialised::never_serialised, outcome::Outcome};

/// The response type of the Raft log.
#[derive(Debug, Clone)]
pub(crate) enum Reply {
    /// A command was applied, or rejected, which is an outcome too.
    Outcome(Outcome),
    /// A blank or membership entry was applied: only the revision has changed.
    Advanced,
}

never_serialised!(Reply);
