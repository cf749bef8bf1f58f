//! The table of budgets that several pages show, and the page that filters them. The node filters
//! and pages the list, so a page never reads all budgets.

use std::sync::Arc;

use askama::Template;
use axum::{extract::State, response::Response};
use chancery_admin::budget::syntax::{self, Measure};
use chancery_budget::{ALL_CONNECTIONS, DOLLAR, Unit};
use chancery_client::v1::{self, budget_key::Subject};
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
    let request = v1::ListBudgetsRequest {
        page_size: PAGE_ROWS,
        page_token: fields.get("after").to_owned(),
        connection: fields.get("connection").to_owned(),
        agent: frame.spiffe_id(fields.get("agent")),
        owner: fields.get("owner").to_owned(),
        with_defaults: Some(true),
        ..v1::ListBudgetsRequest::default()
    };
    let budgets = match context.cluster.budgets(request).await {
        Ok(listed) => {
            let next = &listed.next_page_token;
            let next = (!next.is_empty()).then(|| fields.with(&[("after", next)]));
            table(&listed.statuses, frame.now, frame.may_register())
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
    pub(super) async fn budgets_of(&self, id: &str, owners: &[String], frame: &Frame) -> Table {
        let own = v1::ListBudgetsRequest {
            agent: id.to_owned(),
            ..v1::ListBudgetsRequest::default()
        };
        let mut filters = vec![(own, href("/budgets", "agent", id))];
        for owner in owners {
            let shared = v1::ListBudgetsRequest {
                owner: owner.clone(),
                ..v1::ListBudgetsRequest::default()
            };
            filters.push((shared, href("/budgets", "owner", owner)));
        }
        self.budget_summary(filters, frame).await
    }

    /// The budgets at a connection.
    pub(super) async fn budgets_at(&self, connection: &str, frame: &Frame) -> Table {
        let filter = v1::ListBudgetsRequest {
            connection: connection.to_owned(),
            ..v1::ListBudgetsRequest::default()
        };
        let filters = vec![(filter, href("/budgets", "connection", connection))];
        let table = self.budget_summary(filters, frame).await;
        table.without("Connection")
    }

    /// Builds a table from the first page of budgets for each filter. Each filter is paired with
    /// the URL of its full list, for the "More budgets" link.
    pub(super) async fn budget_summary(
        &self,
        filters: Vec<(v1::ListBudgetsRequest, String)>,
        frame: &Frame,
    ) -> Table {
        let (filters, addresses): (Vec<_>, Vec<_>) = filters.into_iter().unzip();
        let requests = filters.into_iter().map(|filter| {
            self.cluster.budgets(v1::ListBudgetsRequest {
                page_size: SUMMARY_ROWS,
                with_defaults: Some(true),
                ..filter
            })
        });
        let pages = match try_join_all(requests).await {
            Ok(pages) => pages,
            Err(problem) => return problem.into(),
        };
        let mut lists = pages.iter().zip(addresses);
        let cut = lists.find(|(page, _)| !page.next_page_token.is_empty());
        table(
            pages.iter().flat_map(|page| &page.statuses),
            frame.now,
            frame.may_register(),
        )
        .next(cut.map(|(_, address)| address), "More budgets")
    }
}

fn table<'a>(
    budgets: impl IntoIterator<Item = &'a v1::BudgetStatus>,
    now: u64,
    may_raise: bool,
) -> Table {
    let rows = budgets
        .into_iter()
        .filter_map(|budget| row(budget, now, may_raise));
    Table::new("Budgets", &HEADINGS, rows)
}

fn row(status: &v1::BudgetStatus, now: u64, may_raise: bool) -> Option<Vec<Cell>> {
    let budget = status.budget.as_ref()?;
    let (key, usage) = (budget.key.as_ref()?, budget.usage.as_ref()?);
    let subject = match &key.subject {
        Some(Subject::Agent(id)) if budget.is_default() => {
            Cell::principal(id).line("as for each person".to_owned())
        }
        Some(Subject::Agent(id)) => Cell::principal(id),
        Some(Subject::EachPerson(_)) => Cell::text("each person"),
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
    if may_raise && (status.refused > 0 || percent(usage.spent, budget.limit) >= WARNING_PERCENT) {
        let address = href("/order", "budget", &syntax::describe(key));
        state = state.and(Cell::button(format!("{address}&action=raise"), "Raise"));
    }
    let period = Measure::of(key).period();
    // The page of a connection has no column for it.
    let scope = if key.connection == ALL_CONNECTIONS {
        " in total"
    } else {
        ""
    };
    let leased = (usage.leased > 0).then(|| format!("{} leased", text(unit, usage.leased)));
    let mut cells = vec![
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
    ];
    // Each person's page has their usage.
    if key.subject == Some(Subject::EachPerson(true)) {
        for cell in cells.iter_mut().skip(3).take(3) {
            *cell = Cell::faint("per person");
        }
    }
    Some(cells)
}

pub(super) fn text(unit: Unit, amount: u64) -> String {
    match unit {
        Unit::Nanodollars if amount < DOLLAR => chancery_connection::digest::dollars(amount),
        Unit::Nanodollars => {
            let cents = amount.saturating_add(DOLLAR / 200) / (DOLLAR / 100);
            format!("${}.{:02}", grouped(cents / 100), cents % 100)
        }
        _ => grouped(amount),
    }
}

/// Rewrites the text of a `doctor` finding about a budget, so that its amounts are formatted as in
/// the console's tables.
pub(super) fn finding(what: &str) -> String {
    crate::stored_findings::budget_finding(what, |spent, limit, unit| {
        let measure: Measure = format!("{unit}/day").parse().ok()?;
        let (spent, limit) = (measure.limit(spent).ok()?, measure.limit(limit).ok()?);
        let unit = measure.unit();
        let amounts = format!("{} of {}", text(unit, spent), unit.quantity(limit));
        Some((amounts, spent >= limit))
    })
}

fn percent(spent: u64, limit: u64) -> u64 {
    let percent = (u128::from(spent) * 100).checked_div(limit.into());
    percent.and_then(|it| u64::try_from(it).ok()).unwrap_or(100)
}

fn used(spent: u64, limit: u64) -> Cell {
    let percent = percent(spent, limit);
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
        let status = v1::BudgetStatus {
            refused: 2_000 * DOLLAR,
            budget: Some(v1::Budget {
                key: Some(v1::BudgetKey {
                    connection: ALL_CONNECTIONS.to_owned(),
                    unit: Unit::Nanodollars.number(),
                    ..v1::BudgetKey::default()
                }),
                limit: 1_500 * DOLLAR,
                id: 1,
                reservation: None,
                usage: Some(v1::BudgetUsage {
                    spent: 4_200,
                    left: 1_500 * DOLLAR - 4_200,
                    ..v1::BudgetUsage::default()
                }),
                is_default: None,
            }),
            ..Default::default()
        };
        let html = table([&status], 0, true).to_string();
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
    fn a_finding_says_when_a_budget_is_exhausted_and_shows_dollars() {
        for (amounts, expected) in [
            (
                "0.006345 of 0.001 usd",
                "exhausted a budget: $0.0063 of $0.001",
            ),
            ("$0.0063 of $0.001", "exhausted a budget: $0.0063 of $0.001"),
            (
                "80 of 100 calls",
                "used at least 80 % of a budget: 80 of 100 calls",
            ),
        ] {
            let what = format!("reached 80 % of a budget: {amounts}/day at connection a");
            assert_eq!(finding(&what), format!("{expected}/day at connection a"));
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
