//! Reserves and settles one call's cost in the budgets that cover it.

use std::sync::Arc;

use chancery_budget::Reservation;
use chancery_connection::Refusal;
use futures::future::try_join_all;
use tokio::sync::Notify;

use super::{
    Budget,
    usage::{Usage, UsageReader},
};

/// The budgets that cover a call.
pub(crate) struct CoveringBudgets<'a> {
    pub(super) budgets: Vec<Arc<Budget>>,
    pub(super) demand: &'a Notify,
}

/// A call's reservations. Dropping it settles them.
#[derive(Default)]
pub(crate) struct Charge {
    held: Vec<Held>,
    is_sent: bool,
    reader: Option<Box<UsageReader>>,
}

/// A reservation in one budget. If it is dropped before it is settled, it costs nothing.
struct Held {
    budget: Arc<Budget>,
    reservation: Option<Reservation>,
}

impl Held {
    fn settle(&mut self, usage: &Usage) {
        if let Some(reservation) = self.reservation.take() {
            let cost = match self.budget.counts_tokens() {
                true => usage.tokens(reservation.amount()),
                false => reservation.amount(),
            };
            self.budget.settle(reservation, cost);
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Some(reservation) = self.reservation.take() {
            self.budget.settle(reservation, 0);
        }
    }
}

impl CoveringBudgets<'_> {
    pub(crate) fn counts_tokens(&self) -> bool {
        self.budgets.iter().any(|it| it.counts_tokens())
    }

    /// Reserves one call and this many model tokens in every budget, or nothing in any.
    pub(crate) async fn reserve(&self, tokens: u64) -> Result<Charge, Refusal> {
        let (mut charge, mut short) = (Charge::default(), Vec::new());
        for budget in self.budgets.iter().cloned() {
            let amount = if budget.counts_tokens() { tokens } else { 1 };
            if amount == 0 {
                continue;
            }
            match budget.try_reserve(amount)? {
                None => short.push((budget, amount)),
                reservation => charge.held.push(Held {
                    budget,
                    reservation,
                }),
            }
        }
        if !short.is_empty() {
            let wait = |(budget, amount): (Arc<Budget>, u64)| async move {
                let reservation = budget.reserve(amount, self.demand).await?;
                Ok::<_, Refusal>(Held {
                    budget,
                    reservation: Some(reservation),
                })
            };
            charge
                .held
                .extend(Box::pin(try_join_all(short.into_iter().map(wait))).await?);
        }
        Ok(charge)
    }
}

impl Charge {
    /// Marks the request as sent, so that it is charged even if it fails. Call budgets are settled
    /// now, and token budgets when the charge is dropped.
    pub(crate) fn sent(&mut self) {
        self.is_sent = true;
        self.held.retain_mut(|held| {
            if !held.budget.counts_tokens() {
                held.settle(&Usage::default());
            }
            held.reservation.is_some()
        });
    }

    /// Prepares to read `usage` from the response's body. Returns `None` if no token budget needs
    /// it.
    pub(crate) fn awaiting_usage(mut self, is_event_stream: bool) -> Option<Box<Self>> {
        (!self.held.is_empty()).then(|| {
            self.reader = Some(Box::new(UsageReader::new(is_event_stream)));
            Box::new(self)
        })
    }

    /// Reads the next part of the response's body.
    pub(crate) fn read(&mut self, data: &[u8]) {
        if let Some(reader) = &mut self.reader {
            reader.read(data);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if self.is_sent {
            let usage = self
                .reader
                .as_deref()
                .map(UsageReader::usage)
                .unwrap_or_default();
            for held in &mut self.held {
                held.settle(&usage);
            }
        }
    }
}
