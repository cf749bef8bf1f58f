//! When to report, and how large a slice to ask for. Nothing here affects safety.

use std::time::Duration;

use crate::LocalBudget;

/// An open slice is reported this often. After a minute without a report it counts as spent.
const RENEWAL: Duration = Duration::from_secs(15);
/// A gateway that has little else to report checks this often whether a budget has become scarce.
const QUICK_RENEWAL: Duration = Duration::from_secs(2);
/// A slice is sized to last this long at the recent rate, so that renewals alone keep it filled.
const RUNWAY: Duration = Duration::from_secs(30);
/// The smallest slice lasts for this many calls like the last one.
const MIN_CALLS: u64 = 8;
/// A crash strands a slice's spare part. For tokens and money, that is at most what is left divided by
/// the first number or, to fit one more call like the last, by the second.
const SPARE_DIVISORS: (u64, u64) = (32, 8);
/// An unused slice is returned after this time.
const IDLE: Duration = Duration::from_secs(60);
/// An unused slice is returned after this shorter time if other gateways may be waiting for it.
const IDLE_WHEN_SCARCE: Duration = Duration::from_secs(2);

/// How soon an account should be reported. The greatest is the most urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// A report keeps the displayed amount current, or shows that others need the slice.
    Optional,
    /// The slice must be renewed, refilled or returned.
    Due,
    /// A call is waiting.
    Waiting,
}

impl LocalBudget {
    /// How soon the account should be reported, or `None` if no report is needed.
    pub fn urgency(&mut self, now: Duration) -> Option<Urgency> {
        self.expire(now);
        let slice = &self.slice;
        if self.has_waiting_calls() {
            return Some(Urgency::Waiting);
        }
        if self.is_recalled
            || self.is_short
            || self.holds_unused_overdraft()
            || slice.sent.is_some()
            || self.refusal_to_report(now).is_some()
        {
            return Some(Urgency::Due);
        }
        let report = slice.lease?.report;
        let (has_spent, free) = (slice.spent > report.spent, slice.free());
        // Refused calls also cause renewals: the budget may have recovered, if a slice that the
        // cluster had counted as spent has since been returned.
        let is_in_use = !slice.is_returned() || self.last_call.0 > report.at;
        let is_due = is_in_use && now >= report.at + RENEWAL
            || has_spent && free <= slice.spent - report.spent
            || free > 0 && self.is_idle(now);
        match is_due {
            true => Some(Urgency::Due),
            false => (has_spent || free > 0 && now >= report.at + QUICK_RENEWAL)
                .then_some(Urgency::Optional),
        }
    }

    /// The amount of a refused call, at most once in a renewal interval. Waiting calls go first.
    pub(crate) fn refusal_to_report(&self, now: Duration) -> Option<u64> {
        let is_due = self
            .slice
            .refusal_reported_at
            .is_none_or(|at| now >= at + RENEWAL);
        self.slice
            .refused
            .filter(|_| is_due && !self.has_waiting_calls())
    }

    /// The slice size to ask for, and the minimum size that lets waiting calls proceed.
    pub(crate) fn sizes(&self, now: Duration) -> (u64, u64) {
        let slice = &self.slice;
        let (used, free) = (slice.used(), slice.free());
        let smallest = self.waiting.keys().next().copied();
        if self.is_recalled || smallest.is_none() && self.is_idle(now) {
            return (used, 0);
        }
        let smallest = smallest.unwrap_or(0);
        let remainder = slice.lease.map(|lease| lease.unleased.saturating_add(free));
        // Return a slice that cannot grow enough for any waiting call. Otherwise two gateways could
        // each hold a part that is too small to use.
        if free > 0 && remainder.is_some_and(|it| it < smallest) {
            return (used, 0);
        }
        let waiting = (self.waiting.iter())
            .map(|(amount, calls)| amount.saturating_mul(*calls))
            .fold(0, u64::saturating_add);
        let needed = smallest.max(waiting.min(remainder.unwrap_or(0) / 2));
        let spare = match remainder {
            Some(remainder) if self.is_scarce() => self.runway(now).min(remainder / 2),
            _ => self.runway(now).max(free),
        };
        let wanted = used
            .saturating_add(waiting)
            .saturating_add(spare.min(self.max_spare()));
        (wanted, used.saturating_add(needed))
    }

    fn max_spare(&self) -> u64 {
        self.limit.map_or(u64::MAX, |limit| {
            let left = self.slice.left().unwrap_or(limit);
            (left / SPARE_DIVISORS.0).max(self.last_call.1.min(left / SPARE_DIVISORS.1))
        })
    }

    fn runway(&self, now: Duration) -> u64 {
        let at_recent_rate = self.slice.lease.map_or(0, |lease| {
            let elapsed = now.saturating_sub(lease.report.at).as_secs().max(1);
            (self.slice.spent - lease.report.spent).saturating_mul(RUNWAY.as_secs()) / elapsed
        });
        at_recent_rate.max(self.last_call.1.saturating_mul(MIN_CALLS))
    }

    fn is_scarce(&self) -> bool {
        (self.slice.lease).is_some_and(|lease| lease.unleased < self.slice.free())
    }

    fn is_idle(&self, now: Duration) -> bool {
        let idle = if self.is_scarce() {
            IDLE_WHEN_SCARCE
        } else {
            IDLE
        };
        now >= self.last_call.0 + idle
    }
}
