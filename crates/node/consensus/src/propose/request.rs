//! An encoded command, and whether the time in its request id may be replaced.

use bytes::Bytes;
use chancery_authority::{Actor, Command, Meta, Reason, Rejection};

use crate::{
    codec,
    outcome::{Outcome, ProposeError},
    peers::limits::MAX_COMMAND_BYTES,
};

/// A command with its encoding, which is the same whether this node or the leader appends it.
pub(super) struct Encoded {
    pub(super) command: Command,
    pub(super) meta: Meta,
    pub(super) proposal: Bytes,
}

impl Encoded {
    pub(super) fn new(command: Command, meta: Meta) -> Result<Self, ProposeError> {
        let proposal = codec::encode_proposal(&command, &meta);
        Self::checked(command, meta, proposal)
    }

    /// As [`Self::new`], and sets the digest in `meta`.
    pub(super) fn with_digest(command: Command, mut meta: Meta) -> Result<Self, ProposeError> {
        let proposal = codec::encode_with_digest(&command, &mut meta);
        Self::checked(command, meta, proposal)
    }

    fn checked(command: Command, meta: Meta, proposal: Bytes) -> Result<Self, ProposeError> {
        let bytes = proposal.len();
        if bytes > MAX_COMMAND_BYTES {
            return Err(ProposeError::TooLarge {
                bytes,
                limit: MAX_COMMAND_BYTES,
            });
        }
        Ok(Self {
            command,
            meta,
            proposal,
        })
    }

    /// Whether the request may be resent with a different time in its id. That is safe for
    /// suspensions and revocations, which are idempotent, and for a node's own commands.
    pub(super) fn is_renewable(&self) -> bool {
        self.command.properties().is_stop() || matches!(self.meta.actor, Actor::Node(_))
    }

    /// The same request with another time in its id.
    pub(super) fn with_time(self, time_ms: u64) -> Result<Self, ProposeError> {
        let mut meta = self.meta;
        meta.request.time_ms = time_ms;
        Self::new(self.command, meta)
    }
}

/// Whether a request was refused for the time in its id alone.
pub(super) fn was_refused_for_its_time(outcome: &Outcome) -> bool {
    let reason = outcome.verdict.as_ref().err().map(Rejection::reason);
    matches!(reason, Some(Reason::RequestTooOld | Reason::RequestAhead))
}
