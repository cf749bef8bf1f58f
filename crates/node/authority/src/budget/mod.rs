//! Budgets: limits on the calls, model tokens or spending of an agent or an owner. Gateways
//! lease slices of a budget through the log and spend them locally. [`BudgetLedger`] does the
//! accounting. All times are by the cluster wall clock, in milliseconds since the Unix epoch.

mod ledger;
mod overdraft;
mod people;
mod period;
mod price;
mod scope;
mod transitions;

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use chancery_credential::{OwnerName, Revision, SpiffeId, Subject};

use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::validate::{Broken, ensure};

pub use ledger::{BudgetLedger, BudgetUsage, MAX_SLICES, Slice, SliceLease, SliceReport};
pub use overdraft::{OverdraftClaim, OverdraftState};
pub use period::BudgetPeriod;
pub use price::{ModelPrice, PriceList, PriceRate, RateDetails};
pub use scope::{BudgetScope, Requirements};

/// Maximum number of budgets in a cluster.
pub const MAX_BUDGETS: usize = 50_000;
/// The highest limit of a budget of calls or tokens.
pub const MAX_BUDGET_LIMIT: u64 = 1_000_000_000_000_000;
/// Maximum number of reports in one command.
pub const MAX_SLICE_REPORTS: usize = 4_096;
/// The signal of the finding that a budget is 80 % spent, or blocks calls.
pub const BUDGET_SIGNAL: &str = "budget";
/// Maximum number of findings about budgets that are kept, so that they cannot displace those of
/// anomaly detection.
pub const MAX_BUDGET_FINDINGS: usize = 128;

/// Identifies a budget. The budgets of a connection are adjacent in the order of keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BudgetKey {
    /// The connections whose calls are counted.
    pub connection: BudgetScope,
    /// Whose calls count.
    pub subject: BudgetSubject,
    /// What is counted.
    pub unit: BudgetUnit,
    /// How often the budget starts again.
    pub period: BudgetPeriod,
}

/// Whose calls a budget counts. The subject need not be registered.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BudgetSubject {
    /// The budget counts calls made with any token that names this agent.
    Agent(SpiffeId),
    /// The budget counts calls made with any token that names this owner.
    Owner(OwnerName),
    /// Each person has the budget separately, unless they have their own with the same connection,
    /// unit and period.
    EachPerson,
}

/// What a budget counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BudgetUnit {
    /// Requests to the upstream server.
    Calls = 1,
    /// Model tokens, input and output together.
    Tokens = 2,
    /// Billionths of a US dollar.
    Nanodollars = 3,
}

/// What a model call reserves. Gateways apply the rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReservationRule {
    /// The request's maximum output, or a small default. Budgets of calls always have this rule.
    #[default]
    Requested = 0,
    /// A stream reserves ahead of its output, and the budget has an overdraft.
    Incremental = 1,
    /// The request's maximum output, or else the model's.
    WorstCase = 2,
}

impl fmt::Display for ReservationRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Requested => "requested",
            Self::Incremental => "incremental",
            Self::WorstCase => "worst-case",
        })
    }
}

/// Formats nanodollars as dollars, exactly.
struct Dollars(u64);

impl fmt::Display for Dollars {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("{}.{:09}", self.0 / 1_000_000_000, self.0 % 1_000_000_000);
        f.write_str(text.trim_end_matches('0').trim_end_matches('.'))
    }
}

/// Formats nanodollars exactly, such as `$5.00` or `$0.125`.
fn money(amount: u64) -> String {
    let number = Dollars(amount).to_string();
    let (whole, fraction) = number.split_once('.').unwrap_or((&number, ""));
    format!("${whole}.{fraction:0<2}")
}

impl BudgetUnit {
    /// An amount as a number of calls, tokens or dollars.
    #[must_use]
    pub fn amount(self, amount: u64) -> String {
        match self {
            Self::Calls | Self::Tokens => amount.to_string(),
            Self::Nanodollars => Dollars(amount).to_string(),
        }
    }

    /// An amount for a reader. Money is rounded to cents, or to four decimals below ten cents.
    fn rounded(self, amount: u64) -> String {
        let step = if amount < 100_000_000 {
            100_000
        } else {
            10_000_000
        };
        match self {
            Self::Calls | Self::Tokens => amount.to_string(),
            Self::Nanodollars => money(amount.saturating_add(step / 2) / step * step),
        }
    }

    /// The highest limit, and its description.
    const fn max_limit(self) -> (u64, &'static str) {
        match self {
            Self::Calls | Self::Tokens => (MAX_BUDGET_LIMIT, "10^15"),
            Self::Nanodollars => (1_000 * MAX_BUDGET_LIMIT, "a billion dollars"),
        }
    }
}

/// A budget.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BudgetRecord {
    /// The primary key: the revision that created the budget.
    pub id: Revision,
    /// The budget's connection, subject, unit and period. Unique among budgets. The connection
    /// exists.
    pub key: BudgetKey,
    /// When the current limit was requested, as log time. Older requests to change it are rejected.
    pub asked_ms: u64,
    /// Whether the finding at 80 % was raised in the ledger's period.
    pub warned: bool,
    /// Set once a call has been refused under this limit in the ledger's period: what the last such
    /// call tried to reserve, or 0 if calls have been charged since.
    pub refused: Option<u64>,
    /// The limit and its usage. The ledger's period equals that of `key`.
    pub ledger: BudgetLedger,
}

/// Formats as `agent:<SPIFFE ID>`, `owner:<name>` or `each-person`.
impl fmt::Display for BudgetSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agent(id) => write!(f, "agent:{id}"),
            Self::Owner(name) => write!(f, "owner:{name}"),
            Self::EachPerson => f.write_str("each-person"),
        }
    }
}

