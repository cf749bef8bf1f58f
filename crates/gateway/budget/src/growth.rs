//! Reservations that change while their call is in flight.

use std::time::Duration;

use crate::{Account, Reservation};

impl Account {
    /// Makes a reservation this large. Returns whether the slice had enough.
    pub fn resize(&mut self, reservation: &mut Reservation, amount: u64, now: Duration) -> bool {
        self.expire(now);
        // A stream that outlasts its period pays for the rest in the next one.
        if reservation.generation != self.generation {
            *reservation = Reservation {
                carried: reservation.amount(),
                ..self.take(0)
            };
        }
        self.last_call = (now, self.last_call.1.max(amount));
        let own = amount
            .saturating_sub(reservation.outside_slice())
            .max(reservation.amount.min(1));
        if own.saturating_sub(reservation.amount) > self.slice.free() {
            return false;
        }
        self.slice.reserved = self.slice.reserved - reservation.amount + own;
        reservation.amount = own;
        true
    }

    /// Notes that a call in flight needs this much more, so that the next report asks for it.
    pub fn start_waiting_to_grow(&mut self, amount: u64) {
        self.waiting_to_grow = self.waiting_to_grow.wrapping_add(amount);
        self.start_waiting(amount);
    }

    /// Undoes [`start_waiting_to_grow`](Self::start_waiting_to_grow).
    pub fn stop_waiting_to_grow(&mut self, amount: u64) {
        self.waiting_to_grow = self.waiting_to_grow.wrapping_sub(amount);
        self.stop_waiting(amount);
    }

    /// Whether the cluster has answered a report from `since` or later, and has too little for all the
    /// calls that wait to grow.
    #[must_use]
    pub fn is_growth_refused(&self, since: Duration) -> bool {
        self.slice.lease.is_some_and(|lease| {
            lease.report.at >= since
                && self.waiting_to_grow > lease.unleased.saturating_add(self.slice.free())
        })
    }

    /// What the calls in flight have reserved in the slice.
    #[must_use]
    pub const fn reserved(&self) -> u64 {
        self.slice.reserved
    }

    /// What is neither spent nor reserved at this gateway, and when the next period begins, in
    /// milliseconds since the Unix epoch. `None` without a lease.
    #[must_use]
    pub fn unreserved(&self) -> Option<(u64, u64)> {
        Some((
            self.slice.left()?.saturating_sub(self.slice.reserved),
            self.slice.lease?.resets_ms,
        ))
    }
}
