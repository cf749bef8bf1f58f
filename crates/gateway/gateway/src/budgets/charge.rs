//! A call's reservations: how they grow while it streams, and what it is charged in the end.

use std::{sync::Arc, time::Duration};

use chancery_budget::{
    Reservation, Unit, Usage,
    prices::{Priced, Quote},
};
use chancery_client::v1::ReservationRule;
use chancery_connection::Refusal;
use metrics::Counter;

use super::{
    Budget,
    budget::{LEASE_WAIT, Need, Waiting},
    now,
};

/// A call's reservations. If it is dropped, the call costs what it reserved, or nothing if it was not
/// sent.
#[derive(Default)]
pub(crate) struct Charge {
    pub(super) held: Vec<Held>,
    is_sent: bool,
    /// Set under a money budget, with the counter of what calls have cost.
    pub(super) quote: Option<Box<(Quote, Counter)>>,
}

/// A reservation in one budget. If it is dropped before it is settled, it costs nothing.
pub(super) struct Held {
    budget: Arc<Budget>,
    /// The budget's rule when the call began.
    rule: ReservationRule,
    reservation: Option<Reservation>,
    /// What a stream has reserved beyond its first need. Without it, a burst of calls could take the
    /// whole budget, and all would be cut. It is given up for a stream that starves.
    headroom: u64,
    /// Set while the reservation waits to grow, with the time at which it began to.
    growth: Option<(Waiting, Duration)>,
    /// Since when the reservation has not covered the call.
    short_since: Option<Duration>,
}

/// Whether a stream may go on.
pub(crate) enum Funds {
    /// Its reservations are well ahead of it.
    Ahead,
    /// They cover it, and wait to grow.
    Low,
    /// It must wait for the cluster.
    Paused,
    /// It must end.
    Refused(Refusal),
}

/// A call whose final usage did not arrive.
pub(crate) struct Unfinished<'a> {
    /// What the response reported or showed.
    pub(crate) seen: &'a Usage,
    /// The estimate of all that it used.
    pub(crate) estimate: &'a Usage,
    /// Whether the provider may be going on with it.
    pub(crate) may_continue: bool,
}

impl Held {
    pub(super) fn new(budget: &Arc<Budget>, rule: ReservationRule, headroom: u64) -> Self {
        Self {
            budget: budget.clone(),
            rule,
            reservation: None,
            headroom,
            growth: None,
            short_since: None,
        }
    }

    pub(super) fn with(mut self, reservation: Reservation) -> Self {
        self.reservation = Some(reservation);
        self
    }

    /// Returns the cost, which `cost` computes from the reserved amount.
    fn settle(&mut self, cost: impl FnOnce(u64) -> u64) -> u64 {
        self.growth = None;
        let Some(reservation) = self.reservation.take() else {
            return 0;
        };
        let cost = cost(reservation.amount());
        self.budget.settle(reservation, cost);
        cost
    }

    /// `first` is what the call would reserve if it began now, with the input as far as it is known.
    fn fund(&mut self, [first, needed, wanted]: [u64; 3]) -> Funds {
        let (budget, now) = (&self.budget, now());
        let asked_at = self.growth.take().map_or(now, |(_, at)| at);
        let Some(reservation) = self.reservation.as_mut().filter(|_| !budget.is_removed()) else {
            return Funds::Ahead;
        };
        let (mut account, before) = (budget.account.lock(), reservation.amount());
        if account.is_starved() {
            self.headroom = 0;
        }
        account.resize(
            reservation,
            wanted.max(first.saturating_add(self.headroom)),
            now,
        );
        let (reserved, obtainable) = (reservation.amount(), account.obtainable());
        drop(account);
        if reserved < before {
            budget.changed.notify_waiters();
        }
        if reserved >= needed {
            self.short_since = None;
        }
        if reserved >= wanted {
            return Funds::Ahead;
        }
        // The cluster grants an amount in full or not at all.
        let missing = (wanted - reserved).min(obtainable.unwrap_or(u64::MAX));
        let missing = missing.max(needed.saturating_sub(reserved)).max(1);
        self.growth = Some((budget.wait_for(Need::Growth(missing)), asked_at));
        if reserved >= needed {
            return Funds::Low;
        }
        let account = budget.account.lock();
        let is_refused = account.is_starved() && account.leased_at() >= Some(asked_at);
        drop(account);
        match is_refused || now >= *self.short_since.get_or_insert(now) + LEASE_WAIT {
            true => {
                Funds::Refused(budget.cut(needed, asked_at.max(now.saturating_sub(LEASE_WAIT))))
            }
            false => Funds::Paused,
        }
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.settle(|_| 0);
    }
}

