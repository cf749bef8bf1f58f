//! The gauges of budgets. They are written for each scrape and bypass the recorder, which would keep
//! the series of a removed budget for ever.

use std::{fmt::Write as _, sync::Arc};

use chancery_authority::{BudgetKey, BudgetRecord};
use chancery_consensus::Consensus;

use super::float;

/// The maximum number of budgets that have series.
const MAX_SHOWN: usize = 1_000;

pub(super) const LABELS: &str = "connection,subject,unit,period";
/// The name and help text of the gauge of budget limits.
pub(super) const LIMIT: (&str, &str) = (
    "chancery_budget_limit",
    "The limit of a budget, in calls, model tokens or US dollars per period. Only the 1,000 \
     budgets that are closest to their limits are shown.",
);
pub(super) const SPENT: (&str, &str) = (
    "chancery_budget_spent",
    "What has been spent of a budget in the current period, for the same budgets as \
     `chancery_budget_limit`.",
);
pub(super) const BLOCKED: (&str, &str) = (
    "chancery_budget_blocked",
    "1 while a budget refuses calls because they reserve more than it has left, and otherwise 0.",
);

/// The gauges in Prometheus's text format; empty without budgets.
pub(crate) fn render(consensus: &Consensus) -> String {
    let (budgets, now_ms) = consensus.read_state(|state| {
        let budgets: Vec<_> = state.budgets_after(None).cloned().collect();
        (budgets, state.wall_clock_ms())
    });
    exposition(&closest_to_limit(&budgets, now_ms), now_ms)
}

/// The budgets of which the largest share is spent, each with what is spent.
fn closest_to_limit(budgets: &[Arc<BudgetRecord>], now_ms: u64) -> Vec<(&BudgetRecord, u64)> {
    let all = budgets
        .iter()
        .map(|budget| (&**budget, budget.ledger.usage(now_ms).spent));
    let mut all: Vec<_> = all.collect();
    if all.len() > MAX_SHOWN {
        let share = |(budget, spent): &(&BudgetRecord, u64)| match budget.blocked_amount(now_ms) {
            Some(_) => 1.0,
            None => float(*spent) / float(budget.ledger.limit.max(1)),
        };
        // Ties go to the older budget, so that series do not come and go between scrapes.
        all.select_nth_unstable_by(MAX_SHOWN, |one, other| {
            (share(other).total_cmp(&share(one))).then(one.0.id.cmp(&other.0.id))
        });
        all.truncate(MAX_SHOWN);
    }
    all
}

/// No name or SPIFFE ID has a character that a label would have to escape.
fn exposition(budgets: &[(&BudgetRecord, u64)], now_ms: u64) -> String {
    let mut text = String::new();
    if budgets.is_empty() {
        return text;
    }
    for gauge @ (name, help) in [LIMIT, SPENT, BLOCKED] {
        // Writing to a string does not fail.
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} gauge");
        for (budget, spent) in budgets {
            let BudgetKey {
                connection,
                subject,
                unit,
                period,
            } = &budget.key;
            let value = match gauge {
                LIMIT => unit.amount(budget.ledger.limit),
                SPENT => unit.amount(*spent),
                _ => u8::from(budget.blocked_amount(now_ms).is_some()).to_string(),
            };
            let _ = writeln!(
                text,
                "{name}{{connection=\"{connection}\",subject=\"{subject}\",unit=\"{unit}\",\
                 period=\"{period}\"}} {value}"
            );
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use chancery_authority::{BudgetLedger, BudgetPeriod, BudgetSubject, BudgetUnit};
    use chancery_credential::Revision;

    use super::*;

    fn budget(id: u64, limit: u64, settled: u64) -> Arc<BudgetRecord> {
        Arc::new(BudgetRecord {
            id: Revision(id),
            key: BudgetKey {
                connection: "api".parse().unwrap(),
                subject: BudgetSubject::Owner(format!("o{id}").parse().unwrap()),
                unit: BudgetUnit::Calls,
                period: BudgetPeriod::Day,
            },
            asked_ms: 0,
            warned: false,
            refused: None,
            ledger: BudgetLedger {
                resets_ms: 1,
                settled,
                ..BudgetLedger::new(BudgetPeriod::Day, limit)
            },
        })
    }

    #[test]
    fn only_the_budgets_closest_to_their_limits_have_series() {
        let mut budgets: Vec<_> = (0..1_500).map(|id| budget(id, 1_000, 500)).collect();
        budgets.push(budget(1_500, 10, 9));
        let text = exposition(&closest_to_limit(&budgets, 0), 0);
        assert_eq!(text.lines().count(), 3 * (MAX_SHOWN + 2));
        let labels = r#"{connection="api",subject="owner:o1500",unit="calls",period="day"}"#;
        assert!(text.contains(&format!("chancery_budget_limit{labels} 10\n")));
        assert!(text.contains(&format!("chancery_budget_spent{labels} 9\n")));
        assert!(text.contains("owner:o998\"") && !text.contains("owner:o999\""));
        assert_eq!(exposition(&[], 0), "");
    }
}
