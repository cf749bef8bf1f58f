//! Reports budgets that are exhausted or too small, and old prices.

use std::collections::BTreeSet;

use chancery_admin::{
    Notes,
    budget::{list_budgets, syntax::describe},
    connection::Registry,
    price::{self, Stored},
    time::{instant, now},
};
use chancery_budget::Unit;
use chancery_client::{Client, v1};
use chancery_connection::digest;

use crate::finding::Finding;

/// The most exhausted budgets that the report lists by name.
const MAX_NAMED: usize = 10;

/// Imported prices are reported once they are this many days old.
const MAX_PRICE_DAYS: u64 = 90;

pub(crate) async fn check(client: &Client, registry: &Registry, notes: Notes) -> Vec<Finding> {
    let budgets = match list_budgets(client, v1::ListBudgetsRequest::default()).await {
        Ok(budgets) => budgets,
        Err(failure) => {
            let what = format!("the budgets were not checked: {}", failure.message);
            return vec![Finding::warning(None, what, failure.next)];
        }
    };
    let mut findings = exhausted(&budgets);
    findings.extend(prices(client, registry, &budgets, notes).await);
    findings
}

/// Reports missing and old prices at the connections that a money budget covers.
async fn prices(
    client: &Client,
    registry: &Registry,
    budgets: &[v1::BudgetStatus],
    notes: Notes,
) -> Vec<Finding> {
    let keys = budgets
        .iter()
        .filter_map(|it| it.budget.as_ref()?.key.as_ref());
    let scopes = BTreeSet::from_iter(
        keys.filter(|key| Unit::of(key) == Unit::Nanodollars)
            .map(|key| &key.connection),
    );
    let covered = scopes
        .into_iter()
        .flat_map(|scope| price::covered_by(registry, scope));
    let mut findings = Vec::new();
    for name in BTreeSet::from_iter(covered.map(|spec| &spec.name)) {
        let what = match Stored::read(client, name, String::new()).await {
            Err(failure) => format!("the prices of {name} were not checked: {}", failure.message),
            Ok(Stored { list }) if list.models.is_empty() => {
                format!("{name} has no prices, so money budgets refuse model calls there")
            }
            Ok(Stored { list }) => match list.as_of {
                Some(as_of) if now().saturating_sub(as_of) > MAX_PRICE_DAYS * 86_400 => {
                    format!(
                        "the prices of {name} are from {}, which is over {MAX_PRICE_DAYS} days ago",
                        price::date(as_of)
                    )
                }
                None if list.models.iter().any(|it| !it.is_manual) => {
                    // Print a note instead of a finding. Stored prices may have no date, and an
                    // upgrade must not make a healthy cluster fail `doctor`.
                    notes.note(&format!(
                        "the prices of {name} have no date: `chancery price import` renews them"
                    ));
                    continue;
                }
                _ => continue,
            },
        };
        let next = "run `chancery price import` with the latest release, or with the file at https://genai-prices.pydantic.dev/v1/prices. For your own server, run `chancery price set`";
        findings.push(Finding::warning(None, what, next));
    }
    findings
}

/// Returns warnings for exhausted budgets, except those with a deliberate limit of 0.
fn exhausted(budgets: &[v1::BudgetStatus]) -> Vec<Finding> {
    let mut exhausted = budgets.iter().filter_map(|status| {
        let budget = status.budget.as_ref()?;
        let (key, usage) = (budget.key.as_ref()?, budget.usage.as_ref()?);
        let [left, refused] = [usage.left, status.refused].map(|it| match Unit::of(key) {
            Unit::Nanodollars => digest::dollars(it),
            unit => unit.amount(it),
        });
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
