//! A gateway's account of one budget, and the [`prices`] of calls. It uses no I/O, clock or
//! randomness, so the simulator runs the same code as a gateway. An account's times
//! are durations on one monotonic clock.
//!
//! The gateway spends only from a slice that the cluster has granted. Reports state totals and carry
//! a sequence number, so one that is lost, repeated or late changes nothing that matters. The
//! account keeps one invariant: **its slice is never larger than the cluster's record of it can
//! become.** It therefore shrinks the slice before it reports, and grows it only on a response.

#![forbid(unsafe_code)]

mod growth;
mod output;
mod overdraft;
pub mod prices;
mod sizing;
#[cfg(test)]
mod tests;
mod unit;
mod usage;

use std::{collections::BTreeMap, time::Duration};

use chancery_wire::v1::{OverdraftClaim, OverdraftState, SliceLease, SliceReport};

use self::overdraft::Overdraft;

pub use self::{
    output::{BYTES_PER_TOKEN, DEFAULT_MAX_OUTPUT, DEFAULT_TOKENS_PER_SECOND, OutputEstimate},
    sizing::Urgency,
    unit::{ALL_CONNECTIONS, DOLLAR, Unit},
    usage::Usage,
};

/// For this long after a slice was returned, the account may reuse its id. The cluster remembers
/// the slice twice as long.
const REUSE: Duration = Duration::from_secs(60);

/// What one gateway process knows about one budget.
#[derive(Debug, Default)]
pub struct LocalBudget {
    slice: Slice,
    /// Incremented for each new slice, so that reservations from an earlier slice are not settled
    /// against it.
    generation: u64,
    /// The amounts that calls are waiting for, each with the number of such calls.
    waiting: BTreeMap<u64, u64>,
    /// The part of the waiting amounts that calls in flight want. They go before new calls.
    waiting_to_grow: u64,
    /// The number of calls that wait for the overdraft.
    waiting_to_overdraw: u64,
    /// Whether a call has found the slice too small since the last report.
    is_short: bool,
    /// The limit of a budget of tokens or money, whose slices keep only a small share spare.
    limit: Option<u64>,
    /// When a call last asked for an amount, and how much.
    last_call: (Duration, u64),
    /// Whether the slice must be returned before it is used again.
    is_recalled: bool,
}

#[derive(Debug, Default)]
struct Slice {
    /// A random id, chosen at the slice's first report.
    id: u64,
    sequence: u64,
    size: u64,
    spent: u64,
    /// The amount that calls in flight have reserved.
    reserved: u64,
    /// The report that awaits its response.
    sent: Option<Sent>,
    /// The cluster's last response to a report.
    lease: Option<Lease>,
    /// What a call asked for that was refused although some of the budget is left, until the cluster
    /// knows.
    refused: Option<u64>,
    /// When the cluster was last told of a refusal.
    refusal_reported_at: Option<Duration>,
    overdraft: Overdraft,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    at: Duration,
    spent: u64,
    is_recall: bool,
    has_refusal: bool,
    overdraft: OverdraftClaim,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    report: Sent,
    unleased: u64,
    left: u64,
    resets_ms: u64,
    ends_at: Duration,
    overdraft: OverdraftState,
}

/// The part of a budget that is reserved for a call in flight. Pass it to [`LocalBudget::settle`]
/// when the call ends.
#[derive(Debug)]
#[must_use]
pub struct Reservation {
    generation: u64,
    /// The part in the current slice.
    amount: u64,
    /// The part that the overdraft covers, if the call has it.
    overdraft: Option<u64>,
    /// The part that was in an earlier slice. It is not charged again.
    carried: u64,
}

impl Reservation {
    /// How much is reserved.
    #[must_use]
    pub fn amount(&self) -> u64 {
        self.amount.saturating_add(self.outside_slice())
    }

    fn outside_slice(&self) -> u64 {
        self.overdraft.unwrap_or(0).saturating_add(self.carried)
    }
}

