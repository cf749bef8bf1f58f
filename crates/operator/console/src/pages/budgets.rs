//! The table of budgets that several pages show, and the page that filters them. The node filters
//! and pages the list, so a page never reads all budgets.

use std::sync::Arc;

use askama::Template;
use axum::{extract::State, response::Response};
use chancery_budget::{ALL_CONNECTIONS, DOLLAR, Unit};
use chancery_client::api::{self, BudgetPeriod, budget_key::Subject};
use futures::future::try_join_all;
use http::StatusCode;

use super::{Context, frame::Frame, page};
use crate::{
    fields::Fields,
    pulse::Level,
    table::{Cell, Table},
    text::{grouped, href},
};

const HEADINGS: [&str; 7] = [
    "Agent or owner",
    "Connection",
    "Limit",
    "Spent",
    "Left",
    "Used",
    "Resets",
];
const PAGE_ROWS: u32 = 100;
/// The number of budgets of one agent, owner or connection that other pages show.
const SUMMARY_ROWS: u32 = 20;
/// The percentage spent from which a budget is shown as low. The cluster also raises a finding
/// then.
const WARNING_PERCENT: u64 = 80;

#[derive(Template)]
#[template(path = "budgets.html")]
struct BudgetsPage {
    frame: Frame,
    fields: Fields,
    budgets: Table,
}

pub(super) async fn show(State(context): State<Arc<Context>>, fields: Fields) -> Response {
    let frame = context.frame("Budgets").await;
    let request = api::ListBudgetsRequest {
        page_size: PAGE_ROWS,
        page_token: fields.get("after").to_owned(),
        connection: fields.get("connection").to_owned(),
        agent: frame.spiffe_id(fields.get("agent")),
        owner: fields.get("owner").to_owned(),
        ..api::ListBudgetsRequest::default()
    };
    let budgets = match context.cluster.budgets(request).await {
        Ok(listed) => {
            let next = &listed.next_page_token;
            let next = (!next.is_empty()).then(|| fields.with(&[("after", next)]));
            table(&listed.statuses, frame.now)
                .if_empty("No budgets match. Set one with “chancery budget set”.")
                .next(next, "More budgets")
        }
        Err(problem) => problem.into(),
    };
    let view = BudgetsPage {
        frame,
        fields,
        budgets,
    };
    page(StatusCode::OK, &view)
}

impl Context {
    /// The budgets of an agent, and those of its owners.
    pub(super) async fn budgets_of(&self, id: &str, owners: &[String], now: u64) -> Table {
        let own = api::ListBudgetsRequest {
            agent: id.to_owned(),
            ..api::ListBudgetsRequest::default()
        };
        let mut filters = vec![(own, href("/budgets", "agent", id))];
        for owner in owners {
            let shared = api::ListBudgetsRequest {
                owner: owner.clone(),
                ..api::ListBudgetsRequest::default()
            };
            filters.push((shared, href("/budgets", "owner", owner)));
        }
        self.budget_summary(filters, now).await
    }

    /// The budgets at a connection.
    pub(super) async fn budgets_at(&self, connection: &str, now: u64) -> Table {
        let filter = api::ListBudgetsRequest {
            connection: connection.to_owned(),
            ..api::ListBudgetsRequest::default()
        };
        let filters = vec![(filter, href("/budgets", "connection", connection))];
        let table = self.budget_summary(filters, now).await;
        table.without("Connection")
    }

    /// Builds a table from the first page of budgets for each filter. Each filter is paired with
    /// the URL of its full list, for the "More budgets" link.
    async fn budget_summary(
        &self,
        filters: Vec<(api::ListBudgetsRequest, String)>,
        now: u64,
    ) -> Table {
        let (filters, addresses): (Vec<_>, Vec<_>) = filters.into_iter().unzip();
        let requests = filters.into_iter().map(|filter| {
            self.cluster.budgets(api::ListBudgetsRequest {
                page_size: SUMMARY_ROWS,
                ..filter
            })
        });
        let pages = match try_join_all(requests).await {
            Ok(pages) => pages,
            Err(problem) => return problem.into(),
        };
        let mut lists = pages.iter().zip(addresses);
        let cut = lists.find(|(page, _)| !page.next_page_token.is_empty());
        table(pages.iter().flat_map(|page| &page.statuses), now)
            .next(cut.map(|(_, address)| address), "More budgets")
    }
}

fn table<'a>(budgets: impl IntoIterator<Item = &'a api::BudgetStatus>, now: u64) -> Table {
    let rows = budgets.into_iter().filter_map(|budget| row(budget, now));
    Table::new("Budgets", &HEADINGS, rows)
}

