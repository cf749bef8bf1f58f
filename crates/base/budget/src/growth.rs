//! Reservations that change while their call is in flight.

use std::time::Duration;

use crate::{LocalBudget, Reservation};

impl LocalBudget {
    /// Makes a reservation this large, or as large as the slice allows. Returns whether it had enough.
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
        let granted = own.min(reservation.amount.saturating_add(self.slice.free()));
        self.slice.reserved = self.slice.reserved - reservation.amount + granted;
        reservation.amount = granted;
        granted == own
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

    /// What is in no reservation and in no other gateway's slice. `None` without a lease.
    #[must_use]
    pub fn obtainable(&self) -> Option<u64> {
        Some(self.slice.lease?.unleased.saturating_add(self.slice.free()))
    }

    /// Whether the cluster has too little for all the calls that wait to grow.
    #[must_use]
    pub fn is_starved(&self) -> bool {
        self.obtainable()
            .is_some_and(|it| self.waiting_to_grow > it)
    }

    /// What the calls in flight have reserved in the slice.
    #[must_use]
    pub const fn reserved(&self) -> u64 {
        self.slice.reserved
    }

    /// What is left of a budget of tokens or money, as far as this gateway knows.
    #[must_use]
    pub fn left(&self) -> u64 {
        self.slice.left().or(self.limit).unwrap_or(0)
    }

    /// Notes that a call was cut that needed this much in all, so that the cluster learns of it. Returns
    /// when the next period begins, in milliseconds since the Unix epoch.
    pub fn refuse(&mut self, amount: u64) -> Option<u64> {
        self.slice.refused = Some(amount);
        Some(self.slice.lease?.resets_ms)
    }
}
