//! Reserves a call's cost in the budgets that cover it.

use std::sync::Arc;

use chancery_budget::{
    Unit, Usage,
    prices::{Prices, Quote, Unpriced},
};
use chancery_client::v1::ReservationRule;
use chancery_connection::Refusal;
use metrics::Counter;
use tokio::time::Instant;

use super::{
    Budget, Estimate,
    charge::{Charge, Held},
};
use crate::refusals::NOT_PRICED;

/// A stream's headroom is at most what is left divided by this, so that as many streams always fit.
const HEADROOM_DIVISOR: u64 = 16;

/// The budgets that cover a call, in the order of their ids.
pub(crate) struct CoveringBudgets {
    pub(super) budgets: Vec<Arc<Budget>>,
    /// `None` unless a budget covers the call, and the connection is a model API.
    pub(super) pricing: Option<Arc<Pricing>>,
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

impl CoveringBudgets {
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
    /// an estimate runs no model. The estimate is completed with what the model's price says.
    pub(crate) async fn reserve(
        &self,
        mut estimate: Option<&mut Estimate>,
    ) -> Result<Charge, Refusal> {
        let mut charge = Charge::default();
        if let Some(estimate) = estimate.as_deref_mut().filter(|_| self.counts_tokens()) {
            let counts_money = self.budgets.iter().any(|it| it.unit == Unit::Nanodollars);
            match self.quote(estimate) {
                Ok(quoted) => {
                    estimate.use_limits_of(quoted.0.model());
                    charge.quote = counts_money.then(|| Box::new(quoted));
                }
                Err(refusal) if counts_money => return Err(refusal),
                // Only a money budget needs a price.
                Err(_) => {}
            }
        }
        let mut short = Vec::new();
        for budget in &self.budgets {
            let rule = budget.rule();
            // Even a free model reserves something, because the provider may route to another.
            let amount = match (budget.unit, &estimate) {
                (Unit::Calls, _) => 1,
                (Unit::Unknown, _) => u64::MAX,
                (_, None) => continue,
                (unit, Some(estimate)) => {
                    charge.amount(unit, &reserved_usage(estimate, rule)).max(1)
                }
            };
            let headroom = match &estimate {
                Some(estimate) if rule == ReservationRule::Incremental && estimate.can_be_cut => {
                    let ample =
                        charge.amount(budget.unit, &estimate.with_output(estimate.headroom()));
                    let left = budget.account.lock().left();
                    ample
                        .saturating_sub(amount)
                        .min(left / HEADROOM_DIVISOR)
                        .min(left.saturating_sub(amount))
                }
                _ => 0,
            };
            let held = Held::new(budget, rule, headroom);
            // Every budget is tried, so that one request to the cluster leases all that are short.
            match budget.try_reserve(amount + headroom)? {
                Ok(reservation) if short.is_empty() => charge.held.push(held.with(reservation)),
                Ok(reservation) => {
                    budget.settle(reservation, 0);
                    short.push((budget, held, amount + headroom));
                }
                Err(_) => short.push((budget, held, amount + headroom)),
            }
        }
        let mut began = None;
        for (budget, held, amount) in short {
            let reserving = budget.reserve(amount, *began.get_or_insert_with(Instant::now));
            let reservation = Box::pin(reserving).await?;
            charge.held.extend(reservation.map(|it| held.with(it)));
        }
        Ok(charge)
    }

    fn quote(&self, estimate: &Estimate) -> Result<(Quote, Counter), Refusal> {
        let pricing = self.pricing.as_ref().ok_or_else(|| {
            NOT_PRICED.because("a money budget applies, and this connection has no prices: run `chancery price import` or `chancery price set`")
        })?;
        let now = u64::try_from(jiff::Timestamp::now().as_second()).unwrap_or(0);
        let quote = estimate.quote(&pricing.prices, now).map_err(|unpriced| {
            let usage = &estimate.usage;
            let (model, tier) = (printable(&usage.model), printable(&usage.service_tier));
            let what = match unpriced {
                Unpriced::Model if model.is_empty() => "a request that names no model".to_owned(),
                Unpriced::Model => format!("the model `{model}`"),
                Unpriced::ServiceTier => format!("the service tier `{tier}` of `{model}`"),
            };
            NOT_PRICED.because(format!(
                "a money budget applies, and {what} has no price at {0}: run `chancery price import` \
                 or `chancery price set {0} MODEL INPUT OUTPUT`",
                pricing.connection
            ))
        })?;
        Ok((quote, pricing.spent.clone()))
    }
}

/// What a call reserves before it is sent.
fn reserved_usage(estimate: &Estimate, rule: ReservationRule) -> Usage {
    match rule {
        ReservationRule::Unspecified | ReservationRule::Requested => estimate.usage.clone(),
        ReservationRule::Incremental if estimate.can_be_cut => {
            estimate.with_output(estimate.lead())
        }
        ReservationRule::Incremental | ReservationRule::WorstCase => estimate.worst_case(),
    }
}

/// The agent chooses these names, and refusals are shown in terminals.
fn printable(name: &str) -> String {
    name.chars()
        .take(128)
        .filter(char::is_ascii_graphic)
        .collect()
}
