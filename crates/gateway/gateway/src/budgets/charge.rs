//! Reserves and settles one call's cost in the budgets that cover it.

use std::sync::Arc;

use chancery_budget::{
    Reservation, Unit, Usage,
    prices::{Prices, Quote, Unpriced},
};
use chancery_connection::Refusal;
use futures::future::try_join_all;
use metrics::Counter;
use tokio::sync::Notify;

use super::Budget;
use crate::refusals::NOT_PRICED;

/// The budgets that cover a call.
pub(crate) struct CoveringBudgets<'a> {
    pub(super) budgets: Vec<Arc<Budget>>,
    /// `None` unless a budget covers the call, and the connection is a model API.
    pub(super) pricing: Option<Arc<Pricing>>,
    pub(super) demand: &'a Notify,
}

/// The prices at a model API.
pub(super) struct Pricing {
    pub(super) connection: String,
    pub(super) revision: u64,
    pub(super) has_bedrock: bool,
    pub(super) prices: Arc<Prices>,
    /// What calls have cost, however many budgets each was charged to.
    pub(super) spent: Counter,
}

/// A call's reservations. If it is dropped, the call costs what it reserved, or nothing if it was not
/// sent.
#[derive(Default)]
pub(crate) struct Charge {
    held: Vec<Held>,
    is_sent: bool,
    quote: Option<Box<(Quote, Counter)>>,
}

/// A reservation in one budget. If it is dropped before it is settled, it costs nothing.
struct Held {
    budget: Arc<Budget>,
    reservation: Option<Reservation>,
}

impl Held {
    /// Returns the cost, which `cost` computes from the reserved amount.
    fn settle(&mut self, cost: impl FnOnce(u64) -> u64) -> u64 {
        let Some(reservation) = self.reservation.take() else {
            return 0;
        };
        let cost = cost(reservation.amount());
        self.budget.settle(reservation, cost);
        cost
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.settle(|_| 0);
    }
}

impl CoveringBudgets<'_> {
    /// Whether a token or money budget covers the call.
    pub(crate) fn counts_tokens(&self) -> bool {
        self.budgets.iter().any(|it| it.unit != Unit::Calls)
    }

    /// The commands that remove every token and money budget that covers the call.
    pub(crate) fn commands_to_stop_counting_tokens(&self) -> String {
        let counting = self.budgets.iter().filter(|it| it.unit != Unit::Calls);
        let commands: Vec<_> = counting.map(|it| it.removal_command()).collect();
        commands.join(" && ")
    }

    /// One connection can reach both Bedrock and other AWS services. A budget across all connections
    /// covers only Bedrock.
    pub(crate) fn at_host(mut self, host: &str) -> Self {
        if self.pricing.as_ref().is_some_and(|it| it.has_bedrock)
            && chancery_connection::provider::is_aws_host(host)
            && !host.contains("bedrock")
        {
            self.budgets.retain(|it| !it.is_across_connections());
        }
        self
    }

    /// Reserves one call and its estimated usage in every budget, or nothing in any. A call without
    /// an estimate runs no model.
    pub(crate) async fn reserve(&self, estimate: Option<&Usage>) -> Result<Charge, Refusal> {
        let (mut charge, mut short, mut cost) = (Charge::default(), Vec::new(), 0);
        if let Some(estimate) = estimate
            && self.budgets.iter().any(|it| it.unit == Unit::Nanodollars)
        {
            let pricing = self.pricing.as_ref().ok_or_else(|| {
                NOT_PRICED.because("a money budget applies, and this connection has no prices: run `chancery price import` or `chancery price set`")
            })?;
            let (quote, estimated) = pricing.quote(estimate)?;
            (charge.quote, cost) = (Some(Box::new((quote, pricing.spent.clone()))), estimated);
        }
        for budget in self.budgets.iter().cloned() {
            // Even a free model reserves something, because the provider may route to another.
            let amount = match (budget.unit, estimate) {
                (Unit::Calls, _) => 1,
                (Unit::Unknown, _) => u64::MAX,
                (_, None) => continue,
                (Unit::Tokens, Some(estimate)) => estimate.tokens().max(1),
                (Unit::Nanodollars, Some(_)) => cost.max(1),
            };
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

impl Pricing {
    fn quote(&self, estimate: &Usage) -> Result<(Quote, u64), Refusal> {
        let now = u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or(0);
        self.prices.quote(estimate, now).map_err(|unpriced| {
            let (model, tier) = (printable(&estimate.model), printable(&estimate.service_tier));
            let what = match unpriced {
                Unpriced::Model if model.is_empty() => "a request that names no model".to_owned(),
                Unpriced::Model => format!("the model `{model}`"),
                Unpriced::ServiceTier => format!("the service tier `{tier}` of `{model}`"),
            };
            NOT_PRICED.because(format!(
                "a money budget applies, and {what} has no price at {0}: run `chancery price import` \
                 or `chancery price set {0} MODEL INPUT OUTPUT`",
                self.connection
            ))
        })
    }
}

/// The agent chooses these names, and refusals are shown in terminals.
fn printable(name: &str) -> String {
    name.chars()
        .take(128)
        .filter(char::is_ascii_graphic)
        .collect()
}

impl Charge {
    /// Marks the request as sent, so that it is charged even if it fails. Call budgets are settled
    /// now.
    pub(crate) fn sent(&mut self) {
        self.is_sent = true;
        self.held.retain_mut(|held| {
            if held.budget.unit == Unit::Calls {
                held.settle(|reserved| reserved);
            }
            held.reservation.is_some()
        });
    }

    /// Whether a token or money budget waits for the call's usage.
    pub(crate) fn awaits_usage(&self) -> bool {
        self.held.iter().any(|it| it.budget.unit != Unit::Calls)
    }

    /// What the call has reserved in a money budget.
    pub(crate) fn reserved_money(&self) -> Option<u64> {
        let held = self
            .held
            .iter()
            .find(|it| it.budget.unit == Unit::Nanodollars)?;
        held.reservation.as_ref().map(Reservation::amount)
    }

    /// Charges the call's final usage. Returns what a money budget was charged.
    pub(crate) fn settle(mut self, usage: &Usage) -> Option<u64> {
        self.close(Some(usage), |_, used| used)
    }

    /// Charges the reservation, or the usage so far if that is more.
    pub(crate) fn settle_at_least(mut self, usage: &Usage) -> Option<u64> {
        self.close(Some(usage), u64::max)
    }

    /// Charges no tokens and no money.
    pub(crate) fn release(mut self) {
        self.held.clear();
    }

    /// `choose` gets the reserved amount and the used one.
    fn close(&mut self, usage: Option<&Usage>, choose: fn(u64, u64) -> u64) -> Option<u64> {
        let mut money = None;
        let (quote, mut spent) = self.quote.take().map(|it| *it).unzip();
        let cost = quote
            .zip(usage)
            .and_then(|(quote, usage)| quote.cost(usage));
        for mut held in self.held.drain(..) {
            let unit = held.budget.unit;
            let used = match unit {
                Unit::Tokens => usage.map(Usage::tokens),
                Unit::Nanodollars => cost,
                Unit::Calls | Unit::Unknown => None,
            };
            let charged =
                held.settle(|reserved| used.map_or(reserved, |used| choose(reserved, used)));
            if let Some(spent) = spent.take_if(|_| unit == Unit::Nanodollars) {
                spent.increment(charged);
                money = Some(charged);
            }
        }
        money
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if self.is_sent {
            self.close(None, u64::max);
        }
    }
}
