//! Budgets that each person has separately. A person's usage is a row of its own, which is created by
//! their first call and dropped after its period.

use std::sync::Arc;

use chancery_credential::{Revision, SpiffeId};

use super::{BudgetKey, BudgetLedger, BudgetRecord, BudgetSubject, SliceReport};
use crate::state::State;
use crate::state::row::RowKey;

/// Maximum number of rows with people's usage.
const MAX_PERSON_BUDGETS: usize = 500_000;
/// How long such a row is kept after its period, in case the cluster wall clock steps back.
const KEPT_MS: u64 = 3_600_000;

impl BudgetRecord {
    /// The key of this record as a person's usage of a budget.
    pub(crate) fn person_key(&self) -> (Revision, BudgetSubject) {
        (self.id, self.key.subject.clone())
    }
}

impl State {
    /// A person's usage of the budget `default`, with that budget's current limit and rule.
    /// If the person has other names, the limit is reduced by what those have used.
    #[must_use]
    pub fn person_budget(&self, default: &BudgetRecord, person: &SpiffeId) -> BudgetRecord {
        let subject = BudgetSubject::Agent(person.clone());
        let stored = (self.tables.person_budgets).get(&(default.id, subject.clone()));
        let mut record = match stored {
            Some(stored) => BudgetRecord::clone(stored),
            None => BudgetRecord {
                key: BudgetKey {
                    subject,
                    ..default.key.clone()
                },
                ledger: BudgetLedger::new(default.key.period, 0),
                ..default.clone()
            },
        };
        let used_elsewhere = self.used_under_other_names(default, person);
        let limit = default.ledger.limit.saturating_sub(used_elsewhere);
        if limit > record.ledger.limit {
            record.refused = None;
        }
        record.ledger.limit = limit;
        record.ledger.reservation = default.ledger.reservation;
        record
    }

    /// What a person has spent or leased in this period under the names that other rules gave them,
    /// from the budget `default` or from a name's own budget that replaces it.
    fn used_under_other_names(&self, default: &BudgetRecord, person: &SpiffeId) -> u64 {
        if !self.ends_dependants() {
            return 0;
        }
        let records = self.other_names(person).into_iter().filter_map(|name| {
            let key = BudgetKey {
                subject: BudgetSubject::Agent(name.clone()),
                ..default.key.clone()
            };
            let own = self.budget(&key);
            own.or_else(|| self.tables.person_budgets.get(&(default.id, key.subject)))
        });
        let usages = records.map(|record| record.ledger.usage(self.wall_clock_ms()));
        let used = usages.map(|usage| usage.spent.saturating_add(usage.leased));
        used.fold(0, u64::saturating_add)
    }

    /// The budget for each person that this key's budget replaces, if its subject is a person.
    #[must_use]
    pub fn default_for(&self, key: &BudgetKey) -> Option<&Arc<BudgetRecord>> {
        let default = self.budget(&BudgetKey {
            subject: BudgetSubject::EachPerson,
            ..key.clone()
        });
        default.filter(|_| matches!(&key.subject, BudgetSubject::Agent(id) if self.is_person(id)))
    }

    /// The ledger of a new budget. A person's own starts with what they have spent of the default.
    pub(super) fn new_ledger(&self, key: &BudgetKey, limit: u64, now_ms: u64) -> BudgetLedger {
        let mut ledger = BudgetLedger::new(key.period, limit);
        if let BudgetSubject::Agent(person) = &key.subject
            && let Some(default) = self.default_for(key)
        {
            let usage = self.person_budget(default, person).ledger.usage(now_ms);
            (ledger.settled, ledger.resets_ms) = (usage.spent, usage.resets_ms);
        }
        ledger
    }

    /// Moves a person's usage back to the default per-person budget when their individual budget
    /// `own` is removed. Returns the person's updated record under the default budget, or `None` if
    /// no default applies.
    ///
    /// The amount that gateways have leased from `own` counts as spent, because they stop reporting
    /// how much of it they use.
    pub(super) fn after_own_budget(&self, own: &BudgetRecord, now_ms: u64) -> Option<BudgetRecord> {
        let BudgetSubject::Agent(person) = &own.key.subject else {
            return None;
        };
        let default = self.default_for(&own.key)?;
        let (mut record, usage) = (
            self.person_budget(default, person),
            own.ledger.usage(now_ms),
        );
        let ledger = &mut record.ledger;
        if now_ms >= ledger.resets_ms {
            (ledger.resets_ms, ledger.settled, ledger.overdraft) = (usage.resets_ms, 0, None);
            ledger.slices.clear();
            (record.warned, record.refused) = (false, None);
        }
        // The usage of `own` already includes what the person spent under the default budget before
        // `own` was created. Add only the difference, so that nothing is counted twice.
        let charged = usage.spent.saturating_add(usage.leased);
        let missing = charged.saturating_sub(ledger.usage(now_ms).spent);
        ledger.settled = ledger.settled.saturating_add(missing);
        Some(record)
    }

    /// The ledger that a gateway's report is about. `None` if there is none, or no room for it.
    #[must_use]
    pub fn reported_budget(&self, report: &SliceReport) -> Option<Arc<BudgetRecord>> {
        let budget = self.budget_by_id(report.budget)?;
        match (&budget.key.subject, &report.person) {
            (BudgetSubject::EachPerson, Some(person)) => {
                let (record, rows) = (
                    self.person_budget(budget, person),
                    &self.tables.person_budgets,
                );
                let fits =
                    rows.len() < MAX_PERSON_BUDGETS || rows.contains_key(&record.person_key());
                fits.then(|| Arc::new(record))
            }
            (BudgetSubject::EachPerson, None) | (_, Some(_)) => None,
            (_, None) => Some(Arc::clone(budget)),
        }
    }

    /// A row with a person's usage whose period is over.
    pub(crate) fn ended_person_budget(&self) -> Option<RowKey> {
        let (resets_ms, key) = self.tables.person_budget_ends.first()?;
        (resets_ms.saturating_add(KEPT_MS) < self.wall_clock_ms()).then(|| key.clone())
    }
}
