//! Reports exhausted budgets.

use chancery_admin::{
    budget::{list_budgets, syntax::describe},
    time::instant,
};
use chancery_client::{Client, v1};

use super::finding::Finding;

/// The most exhausted budgets that the report lists by name.
const MAX_NAMED: usize = 10;

/// Returns warnings for exhausted budgets, except those with a deliberate limit of 0.
pub(super) async fn check(client: &Client) -> Vec<Finding> {
    let budgets = match list_budgets(client, v1::ListBudgetsRequest::default()).await {
        Ok(budgets) => budgets,
        Err(failure) => {
            let what = format!("the budgets were not checked: {}", failure.message);
            return vec![Finding::warning(None, what, failure.next)];
        }
    };
    let mut exhausted = budgets.iter().filter_map(|budget| {
        let (key, usage) = (budget.key.as_ref()?, budget.usage.as_ref()?);
        (budget.limit > 0 && usage.left == 0).then_some((key, usage.resets_ms))
    });
    let named = exhausted.by_ref().take(MAX_NAMED).map(|(key, resets_ms)| {
        let until = instant(resets_ms / 1_000).unwrap_or_default();
        Finding::warning(
            None,
            format!("the budget `{}` is exhausted until {until}", describe(key)),
            "see who made the calls with `chancery calls`, and raise it with `chancery budget set` if \
             that was intended",
        )
    });
    let mut findings: Vec<_> = named.collect();
    if let more @ 1.. = exhausted.count() {
        let what = format!("{more} more budgets are exhausted");
        findings.push(Finding::warning(
            None,
            what,
            "run `chancery budget list --exhausted`",
        ));
    }
    findings
}
