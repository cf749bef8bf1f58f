//! Spending by day and by model, from the totals that outlive the call log.

use chancery_client::v1;
use chancery_connection::digest::{cost, dollars};

use super::Context;
use crate::{
    problem::Problem,
    table::{Cell, Table},
    text::{When, grouped},
};

const DAYS: u64 = 30;
const DAY_S: u64 = 86_400;
/// The horizontal distance between bars, and the chart's height, in SVG units.
const STEP: u64 = 24;
const HEIGHT: u64 = 150;
const MAX_MODELS: usize = 20;

pub(super) struct Spending {
    pub(super) today: String,
    pub(super) total: String,
    /// The cost of the most expensive day.
    pub(super) peak: String,
    /// The SVG path and the tooltip of a bar for each day. Empty if no call had a price.
    pub(super) bars: Vec<(String, String)>,
    pub(super) models: Table,
}

impl Context {
    /// What all agents spent today and in this month, in UTC. `None` if they called no model.
    pub(super) async fn spent(&self, now: u64) -> Result<Option<(String, String)>, Problem> {
        let date = When::at(now, now).exact;
        let day_of_month = date.get(8..10).and_then(|it| it.parse::<u64>().ok());
        let since = |days: u64| {
            self.cluster.spending(v1::ListSpendingRequest {
                since_ms: (now / DAY_S + 1).saturating_sub(days) * DAY_S * 1_000,
                ..Default::default()
            })
        };
        let (today, month) = tokio::try_join!(since(1), since(day_of_month.unwrap_or(1)))?;
        let month = month.total.filter(|it| it.calls > 0);
        Ok(month.map(|month| (amount(&today.total.unwrap_or_default()), amount(&month))))
    }

    /// `None` if the agent has called no model in the period.
    pub(super) async fn spending_of(
        &self,
        id: &str,
        now: u64,
    ) -> Result<Option<Spending>, Problem> {
        let first_day = (now / DAY_S).saturating_sub(DAYS - 1);
        let by = |keys: &[&str]| {
            let mut request = v1::ListSpendingRequest::default();
            (request.agent, request.since_ms) = (id.to_owned(), first_day * DAY_S * 1_000);
            request.group_by = keys.iter().map(|it| (*it).to_owned()).collect();
            self.cluster.spending(request)
        };
        let (days, models) = tokio::try_join!(by(&["day"]), by(&["connection", "model"]))?;
        let Some(total) = models
            .total
            .clone()
            .filter(|it| it.calls > 0)
            .or_else(|| models.delegated.as_ref().map(|_| v1::Spending::default()))
        else {
            return Ok(None);
        };
        let position = |day: &v1::Spending| (day.day_ms / 1_000 / DAY_S).saturating_sub(first_day);
        let peak = days
            .groups
            .iter()
            .map(|it| it.cost_nanodollars)
            .max()
            .unwrap_or(0);
        let mut bars = Vec::new();
        for day in days.groups.iter().filter(|it| it.cost_nanodollars > 0) {
            let height = (day.cost_nanodollars.saturating_mul(HEIGHT) / peak).max(2);
            let date = When::at(day.day_ms / 1_000, now).exact;
            bars.push((
                format!("M{} {HEIGHT}h20v-{height}h-20z", position(day) * STEP + 2),
                format!("{date:.10}: {}", amount(day)),
            ));
        }
        let headings = [
            "Model",
            "Connection",
            "Calls",
            "Input tokens",
            "Output tokens",
            "Cost",
        ];
        Ok(Some(Spending {
            today: days
                .groups
                .iter()
                .find(|it| position(it) == DAYS - 1)
                .map_or_else(|| dollars(0), amount),
            total: amount(&total),
            peak: dollars(peak),
            bars,
            models: Table::new(
                "Spending by model",
                &headings,
                models.groups.iter().take(MAX_MODELS).map(row),
            )
            .note(
                models
                    .has_gaps
                    .then(|| "The call log had a gap, so these totals may be too low.".to_owned()),
            )
            .note(models.delegated.as_ref().map(|it| {
                format!(
                    "Its delegates spent another {}, which also counts against its budgets.",
                    amount(it)
                )
            }))
            .note(
                (models.groups.len() > MAX_MODELS)
                    .then(|| "“chancery spending” lists further models.".to_owned()),
            ),
        }))
    }
}

fn amount(group: &v1::Spending) -> String {
    cost(group.cost_nanodollars, group.unpriced_calls)
}

fn row(group: &v1::Spending) -> Vec<Cell> {
    let estimated = (group.estimated_calls > 0)
        .then(|| format!("{} estimated", grouped(group.estimated_calls)));
    let partly_priced = group
        .partly_priced_calls
        .map(|calls| format!("{} partly priced", grouped(calls)));
    vec![
        if group.model.is_empty() {
            Cell::faint("unknown")
        } else {
            Cell::text(&group.model)
        },
        Cell::text(&group.connection),
        Cell::number(group.calls).line(estimated.unwrap_or_default()),
        Cell::number(
            group
                .input_tokens
                .saturating_add(group.cached_tokens)
                .saturating_add(group.cache_write_tokens),
        ),
        Cell::number(group.output_tokens),
        Cell::quantity(group.cost_nanodollars, amount(group))
            .line(partly_priced.unwrap_or_default()),
    ]
}
