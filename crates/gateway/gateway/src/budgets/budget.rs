//! One budget, shared by the calls that it covers.

use std::{
    collections::HashMap,
    fmt,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use chancery_budget::{ALL_CONNECTIONS, LocalBudget, Reservation, Shortage, Unit};
use chancery_client::v1::{self, BudgetPeriod, ReservationRule, budget_key::Subject};
use chancery_connection::{Refusal, digest};
use chancery_credential::SpiffeId;
use metrics::Counter;
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, timeout_at},
};

use super::now;
use crate::{
    refusals::{BUDGET_EXHAUSTED, BUDGET_RESERVED, BUDGET_UNAVAILABLE},
    telemetry::Telemetry,
};

/// How long a call waits for a lease.
pub(super) const LEASE_WAIT: Duration = Duration::from_secs(5);
/// How long a model call waits for other calls to end, unless its rule is `Requested`.
const CALL_WAIT: Duration = Duration::from_secs(60);

pub(super) struct Budget {
    pub(super) id: u64,
    key: v1::BudgetKey,
    pub(super) unit: Unit,
    limit: AtomicU64,
    rule: AtomicI32,
    is_removed: AtomicBool,
    /// Wakes the task that leases slices.
    pub(super) demand: Arc<Notify>,
    pub(super) account: Mutex<LocalBudget>,
    /// Notified when a waiting call may be able to proceed.
    pub(super) changed: Notify,
    spent: Counter,
    /// Whose share this is of a budget for each person.
    pub(super) person: Option<SpiffeId>,
    /// The shares of a budget for each person that are in use here.
    shares: Mutex<HashMap<SpiffeId, Arc<Budget>>>,
}

/// What a call waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Slice(u64),
    Overdraft,
    /// More for a call in flight.
    Growth(u64),
}

/// Counts a call as waiting, until it is dropped.
pub(super) struct Waiting(Arc<Budget>, Need);

impl Drop for Waiting {
    fn drop(&mut self) {
        let mut account = self.0.account.lock();
        match self.1 {
            Need::Slice(amount) => account.stop_waiting(amount),
            Need::Overdraft => account.stop_waiting_to_overdraw(),
            Need::Growth(amount) => account.stop_waiting_to_grow(amount),
        }
    }
}

impl Budget {
    pub(super) fn new(
        id: u64,
        key: v1::BudgetKey,
        demand: Arc<Notify>,
        telemetry: &Telemetry,
    ) -> Self {
        let spent = match Unit::of(&key) {
            // Money is counted at the connection of each call.
            Unit::Nanodollars => Counter::noop(),
            unit => telemetry.budget_spent(&key.connection, unit.name()),
        };
        Self::counted_by(spent, id, key, demand)
    }