fn row(status: &api::BudgetStatus, now: u64) -> Option<Vec<Cell>> {
    let budget = status.budget.as_ref()?;
    let (key, usage) = (budget.key.as_ref()?, budget.usage.as_ref()?);
    let subject = match &key.subject {
        Some(Subject::Agent(id)) => Cell::principal(id),
        Some(Subject::Owner(name)) => Cell::text("owner").and(Cell::owner(name)),
        None => Cell::faint("unknown"),
    };
    let unit = Unit::of(key);
    let number = |amount| Cell::quantity(amount, text(unit, amount));
    let connection = match key.connection.as_str() {
        ALL_CONNECTIONS => Cell::text("all model APIs"),
        name => Cell::connection(name),
    };
    let mut state = used(usage.spent, budget.limit);
    if status.refused > 0 && usage.left > 0 {
        state = state
            .and(Cell::badge(Level::Fault, "blocking"))
            .line(format!("a call needs {}", text(unit, status.refused)));
    }
    let period = match key.period() {
        BudgetPeriod::Hour => "hour",
        BudgetPeriod::Day => "day",
        BudgetPeriod::Month => "month",
        BudgetPeriod::Unspecified => "period",
    };
    // The page of a connection has no column for it.
    let scope = if key.connection == ALL_CONNECTIONS {
        " in total"
    } else {
        ""
    };
    let leased = (usage.leased > 0).then(|| format!("{} leased", text(unit, usage.leased)));
    Some(vec![
        subject,
        connection,
        number(budget.limit).and(Cell::faint(match unit {
            Unit::Nanodollars => format!("per {period}{scope}"),
            _ => format!("{}/{period}{scope}", unit.name()),
        })),
        number(usage.spent),
        number(usage.left).line(leased.unwrap_or_default()),
        state,
        Cell::time(usage.resets_ms / 1_000, now),
    ])
}

fn text(unit: Unit, amount: u64) -> String {
    match unit {
        Unit::Nanodollars if amount < DOLLAR => chancery_connection::digest::dollars(amount),
        Unit::Nanodollars => {
            let cents = amount.saturating_add(DOLLAR / 200) / (DOLLAR / 100);
            format!("${}.{:02}", grouped(cents / 100), cents % 100)
        }
        _ => grouped(amount),
    }
}

fn used(spent: u64, limit: u64) -> Cell {
    let percent = (u128::from(spent) * 100).checked_div(limit.into());
    let percent = percent.and_then(|it| u64::try_from(it).ok()).unwrap_or(100);
    let meter = Cell::meter(percent);
    match percent {
        100.. => meter.and(Cell::badge(Level::Fault, "exhausted")),
        WARNING_PERCENT.. => meter.and(Cell::badge(Level::Warning, "low")),
        _ => meter,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_money_budget_shows_dollars_and_the_call_that_it_blocks() {
        let status = api::BudgetStatus {
            refused: 2_000 * DOLLAR,
            budget: Some(api::Budget {
                key: Some(api::BudgetKey {
                    connection: ALL_CONNECTIONS.to_owned(),
                    unit: Unit::Nanodollars.number(),
                    ..api::BudgetKey::default()
                }),
                limit: 1_500 * DOLLAR,
                id: 1,
                reservation: None,
                usage: Some(api::BudgetUsage {
                    spent: 4_200,
                    left: 1_500 * DOLLAR - 4_200,
                    ..api::BudgetUsage::default()
                }),
            }),
            ..Default::default()
        };
        let html = table([&status], 0).to_string();
        for text in [
            "all model APIs",
            "$1,500.00",
            "under $0.0001",
            "a call needs $2,000.00",
        ] {
            assert!(html.contains(text), "{text}: {html}");
        }
    }

    #[test]
    fn a_budget_is_low_from_80_percent_and_exhausted_only_when_nothing_is_left() {
        for (spent, limit, percent, state) in [
            (799, 1_000, 79, None),
            (800, 1_000, 80, Some("low")),
            (999, 1_000, 99, Some("low")),
            (1_500, 1_000, 150, Some("exhausted")),
            (0, 0, 100, Some("exhausted")),
        ] {
            let html = Table::new("Test", &["Used"], [vec![used(spent, limit)]]).to_string();
            assert!(html.contains(&format!(">{percent} %<")), "{html}");
            let mut states = ["low", "exhausted"].into_iter();
            assert_eq!(states.find(|it| html.contains(&format!(">{it}<"))), state);
        }
    }
}
