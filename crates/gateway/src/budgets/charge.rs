//! What one call takes from the budgets that cover it.

use std::sync::Arc;

use chancery_budget::Reservation;
use chancery_connection::Refusal;
use futures::future::try_join_all;
use tokio::sync::Notify;

use super::{Budget, usage::UsageReader};

/// The budgets that cover a call.
pub(crate) struct Covering<'a> {
    pub(super) budgets: Vec<Arc<Budget>>,
    pub(super) demand: &'a Notify,
}

/// A call's reservations. Dropping it settles them.
#[derive(Default)]
pub(crate) struct Charge {
    held: Vec<Held>,
    is_sent: bool,
    usage: Option<Box<UsageReader>>,
}

/// A reservation, which costs nothing if it is dropped.
struct Held(Arc<Budget>, Option<Reservation>);

impl Held {
    fn settle(&mut self, cost: impl FnOnce(u64) -> u64) {
        if let Some(reservation) = self.1.take() {
            let cost = cost(reservation.amount());
            self.0.settle(reservation, cost);
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.settle(|_| 0);
    }
}

impl Covering<'_> {
    pub(crate) fn counts_tokens(&self) -> bool {
        self.budgets.iter().any(|it| it.counts_tokens())
    }

    /// Reserves one call and this many model tokens in every budget, or nothing in any.
    pub(crate) async fn reserve(self, tokens: u64) -> Result<Charge, Refusal> {
        let (mut charge, mut short) = (Charge::default(), Vec::new());
        for budget in self.budgets {
            let amount = if budget.counts_tokens() { tokens } else { 1 };
            if amount == 0 {
                continue;
            }
            match budget.try_reserve(amount)? {
                None => short.push((budget, amount)),
                reservation => charge.held.push(Held(budget, reservation)),
            }
        }
        if !short.is_empty() {
            let wait = |(budget, amount): (Arc<Budget>, u64)| async move {
                let reservation = budget.reserve(amount, self.demand).await?;
                Ok::<_, Refusal>(Held(budget, Some(reservation)))
            };
            charge
                .held
                .extend(Box::pin(try_join_all(short.into_iter().map(wait))).await?);
        }
        Ok(charge)
    }
}

impl Charge {
    /// The request goes to the upstream server, so it counts whatever becomes of it.
    pub(crate) fn sent(&mut self) {
        self.is_sent = true;
        self.held.retain_mut(|held| {
            if !held.0.counts_tokens() {
                held.settle(|reserved| reserved);
            }
            held.1.is_some()
        });
    }

    /// Returns the charge if it depends on the response's body.
    pub(crate) fn awaiting_usage(mut self, is_event_stream: bool) -> Option<Box<Self>> {
        (!self.held.is_empty()).then(|| {
            self.usage = Some(Box::new(UsageReader::new(is_event_stream)));
            Box::new(self)
        })
    }

    /// Reads the next part of the response's body.
    pub(crate) fn read(&mut self, data: &[u8]) {
        if let Some(usage) = &mut self.usage {
            usage.read(data);
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        for held in self.held.iter_mut().filter(|_| self.is_sent) {
            held.settle(|reserved| self.usage.as_ref().map_or(reserved, |it| it.cost(reserved)));
        }
    }
}