impl fmt::Display for BudgetUnit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Calls => "calls",
            Self::Tokens => "tokens",
            Self::Nanodollars => "usd",
        })
    }
}

/// Formats as `calls/day of owner:research at connection:openai`.
impl fmt::Display for BudgetKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            connection,
            subject,
            unit,
            period,
        } = self;
        write!(f, "{unit}/{period} of {subject} at connection:{connection}")
    }
}

impl BudgetRecord {
    /// What the last refused call tried to reserve, if the budget still blocks such calls.
    #[must_use]
    pub fn blocked_amount(&self, now_ms: u64) -> Option<u64> {
        let ledger = &self.ledger;
        self.refused
            .filter(|amount| now_ms < ledger.resets_ms && *amount > ledger.usage(now_ms).left)
    }

    /// Writes the record's canonical bytes, for the digest of the state.
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            id,
            key,
            asked_ms,
            warned,
            refused,
            ledger:
                BudgetLedger {
                    period: _,
                    limit,
                    resets_ms,
                    settled,
                    slices,
                    reservation,
                    overdraft,
                },
        } = self;
        let BudgetKey {
            connection,
            subject,
            unit,
            period,
        } = key;
        // This text is part of the digest of stored states, so it must not change. Spell it out
        // here instead of reusing the wording of messages, which may change.
        out.display(&format_args!(
            "{unit}/{period} of {subject} at connection:{connection}"
        ));
        out.flag(*warned);
        for number in [id.0, *asked_ms, *limit, *resets_ms, *settled] {
            out.u64(number);
        }
        out.list(slices, |out, slice| {
            let Slice {
                id,
                sequence,
                size,
                spent,
                updated_ms,
            } = *slice;
            for number in [id, sequence, size, spent, updated_ms] {
                out.u64(number);
            }
        });
        // Omitted when absent, so that stored rows keep their digest.
        if let Some(amount) = refused {
            out.u64(*amount);
        }
        if *reservation != ReservationRule::Requested || overdraft.is_some() {
            out.display(reservation);
            out.list(overdraft.as_slice(), |out, slice| out.u64(*slice));
        }
    }

    pub(crate) fn validate(&self, state: &State) -> Result<(), Broken> {
        let connection = self.key.connection.name();
        ensure(
            self.id <= state.revision()
                && connection.is_none_or(|name| state.current_connection(name).is_some())
                && state.tables.budget_ids.get(&self.key) == Some(&self.id)
                && self.ledger.period == self.key.period
                && self.ledger.limit <= self.key.unit.max_limit().0
                && self.ledger.slices.len() <= MAX_SLICES,
            format_args!("the stored record of budget {} is invalid", self.id),
        )
    }
}

impl State {
    /// The budget with this key.
    #[must_use]
    pub fn budget(&self, key: &BudgetKey) -> Option<&Arc<BudgetRecord>> {
        self.budget_by_id(*self.tables.budget_ids.get(key)?)
    }

    /// The budget with this id.
    #[must_use]
    pub fn budget_by_id(&self, id: Revision) -> Option<&Arc<BudgetRecord>> {
        self.tables.budgets.get(&id)
    }

    /// Budgets in order of their keys, those after `key` only: for paging. No budget need have that key.
    pub fn budgets_after<'a>(
        &'a self,
        key: Option<&BudgetKey>,
    ) -> impl Iterator<Item = &'a Arc<BudgetRecord>> + use<'a> {
        let from = key.map_or(Bound::Unbounded, Bound::Excluded);
        let range = (self.tables.budget_ids).range::<BudgetKey, _>((from, Bound::Unbounded));
        range.filter_map(|(_, id)| self.budget_by_id(*id))
    }

    /// How many budgets there are.
    #[must_use]
    pub fn budget_count(&self) -> usize {
        self.tables.budgets.len()
    }

    /// Whether an owner has any budget at a connection.
    pub(crate) fn has_owner_budget(&self, owner: &OwnerName, connection: &str) -> bool {
        let owner = BudgetSubject::Owner(owner.clone());
        (self.connection(connection)).is_some_and(|connection| {
            self.has_budget_at(&owner, &BudgetScope::Connection(connection.name.clone()))
                || self.is_model_api(&connection.name)
                    && self.has_budget_at(&owner, &BudgetScope::All)
        })
    }

    /// Whether an agent or an owner has a budget of its own at any connection.
    pub(crate) fn has_budget(&self, subject: &Subject) -> bool {
        let subject = match subject {
            _ if self.tables.budgets.is_empty() => return false,
            Subject::Agent(id) => BudgetSubject::Agent(id.clone()),
            Subject::Owner(name) => BudgetSubject::Owner(name.clone()),
            Subject::GrantSet(_) | Subject::Everything => return false,
        };
        let scopes = self
            .connections()
            .map(|it| BudgetScope::Connection(it.name.clone()));
        scopes
            .chain([BudgetScope::All])
            .any(|scope| self.has_budget_at(&subject, &scope))
    }

    fn has_budget_at(&self, subject: &BudgetSubject, connection: &BudgetScope) -> bool {
        let key = |unit, period| BudgetKey {
            connection: connection.clone(),
            subject: subject.clone(),
            unit,
            period,
        };
        let first = key(BudgetUnit::Calls, BudgetPeriod::Hour);
        let last = key(BudgetUnit::Nanodollars, BudgetPeriod::Month);
        self.tables.budget_ids.range(first..=last).next().is_some()
    }
}