/// Why an amount cannot be reserved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// The slice is too small. A lease, or the end of another call, may change that.
    Slice,
    /// Less than the amount is left, but the call can wait for the overdraft.
    Overdraft,
    /// Less than the amount is left in this period.
    Exhausted {
        /// How much of the budget is left in this period.
        left: u64,
        /// When the next period begins, in milliseconds since the Unix epoch.
        resets_ms: u64,
        /// The time until the next period begins.
        resets_in: Duration,
    },
}

impl Slice {
    const fn used(&self) -> u64 {
        self.spent.saturating_add(self.reserved)
    }

    const fn free(&self) -> u64 {
        self.size.saturating_sub(self.used())
    }

    /// What is left of the budget, as far as this gateway knows.
    fn left(&self) -> Option<u64> {
        let lease = self.lease?;
        Some(lease.left.saturating_sub(self.spent - lease.report.spent))
    }

    /// Whether all spending has been reported and the slice's unused part has been returned to the
    /// cluster.
    fn is_returned(&self) -> bool {
        let is_reported = self
            .lease
            .is_none_or(|lease| lease.report.spent == self.spent);
        is_reported && self.sent.is_none() && self.reserved == 0 && self.size <= self.spent
    }
}

impl LocalBudget {
    /// Makes this the account of a budget of tokens or money, with this limit.
    pub const fn set_limit(&mut self, limit: u64) {
        self.limit = Some(limit);
    }

    /// Reserves an amount for a call.
    ///
    /// # Errors
    /// [`Shortage`].
    pub fn reserve(&mut self, amount: u64, now: Duration) -> Result<Reservation, Shortage> {
        self.expire(now);
        self.last_call = (now, amount);
        let slice = &mut self.slice;
        if amount <= slice.free().saturating_sub(self.waiting_to_grow) {
            return Ok(self.take(amount));
        }
        let Some((lease, left)) = slice
            .lease
            .zip(slice.left())
            .filter(|(_, left)| amount > *left)
        else {
            self.is_short = true;
            return Err(Shortage::Slice);
        };
        slice.refused = (left > 0).then_some(amount);
        Err(Shortage::Exhausted {
            left,
            resets_ms: lease.resets_ms,
            resets_in: lease.ends_at.saturating_sub(now),
        })
    }

    const fn take(&mut self, amount: u64) -> Reservation {
        self.slice.reserved += amount;
        Reservation {
            generation: self.generation,
            amount,
            overdraft: None,
            carried: 0,
        }
    }

    /// Replaces a reservation by what the call has cost, which may be more. A call belongs to the
    /// period in which it began.
    pub fn settle(&mut self, reservation: Reservation, cost: u64) {
        if reservation.generation == self.generation {
            self.slice.reserved -= reservation.amount;
            let cost = cost.saturating_sub(reservation.carried);
            self.slice.spent = self.slice.spent.saturating_add(cost);
            if reservation.overdraft.is_some() {
                self.slice.overdraft = Overdraft::Used;
            }
        }
    }

    /// Notes that a call waits for an amount, so that the next report asks for it.
    pub fn start_waiting(&mut self, amount: u64) {
        *self.waiting.entry(amount).or_default() += 1;
    }

    /// Undoes [`start_waiting`](Self::start_waiting).
    pub fn stop_waiting(&mut self, amount: u64) {
        if let Some(calls) = self.waiting.remove(&amount).filter(|calls| *calls > 1) {
            self.waiting.insert(amount, calls - 1);
        }
    }