    fn counted_by(spent: Counter, id: u64, key: v1::BudgetKey, demand: Arc<Notify>) -> Self {
        Self {
            id,
            unit: Unit::of(&key),
            spent,
            key,
            person: None,
            shares: Mutex::default(),
            limit: AtomicU64::new(0),
            rule: AtomicI32::new(ReservationRule::Requested.into()),
            is_removed: AtomicBool::new(false),
            demand,
            account: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// A person's share of this budget for each person. It is created by their first call.
    pub(super) fn share_of(&self, person: &SpiffeId) -> Arc<Self> {
        let mut shares = self.shares.lock();
        let share = shares.entry(person.clone()).or_insert_with(|| {
            let (spent, demand) = (self.spent.clone(), self.demand.clone());
            let share = Self {
                person: Some(person.clone()),
                ..Self::counted_by(spent, self.id, self.key.clone(), demand)
            };
            share.set_terms(self.limit.load(Relaxed), self.rule());
            Arc::new(share)
        });
        share.clone()
    }

    /// The shares that are in use. One that no call holds and that has no slice is dropped.
    pub(super) fn shares(&self) -> Vec<Arc<Self>> {
        let (mut shares, now) = (self.shares.lock(), now());
        shares.retain(|_, share| {
            Arc::strong_count(share) > 1 || !share.account.lock().is_unused(now)
        });
        shares.values().cloned().collect()
    }

    /// Whether both count the same unit in the same period.
    pub(super) fn has_same_measure(&self, other: &Self) -> bool {
        (self.unit, self.key.period) == (other.unit, other.key.period)
    }

    pub(super) fn is_across_connections(&self) -> bool {
        self.key.connection == ALL_CONNECTIONS
    }

    pub(super) fn set_terms(&self, limit: u64, rule: ReservationRule) {
        // Locked throughout, so that no new share gets the old terms.
        let shares = self.shares.lock();
        shares.values().for_each(|it| it.set_terms(limit, rule));
        let mut account = self.account.lock();
        let rule = i32::from(rule.max(ReservationRule::Requested));
        let is_same_rule = self.rule.swap(rule, Relaxed) == rule;
        match limit.checked_sub(self.limit.swap(limit, Relaxed)) {
            Some(0) if is_same_rule => {}
            Some(raise) => account.raise(raise),
            None => account.recall(),
        }
        if self.unit != Unit::Calls {
            account.set_limit(limit);
        }
    }

    /// A rule of a later release is treated as the strictest.
    pub(super) fn rule(&self) -> ReservationRule {
        self.rule
            .load(Relaxed)
            .try_into()
            .unwrap_or(ReservationRule::WorstCase)
    }

    /// Notes that the budget no longer exists, so that the calls in flight need no more of it.
    pub(super) fn remove(&self) {
        self.shares.lock().values().for_each(|it| it.remove());
        self.is_removed.store(true, Relaxed);
        self.changed.notify_waiters();
    }

    pub(super) fn is_removed(&self) -> bool {
        self.is_removed.load(Relaxed)
    }

    pub(super) fn wait_for(self: &Arc<Self>, need: Need) -> Waiting {
        let mut account = self.account.lock();
        match need {
            Need::Slice(amount) => account.start_waiting(amount),
            Need::Overdraft => account.start_waiting_to_overdraw(),
            Need::Growth(amount) => account.start_waiting_to_grow(amount),
        }
        self.demand.notify_one();
        Waiting(self.clone(), need)
    }

    /// The inner error says what the call has to wait for.
    pub(super) fn try_reserve(&self, amount: u64) -> Result<Result<Reservation, Need>, Refusal> {
        let reserved = match self.rule() {
            ReservationRule::Incremental => self.account.lock().reserve_or_overdraw(amount, now()),
            _ => self.account.lock().reserve(amount, now()),
        };
        match reserved {
            Ok(reservation) => Ok(Ok(reservation)),
            Err(Shortage::Slice) => Ok(Err(Need::Slice(amount))),
            Err(Shortage::Overdraft) => Ok(Err(Need::Overdraft)),
            Err(Shortage::Exhausted {
                left,
                resets_ms,
                resets_in,
            }) => Err(Refusal {
                retry_after: Some(resets_in),
                ..BUDGET_EXHAUSTED.because(self.exhaustion(amount, left, resets_ms))
            }),
        }
    }

    /// Waits until the amount can be reserved. The call has waited for other budgets since `began`.
    /// Returns `None` if the budget is removed meanwhile.
    pub(super) async fn reserve(
        self: &Arc<Self>,
        amount: u64,
        began: Instant,
    ) -> Result<Option<Reservation>, Refusal> {
        let mut waiting: Option<Waiting> = None;
        loop {
            let (asked_at, deadline) = (now(), Instant::now() + LEASE_WAIT);
            loop {
                let changed = pin!(self.changed.notified());
                if self.is_removed() {
                    return Ok(None);
                }
                match self.try_reserve(amount)? {
                    Ok(reservation) => return Ok(Some(reservation)),
                    Err(need) if waiting.as_ref().is_some_and(|it| it.1 == need) => {}
                    Err(need) => waiting = Some(self.wait_for(need)),
                }
                if timeout_at(deadline, changed).await.is_err() {
                    break;
                }
            }
            let is_leasing = self
                .account
                .lock()
                .leased_at()
                .is_some_and(|at| at >= asked_at);
            if !is_leasing
                || self.rule() == ReservationRule::Requested
                || began.elapsed() >= CALL_WAIT
            {
                return Err(self.unobtainable(is_leasing));
            }
        }
    }

    fn unobtainable(&self, is_leasing: bool) -> Refusal {
        match is_leasing {
            true => BUDGET_RESERVED.because(format!(
                "the rest of {self} is held by other calls or gateways: try again"
            )),
            false => BUDGET_UNAVAILABLE.because(format!(
                "the gateway cannot lease a part of {self} from the cluster: try again"
            )),
        }
    }

    /// Why a stream is cut that needs this much in all, and has waited to grow since `asked_at`. What
    /// other calls have only reserved may come back, so it does not count as spent.
    pub(super) fn cut(&self, needed: u64, asked_at: Duration) -> Refusal {
        let mut account = self.account.lock();
        let is_leasing = account.leased_at().is_some_and(|at| at >= asked_at);
        let is_exhausted =
            is_leasing && account.left().saturating_sub(needed) <= self.limit.load(Relaxed) / 10;
        let mut refusal = match is_exhausted.then(|| account.refuse(needed)).flatten() {
            Some(resets_ms) => {
                let now_ms = jiff::Timestamp::now().as_millisecond().cast_unsigned();
                Refusal {
                    retry_after: Some(Duration::from_millis(resets_ms.saturating_sub(now_ms))),
                    ..BUDGET_EXHAUSTED.because(self.exhaustion(0, 0, resets_ms))
                }
            }
            None => self.unobtainable(is_leasing),
        };
        refusal
            .message
            .insert_str(0, "the answer was stopped, because ");
        refusal
    }

    pub(super) fn settle(&self, reservation: Reservation, cost: u64) {
        let frees_some = cost != reservation.amount();
        let mut account = self.account.lock();
        account.settle(reservation, cost);
        let wakes = frees_some && account.has_waiting_calls();
        drop(account);
        if wakes {
            self.changed.notify_waiters();
        }
        self.spent.increment(cost);
    }

    /// Whether the budget is an agent's, an owner's or a person's, and that one's name.
    fn subject(&self) -> (&'static str, &str) {
        fn path(id: &str) -> &str {
            id.splitn(4, '/').last().unwrap_or(id)
        }
        match &self.key.subject {
            Some(Subject::Agent(id)) => ("agent", path(id)),
            Some(Subject::EachPerson(_)) => (
                "person",
                self.person.as_ref().map_or("", |it| path(it.as_str())),
            ),
            Some(Subject::Owner(name)) => ("owner", name.as_str()),
            None => ("", ""),
        }
    }

    fn period(&self) -> &'static str {
        match self.key.period() {
            BudgetPeriod::Hour => "hour",
            BudgetPeriod::Day => "day",
            BudgetPeriod::Month | BudgetPeriod::Unspecified => "month",
        }
    }

    pub(super) fn removal_command(&self) -> String {
        let subject = match self.subject() {
            ("owner", name) => format!("--owner {name}"),
            ("person", _) => "--each-person".to_owned(),
            (_, name) => name.to_owned(),
        };
        let connection = match self.is_across_connections() {
            true => String::new(),
            false => format!(" {}", self.key.connection),
        };
        let (unit, period) = (self.unit.name(), self.period());
        format!("chancery budget remove {subject}{connection} {unit}/{period}")
    }

    fn exhaustion(&self, amount: u64, left: u64, resets_ms: u64) -> String {
        let resets = jiff::Timestamp::from_millisecond(resets_ms.cast_signed());
        let resets = resets.unwrap_or(jiff::Timestamp::MAX);
        let is_spent = left == 0;
        let [left, amount] = [left, amount].map(|it| match self.unit {
            Unit::Nanodollars => digest::dollars(it),
            _ => self.unit.amount(it),
        });
        match is_spent {
            true => format!("{self} is exhausted. It resets at {resets}"),
            false => format!(
                "{self} has {left} left, and this call reserves {amount}: raise it with `chancery \
                 budget set`, shorten the request, or lower its maximum output tokens. The budget \
                 resets at {resets}"
            ),
        }
    }
}

/// Describes the budget for a refusal: `the budget of agent triage (100 calls/day at github)`.
impl fmt::Display for Budget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ((kind, name), period) = (self.subject(), self.period());
        let limit = self.unit.quantity(self.limit.load(Relaxed));
        let connection = match self.is_across_connections() {
            true => "all connections",
            false => &self.key.connection,
        };
        write!(
            f,
            "the budget of {kind} {name} ({limit}/{period} at {connection})"
        )
    }
}
