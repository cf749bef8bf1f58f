//! The gateway's side of a budget's overdraft. The cluster grants it to one slice, for one call.

use std::time::Duration;

use chancery_wire::v1::{OverdraftClaim, OverdraftState};

use crate::{LocalBudget, Reservation, Shortage};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Overdraft {
    #[default]
    None,
    /// The next call that needs it may have it.
    Granted,
    InUse,
    /// Its call has ended.
    Used,
}

impl LocalBudget {
    /// Like [`reserve`](Self::reserve), but an amount that exceeds what is left can get the overdraft.
    ///
    /// # Errors
    /// [`Shortage`].
    pub fn reserve_or_overdraw(
        &mut self,
        amount: u64,
        now: Duration,
    ) -> Result<Reservation, Shortage> {
        self.expire(now);
        let left = self.slice.left().or(self.limit).unwrap_or(u64::MAX);
        let is_offered =
            (self.slice.lease).is_none_or(|it| it.overdraft != OverdraftState::Unspecified);
        if amount <= left || left == 0 || !is_offered {
            return self.reserve(amount, now);
        }
        self.last_call.0 = now;
        // The call holds one unit, so that the slice stays open and is known not to be overdrawn.
        if self.slice.overdraft != Overdraft::Granted || self.slice.free() == 0 {
            return Err(Shortage::Overdraft);
        }
        self.slice.overdraft = Overdraft::InUse;
        Ok(Reservation {
            overdraft: Some(amount - 1),
            ..self.take(1)
        })
    }

    /// Notes that a call waits for the overdraft, so that the next report asks for it.
    pub fn start_waiting_to_overdraw(&mut self) {
        self.waiting_to_overdraw += 1;
        self.start_waiting(1);
    }

    /// Undoes [`start_waiting_to_overdraw`](Self::start_waiting_to_overdraw).
    pub fn stop_waiting_to_overdraw(&mut self) {
        self.waiting_to_overdraw -= 1;
        self.stop_waiting(1);
    }

    /// Whether the cluster has yet to learn that no call has the overdraft.
    pub(crate) fn holds_unused_overdraft(&self) -> bool {
        self.slice.overdraft != Overdraft::InUse
            && (self.slice.lease).is_some_and(|it| it.overdraft == OverdraftState::Granted)
    }

    /// The claim of the next report. Like the slice, the overdraft is given up before the report.
    pub(crate) fn claim_overdraft(&mut self) -> OverdraftClaim {
        let slice = &mut self.slice;
        // The cluster sees what is spent, but not the reservations that no longer fit into the slice.
        let hides_excess = slice.reserved > 0 && slice.used() > slice.size;
        if slice.overdraft == Overdraft::InUse || slice.overdraft == Overdraft::Used && hides_excess
        {
            return OverdraftClaim::InUse;
        }
        slice.overdraft = Overdraft::None;
        match self.waiting_to_overdraw > 0 && !self.is_recalled {
            true => OverdraftClaim::Wanted,
            false => OverdraftClaim::Unspecified,
        }
    }
}