    /// Whether any call waits.
    #[must_use]
    pub fn has_waiting_calls(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether the account has no slice and no report in flight, so that a new one would do the same.
    pub fn is_unused(&mut self, now: Duration) -> bool {
        self.urgency(now).is_none() && self.slice.sequence == 0
    }

    /// The time at which the most recently answered report was sent.
    #[must_use]
    pub fn leased_at(&self) -> Option<Duration> {
        self.slice.lease.map(|lease| lease.report.at)
    }

    /// Stops spending until the unused part of the slice has been returned: at shutdown, or because
    /// the limit has been lowered.
    pub fn recall(&mut self) {
        self.slice.size = self.slice.size.min(self.slice.used());
        self.is_recalled = self.slice.sequence > 0;
        if let Some(sent) = &mut self.slice.sent {
            sent.is_recall = false;
        }
    }

    /// Forgets that the budget was exhausted, because the limit has been raised by this much.
    pub fn raise(&mut self, amount: u64) {
        if let Some(lease) = &mut self.slice.lease {
            lease.left = lease.left.saturating_add(amount);
            lease.unleased = lease.unleased.saturating_add(amount);
            lease.overdraft = lease.overdraft.max(OverdraftState::Available);
        }
    }

    /// Builds the next report to the cluster. `random` becomes the id of a new slice. Pass the
    /// response to [`leased`](Self::leased), unless another report has been made since.
    pub fn report(&mut self, budget: u64, random: u64, now: Duration) -> SliceReport {
        self.expire(now);
        let (mut wanted, mut needed) = self.sizes(now);
        let refused = self.refusal_to_report(now);
        if let Some(amount) = refused {
            // Such a report must not grow the slice, because the cluster grants what is needed in full.
            wanted = wanted.min(self.slice.size);
            needed = wanted.saturating_add(amount);
        }
        let overdraft = self.claim_overdraft();
        self.is_short = false;
        let slice = &mut self.slice;
        if slice.sequence == 0 {
            slice.id = random;
        }
        slice.sequence += 1;
        slice.size = slice.size.min(wanted);
        slice.sent = Some(Sent {
            at: now,
            spent: slice.spent,
            is_recall: self.is_recalled,
            has_refusal: refused.is_some(),
            overdraft,
        });
        SliceReport {
            budget,
            slice: slice.id,
            sequence: slice.sequence,
            spent: slice.spent,
            wanted,
            needed,
            is_new: slice.lease.is_none(),
            person: None,
            overdraft: (overdraft != OverdraftClaim::Unspecified).then_some(overdraft.into()),
        }
    }

    /// Applies the cluster's response to the latest report.
    pub fn leased(&mut self, response: &SliceLease) {
        let is_skipped = response.size.is_some() && response.sequence != self.slice.sequence;
        let Some(report) = self.slice.sent.take_if(|_| !is_skipped) else {
            return;
        };
        let resets_in = response.resets_in.and_then(|it| it.try_into().ok());
        let is_same_period = (self.slice.lease).is_none_or(|it| it.resets_ms == response.resets_ms);
        let (Some(size), Some(resets_in), true) = (response.size, resets_in, is_same_period) else {
            return self.start_again();
        };
        // Ignore the granted size if the slice was recalled while the report was in flight.
        if !self.is_recalled {
            self.slice.size = size;
            if (report.overdraft, response.overdraft())
                == (OverdraftClaim::Wanted, OverdraftState::Granted)
            {
                self.slice.overdraft = Overdraft::Granted;
            }
        }
        if report.has_refusal {
            (self.slice.refused, self.slice.refusal_reported_at) = (None, Some(report.at));
        }
        self.is_recalled &= !report.is_recall;
        self.slice.lease = Some(Lease {
            report,
            unleased: response.unleased,
            left: response.left,
            resets_ms: response.resets_ms,
            ends_at: report.at.saturating_add(resets_in),
            overdraft: response.overdraft(),
        });
    }

    /// Gives up a slice whose period has ended, or which the cluster may have forgotten.
    fn expire(&mut self, now: Duration) {
        let Some(lease) = &self.slice.lease else {
            return;
        };
        if now >= lease.ends_at || now >= lease.report.at + REUSE && self.slice.is_returned() {
            self.start_again();
        }
    }

    fn start_again(&mut self) {
        self.slice = Slice::default();
        self.generation += 1;
        self.is_recalled = false;
    }
}
