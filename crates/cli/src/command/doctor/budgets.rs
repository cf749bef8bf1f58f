//! Reports budgets that are exhausted, or too small for the calls that are made.

use chancery_admin::{
    budget::{list_budgets, syntax::describe},
    time::instant,
};
use chancery_budget::Unit;
use chancery_client::{Client, api};

use super::finding::Finding;

/// The most exhausted budgets that the report lists by name.
const MAX_NAMED: usize = 10;

/// Returns warnings for exhausted budgets, except those with a deliberate limit of 0.
pub(super) async fn check(client: &Client) -> Vec<Finding> {
    let budgets = match list_budgets(client, api::ListBudgetsRequest::default()).await {
        Ok(budgets) => budgets,
        Err(failure) => {
            let what = format!("the budgets were not checked: {}", failure.message);
            return vec![Finding::warning(None, what, failure.next)];
        }
    };
    let mut exhausted = budgets.iter().filter_map(|status| {
        let budget = status.budget.as_ref()?;
        let (key, usage) = (budget.key.as_ref()?, budget.usage.as_ref()?);
        let [left, refused] = [usage.left, status.refused].map(|it| Unit::of(key).amount(it));
        let state = match (budget.limit, usage.left, status.refused) {
            (0, ..) | (_, 1.., 0) => return None,
            (_, 0, _) => "is exhausted".to_owned(),
            _ => format!("has {left} left, and refuses calls that reserve {refused}"),
        };
        Some((key, state, usage.resets_ms))
    });
    let named = exhausted.by_ref().take(MAX_NAMED).map(|(key, state, resets_ms)| {
        let until = instant(resets_ms / 1_000).unwrap_or_default();
        Finding::warning(
            None,
            format!("the budget `{}` {state} until {until}", describe(key)),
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