fn amount(quote: Option<&(Quote, Counter)>, unit: Unit, usage: &Usage) -> u64 {
    match (unit, quote) {
        (Unit::Nanodollars, Some((quote, _))) => quote.estimate(usage),
        _ => usage.tokens(),
    }
}

impl Charge {
    /// What some usage of the requested model amounts to in a budget of tokens or money.
    pub(super) fn amount(&self, unit: Unit, usage: &Usage) -> u64 {
        amount(self.quote.as_deref(), unit, usage)
    }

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

    /// Whether one of the reservations was made under this rule.
    pub(crate) fn has_rule(&self, rule: ReservationRule) -> bool {
        self.held
            .iter()
            .any(|it| it.rule == rule && it.budget.unit != Unit::Calls)
    }

    /// Resizes the incremental reservations. `usages` are the call's first lead, what it must have to go
    /// on, and what it should have.
    pub(crate) fn fund(&mut self, usages: &[Usage; 3]) -> Funds {
        let mut worst = Funds::Ahead;
        for held in self
            .held
            .iter_mut()
            .filter(|it| it.rule == ReservationRule::Incremental)
        {
            let amounts = usages
                .each_ref()
                .map(|it| amount(self.quote.as_deref(), held.budget.unit, it));
            worst = match (worst, held.fund(amounts)) {
                (worst @ Funds::Refused(_), _)
                | (worst @ Funds::Paused, Funds::Low)
                | (worst, Funds::Ahead) => worst,
                (_, worse) => worse,
            };
        }
        worst
    }

    /// Charges the call's final usage. Returns what a money budget was charged.
    pub(crate) fn settle(mut self, usage: &Usage) -> Option<Priced> {
        self.close(|_| (usage, false))
    }

    /// Charges a call without final usage, in each budget by its rule.
    pub(crate) fn settle_unfinished(mut self, call: &Unfinished<'_>) -> Option<Priced> {
        self.close(|rule| match rule {
            ReservationRule::Unspecified | ReservationRule::Requested => (call.seen, true),
            ReservationRule::Incremental => (call.estimate, false),
            ReservationRule::WorstCase => (call.estimate, call.may_continue),
        })
    }

    /// Charges no tokens and no money.
    pub(crate) fn release(mut self) {
        self.held.clear();
    }

    /// `choose` returns the usage to charge, and whether the reservation is the least that it costs.
    fn close<'a>(
        &mut self,
        choose: impl Fn(ReservationRule) -> (&'a Usage, bool),
    ) -> Option<Priced> {
        let mut money = None;
        let quote = self.quote.take();
        for mut held in self.held.drain(..) {
            let (usage, is_minimum) = choose(held.rule);
            let quote = quote
                .as_deref()
                .filter(|_| held.budget.unit == Unit::Nanodollars);
            let priced = quote.map(|(quote, _)| quote.cost(usage));
            let used = priced.map_or_else(|| usage.tokens(), |it| it.nanodollars);
            let nanodollars = held.settle(
                |reserved| {
                    if is_minimum { reserved.max(used) } else { used }
                },
            );
            if let (None, Some(priced), Some((_, spent))) = (money, priced, quote) {
                spent.increment(nanodollars);
                money = Some(Priced {
                    nanodollars,
                    ..priced
                });
            }
        }
        money
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if self.is_sent && !self.held.is_empty() {
            let nothing = Usage::default();
            self.close(|_| (&nothing, true));
        }
    }
}
