//! The budget: the calls of a period never exceed its limit, and the cluster never charges less than
//! was spent.

use std::{collections::BTreeMap, sync::Arc};

use chancery_authority::{BudgetRecord, Slice, State};

use super::Oracle;

#[derive(Default)]
pub struct Spending {
    /// The highest limit that the operator has requested, whether or not that was answered.
    limit: u64,
    /// The budget in the newest state of any node, and that state's revision.
    record: Option<Arc<BudgetRecord>>,
    revision: u64,
    /// The calls that gateways let through, by the end of their period and by slice.
    calls: BTreeMap<u64, BTreeMap<u64, u64>>,
    /// The highest limit that was wholly spent or leased.
    exhausted: u64,
}

impl Spending {
    /// Notes that the operator is about to raise the limit. Returns the new limit.
    pub const fn allow(&mut self, calls: u64) -> u64 {
        self.limit += calls;
        self.limit
    }

    /// The budget's id and its committed limit.
    pub fn budget(&self) -> Option<(u64, u64)> {
        self.record.as_ref().map(|it| (it.id.0, it.ledger.limit))
    }

    pub const fn is_exhausted(&self) -> bool {
        self.exhausted == self.limit
    }

    /// Checks that the cluster has charged at least what was spent. Each slice is checked
    /// separately, so that another slice's unused part cannot hide a shortfall. Any excess must be
    /// covered by the charges for slices that the cluster has already settled.
    fn check_charges(&self) -> Result<(), String> {
        let Some(ledger) = self.record.as_ref().map(|it| &it.ledger) else {
            return Ok(());
        };
        let mut uncovered = 0;
        for (id, calls) in self.calls.get(&ledger.resets_ms).into_iter().flatten() {
            let slice = ledger.slices.iter().find(|it| it.id == *id);
            let charge = slice.map_or(0, Slice::charge);
            uncovered += calls.saturating_sub(charge);
            if uncovered > ledger.settled {
                return Err(format!(
                    "slice {id} of the budget is charged {charge} at revision {}, and {calls} calls \
                     were let through",
                    self.revision
                ));
            }
        }
        Ok(())
    }
}

impl Oracle {
    /// Checks the budget in a node's state, unless a later state is known.
    pub fn observe_budget(&mut self, state: &State) {
        let spending = &mut self.spending;
        let record = state.budgets_after(None).next();
        let Some(record) = record.filter(|_| state.revision().0 > spending.revision) else {
            return;
        };
        spending.record = Some(Arc::clone(record));
        spending.revision = state.revision().0;
        let ledger = &record.ledger;
        let charged = ledger.settled + ledger.slices.iter().map(Slice::charge).sum::<u64>();
        if charged >= ledger.limit && ledger.limit > spending.exhausted {
            spending.exhausted = ledger.limit;
            self.counts.exhaustions += 1;
        }
        self.must(self.spending.check_charges());
    }

    /// Records a call that a gateway allowed, and checks it against the budget's limit and charges
    /// for the period that ends at `resets_ms`.
    pub fn called(&mut self, gateway: usize, (resets_ms, slice): (u64, u64)) {
        self.counts.budget_calls += 1;
        self.trace.count(slice);
        let slices = self.spending.calls.entry(resets_ms).or_default();
        *slices.entry(slice).or_default() += 1;
        let (calls, limit) = (slices.values().sum::<u64>(), self.spending.limit);
        if calls > limit {
            self.violated(format!(
                "gateway {gateway} lets call {calls} of a period through, and the limit is {limit}"
            ));
        }
        self.must(self.spending.check_charges());
    }
}
