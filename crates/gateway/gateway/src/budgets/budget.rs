//! One budget, shared by the calls that it covers.

use std::{
    fmt,
    pin::pin,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use chancery_budget::{ALL_CONNECTIONS, Account, Reservation, Shortage, Unit};
use chancery_client::api::{self, BudgetPeriod, budget_key::Subject};
use chancery_connection::Refusal;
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

/// How long a call waits for a lease, or for other calls to end.
const MAX_WAIT: Duration = Duration::from_secs(5);

pub(super) struct Budget {
    pub(super) id: u64,
    key: api::BudgetKey,
    pub(super) unit: Unit,
    limit: AtomicU64,
    pub(super) account: Mutex<Account>,
    /// Notified when a waiting call may be able to proceed.
    pub(super) changed: Notify,
    spent: Counter,
}

/// Counts a call as waiting for this amount of the budget, until it is dropped.
struct Waiting<'a>(&'a Budget, u64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.account.lock().stop_waiting(self.1);
    }
}

impl Budget {
    pub(super) fn new(id: u64, key: api::BudgetKey, telemetry: &Telemetry) -> Self {
        let unit = Unit::of(&key);
        Self {
            id,
            unit,
            spent: match unit {
                // Money is counted at the connection of each call.
                Unit::Nanodollars => Counter::noop(),
                _ => telemetry.budget_spent(&key.connection, unit.name()),
            },
            key,
            limit: AtomicU64::new(0),
            account: Mutex::default(),
            changed: Notify::new(),
        }
    }

    pub(super) fn is_across_connections(&self) -> bool {
        self.key.connection == ALL_CONNECTIONS
    }

    pub(super) fn set_limit(&self, limit: u64) {
        match limit.checked_sub(self.limit.swap(limit, Relaxed)) {
            Some(0) => {}
            Some(raise) => self.account.lock().raise(raise),
            None => self.account.lock().recall(),
        }
    }

    /// Returns `None` if the call has to wait.
    pub(super) fn try_reserve(&self, amount: u64) -> Result<Option<Reservation>, Refusal> {
        let reserved = self.account.lock().reserve(amount, now());
        match reserved {
            Ok(reservation) => Ok(Some(reservation)),
            Err(Shortage::Slice) => Ok(None),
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

    /// Waits until the amount can be reserved. `demand` wakes the task that leases slices.
    pub(super) async fn reserve(
        &self,
        amount: u64,
        demand: &Notify,
    ) -> Result<Reservation, Refusal> {
        let (began, deadline) = (now(), Instant::now() + MAX_WAIT);
        self.account.lock().start_waiting(amount);
        let _waiting = Waiting(self, amount);
        demand.notify_one();
        loop {
            let changed = pin!(self.changed.notified());
            if let Some(reservation) = self.try_reserve(amount)? {
                return Ok(reservation);
            }
            if timeout_at(deadline, changed).await.is_err() {
                break;
            }
        }
        let leased_at = self.account.lock().leased_at();
        Err(match leased_at.is_some_and(|at| at >= began) {
            true => BUDGET_RESERVED.because(format!(
                "the rest of {self} is held by other calls or gateways: try again"
            )),
            false => BUDGET_UNAVAILABLE.because(format!(
                "the gateway cannot lease a part of {self} from the cluster: try again"
            )),
        })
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

    /// Whether the budget is an agent's or an owner's, and that one's name.
    fn subject(&self) -> (&'static str, &str) {
        match &self.key.subject {
            Some(Subject::Agent(id)) => ("agent", id.splitn(4, '/').last().unwrap_or(id)),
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
            Unit::Nanodollars => format!("{} usd", self.unit.amount(it)),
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
        let (limit, unit) = (self.unit.amount(self.limit.load(Relaxed)), self.unit.name());
        let connection = match self.is_across_connections() {
            true => "all connections",
            false => &self.key.connection,
        };
        write!(
            f,
            "the budget of {kind} {name} ({limit} {unit}/{period} at {connection})"
        )
    }
}
