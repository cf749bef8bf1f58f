//! Budgets: limits on the calls or model tokens of an agent or an owner at one connection. Gateways
//! lease slices of a budget through the log and spend them locally. [`BudgetLedger`] does the
//! accounting. All times are by the cluster wall clock, in milliseconds since the Unix epoch.

mod ledger;
mod period;
mod transitions;

use std::fmt;
use std::ops::Bound;
use std::sync::Arc;

use chancery_credential::{ConnectionName, OwnerName, Revision, SpiffeId, Subject};

use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::validate::{Broken, ensure};

pub use ledger::{BudgetLedger, BudgetUsage, MAX_SLICES, Slice, SliceLease, SliceReport};
pub use period::BudgetPeriod;

/// Maximum number of budgets in a cluster.
pub const MAX_BUDGETS: usize = 50_000;
/// The highest limit of a budget.
pub const MAX_BUDGET_LIMIT: u64 = 1_000_000_000_000_000;
/// Maximum number of reports in one command.
pub const MAX_SLICE_REPORTS: usize = 4_096;
/// The signal of the finding that a budget is 80 % spent.
pub const BUDGET_SIGNAL: &str = "budget";
/// Maximum number of findings about budgets that are kept, so that they cannot displace those of
/// anomaly detection.
pub const MAX_BUDGET_FINDINGS: usize = 128;

/// Identifies a budget. The budgets of a connection are adjacent in the order of keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BudgetKey {
    /// The connection whose calls are counted.
    pub connection: ConnectionName,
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
}

/// What a budget counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BudgetUnit {
    /// Requests to the upstream server.
    Calls = 1,
    /// Model tokens, input and output together.
    Tokens = 2,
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
    /// The limit and its usage. The ledger's period equals that of `key`.
    pub ledger: BudgetLedger,
}

/// Formats as `agent:<SPIFFE ID>` or `owner:<name>`.
impl fmt::Display for BudgetSubject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agent(id) => write!(f, "agent:{id}"),
            Self::Owner(name) => write!(f, "owner:{name}"),
        }
    }
}

impl fmt::Display for BudgetUnit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Calls => "calls",
            Self::Tokens => "tokens",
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
    /// Writes the record's canonical bytes, for the digest of the state.
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            id,
            key,
            asked_ms,
            warned,
            ledger:
                BudgetLedger {
                    period: _,
                    limit,
                    resets_ms,
                    settled,
                    slices,
                },
        } = self;
        out.display(key);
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
    }

    pub(crate) fn validate(&self, state: &State) -> Result<(), Broken> {
        let connection = state.connection(self.key.connection.as_str());
        ensure(
            self.id <= state.revision()
                && connection.is_some_and(|connection| connection.current.is_some())
                && state.tables.budget_ids.get(&self.key) == Some(&self.id)
                && self.ledger.period == self.key.period
                && self.ledger.limit <= MAX_BUDGET_LIMIT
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
        (self.connection(connection))
            .is_some_and(|connection| self.has_budget_at(&owner, &connection.name))
    }

    /// Whether an agent or an owner has a budget of its own at any connection.
    pub(crate) fn has_budget(&self, subject: &Subject) -> bool {
        let subject = match subject {
            _ if self.tables.budgets.is_empty() => return false,
            Subject::Agent(id) => BudgetSubject::Agent(id.clone()),
            Subject::Owner(name) => BudgetSubject::Owner(name.clone()),
            Subject::GrantSet(_) | Subject::Everything => return false,
        };
        (self.connections()).any(|connection| self.has_budget_at(&subject, &connection.name))
    }

    fn has_budget_at(&self, subject: &BudgetSubject, connection: &ConnectionName) -> bool {
        let key = |unit, period| BudgetKey {
            connection: connection.clone(),
            subject: subject.clone(),
            unit,
            period,
        };
        let first = key(BudgetUnit::Calls, BudgetPeriod::Hour);
        let last = key(BudgetUnit::Tokens, BudgetPeriod::Month);
        self.tables.budget_ids.range(first..=last).next().is_some()
    }
}
