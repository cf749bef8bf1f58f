//! The overdraft of an incremental budget. It admits one call whose reservation exceeds what is left.
//!
//! It is granted only while spending and slices together are within the limit. They therefore exceed
//! the limit by at most one call, and if they do, nobody gets it again in that period.

use super::{BudgetLedger, ReservationRule, SliceReport};

/// From this share of the limit on, a call that does not fit is refused.
const UNTIL_PERCENT: u128 = 90;

/// What a gateway wants of the overdraft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OverdraftClaim {
    /// Nothing. If the slice has the overdraft, this returns it.
    #[default]
    None = 0,
    /// A call waits for it.
    Wanted = 1,
    /// A call in flight has it.
    InUse = 2,
}

/// The state of the overdraft, as a gateway is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OverdraftState {
    /// Nobody will get it in this period, unless the limit is raised.
    Unavailable,
    /// The slice can get it, once no other call has it.
    Available,
    /// The slice has it.
    Granted,
}

impl BudgetLedger {
    pub(super) fn overdraft_state(&self, slice: u64, now_ms: u64) -> OverdraftState {
        let spent = u128::from(self.usage(now_ms).spent);
        if self.overdraft == Some(slice) {
            OverdraftState::Granted
        } else if self.reservation == ReservationRule::Incremental
            && spent * 100 < u128::from(self.limit) * UNTIL_PERCENT
            && !self.is_overdraft_lost(now_ms)
        {
            OverdraftState::Available
        } else {
            OverdraftState::Unavailable
        }
    }

    /// Whether its holder has stopped reporting. Nobody knows what that call has cost.
    pub(super) fn is_overdraft_lost(&self, now_ms: u64) -> bool {
        self.overdraft.is_some_and(|holder| {
            let mut slices = self.slices.iter();
            !slices.any(|slice| slice.id == holder && !slice.is_stale(now_ms))
        })
    }

    /// Follows a report that has been applied, so the cost of a call that has ended is known.
    pub(super) fn claim_overdraft(&mut self, report: &SliceReport, now_ms: u64) {
        if report.overdraft != OverdraftClaim::InUse {
            self.overdraft.take_if(|holder| *holder == report.slice);
        }
        let usage = self.usage(now_ms);
        if report.overdraft == OverdraftClaim::Wanted
            && self.overdraft.is_none()
            && usage.leased <= usage.left
            && self.overdraft_state(report.slice, now_ms) == OverdraftState::Available
        {
            self.overdraft = Some(report.slice);
        }
    }
}
