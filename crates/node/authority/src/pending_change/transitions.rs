//! Pending changes (two-person approval).

use std::sync::Arc;

use chancery_credential::Revision;

use crate::command::event::Answer;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Stamped;
use crate::pending_change::{MAX_PENDING_BYTES, PendingRecord, RESERVED_REMOVALS};
use crate::state::row::{Row, RowKey};
use crate::transition::Transition;

impl Transition<'_> {
    /// Stores a command until another operator approves it. A command that would fail is rejected
    /// immediately.
    pub(crate) fn keep_pending(&mut self, stamped: &Stamped) -> Result<Answer, Rejection> {
        Transition::for_dry_run(&self.state, self.revision, stamped).carry_out(&stamped.command)?;
        let bytes = stamped.command.details_bytes();
        if bytes > MAX_PENDING_BYTES {
            return Err(Rejection::new(Reason::PendingTooLarge, bytes));
        }
        let now_ms = self.now.wall_clock_ms();
        let is_same = |known: &&Arc<PendingRecord>| {
            known.meta.actor == stamped.meta.actor
                && known.meta.digest == stamped.meta.digest
                && !known.has_ended(now_ms)
        };
        if let Some(known) = self.state.all_pending().find(is_same) {
            return Ok(Answer::Pending(known.number));
        }
        let ended = self
            .state
            .all_pending()
            .filter(|pending| pending.has_ended(now_ms));
        let ended: Vec<Revision> = ended.map(|pending| pending.number).collect();
        let capacity = self.state.pending_capacity(&stamped.meta.actor);
        let is_full = self.state.all_pending().count() - ended.len() >= capacity;
        if is_full && !self.has_reserved_slot(stamped) {
            return Err(Rejection::new(Reason::PendingFull, capacity));
        }
        for number in ended {
            self.erase(RowKey::Pending(number));
        }
        self.put(Row::Pending(Arc::new(PendingRecord {
            number: self.revision,
            command: stamped.command.clone(),
            meta: stamped.meta.clone(),
            asked_ms: now_ms,
        })));
        Ok(Answer::Pending(self.revision))
    }

    /// Whether a command may be queued even if the approval queue is full. Each sender has a few
    /// such slots for removing or restricting other operators, who could otherwise fill the queue.
    fn has_reserved_slot(&self, stamped: &Stamped) -> bool {
        let actor = &stamped.meta.actor;
        let own = self.state.all_pending().filter(|pending| {
            pending.meta.actor == *actor
                && !pending.has_ended(self.now.wall_clock_ms())
                && self.state.is_removal(actor, &pending.command)
        });
        self.state.is_removal(actor, &stamped.command) && own.count() < RESERVED_REMOVALS
    }

    /// Drops a pending command without executing it.
    pub(crate) fn decline(&mut self, number: Revision) -> Result<Answer, Rejection> {
        if self.state.pending(number).is_none() {
            return Err(Rejection::new(Reason::PendingUnknown, number));
        }
        self.erase(RowKey::Pending(number));
        Ok(Answer::Nothing)
    }
}
