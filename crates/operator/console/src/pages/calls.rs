//! The chart and table of recent calls that several pages show, and the page that filters them.

use std::sync::Arc;

use askama::{Template, filters::HtmlSafe};
use axum::{extract::State, response::Response};
use chancery_client::v1::{self, CallOutcome};
use chancery_connection::digest;
use http::StatusCode;

use super::{Context, frame::Frame, page};
use crate::{
    calls::{self, CallChart, Calls, NEWEST},
    fields::Fields,
    problem::Problem,
    pulse::Level,
    scan::Scanned,
    table::{Cell, Table},
    text::{grouped, href},
};

/// How many call records the page of an agent or a person shows.
const RECENT: usize = 10;
const OUTCOMES: [(CallOutcome, &str, Level); 3] = [
    (CallOutcome::Accepted, "accepted", Level::Well),
    (CallOutcome::Throttled, "throttled", Level::Warning),
    (CallOutcome::Refused, "refused", Level::Fault),
];

/// The calls of the last hour.
#[derive(Template)]
#[template(path = "recent_calls.html")]
pub(super) struct RecentCalls {
    problem: Option<Problem>,
    warnings: Vec<String>,
    chart: Option<CallChart>,
    table: Table,
}

// Its template escapes what it shows.
impl HtmlSafe for RecentCalls {}

#[derive(Template)]
#[template(path = "calls.html")]
struct CallsPage {
    frame: Frame,
    fields: Fields,
    calls: RecentCalls,
}

impl Context {
    pub(super) async fn calls(&self, filter: v1::ListCallsRequest) -> Arc<Scanned<Calls>> {
        let key = format!("{filter:?}");
        let scan = |partial| calls::scan(self.cluster.clone(), filter, partial);
        self.call_scans.get(key, scan).await
    }

    /// The calls of an agent or a person.
    pub(super) async fn calls_of(&self, id: &str, now: u64) -> RecentCalls {
        let filter = v1::ListCallsRequest {
            principal: id.to_owned(),
            ..v1::ListCallsRequest::default()
        };
        let scanned = self.calls(filter).await;
        let more = (scanned.value.entries() > 0).then(|| href("/calls", "principal", id));
        let table = table(&scanned.value, RECENT, now);
        let table = table.without("Token").without("Reporter");
        RecentCalls::of(&scanned, table.next(more, "More calls"), now)
    }
}

impl RecentCalls {
    pub(super) const fn has_calls(&self) -> bool {
        self.chart.is_some()
    }

    pub(super) fn of(scanned: &Scanned<Calls>, table: Table, now: u64) -> Self {
        let chart = CallChart::of(&scanned.value, now);
        let empty = match (&chart, scanned.is_complete) {
            (Some(_), _) => "",
            (None, true) => {
                "No such calls were reported in the last hour. Services that verify tokens without \
                 a Chancery SDK or workload agent do not report calls."
            }
            (None, false) => "Reading the call log…",
        };
        Self {
            problem: scanned.problem.clone(),
            warnings: scanned.value.warnings(now),
            chart,
            table: table.if_empty(empty).note(scanned.age(now)),
        }
    }
}

/// Why the totals in a table may be too low or out of date.
pub(super) fn caveats(scanned: &Scanned<Calls>, now: u64) -> Option<String> {
    let mut caveats = scanned.value.warnings(now);
    caveats.extend(scanned.age(now));
    match &scanned.problem {
        Some(problem) => caveats.push(format!("Calls are not shown. {}", problem.what)),
        None if !scanned.is_complete => caveats.push("Reading the call log…".to_owned()),
        None => {}
    }
    (!caveats.is_empty()).then(|| caveats.join(" "))
}

pub(super) async fn show(State(context): State<Arc<Context>>, fields: Fields) -> Response {
    let frame = context.frame("Calls").await;
    let outcome = OUTCOMES
        .iter()
        .find(|known| known.1 == fields.get("outcome"));
    let filter = v1::ListCallsRequest {
        principal: frame.spiffe_id(fields.get("principal")),
        audience: fields.get("audience").to_owned(),
        tool: fields.get("tool").to_owned(),
        token_id: fields.get("token").to_owned(),
        outcomes: outcome.map(|known| known.0.into()).into_iter().collect(),
        ..v1::ListCallsRequest::default()
    };
    let scanned = context.calls(filter).await;
    let entries = scanned.value.entries();
    let cut = (entries > NEWEST).then(|| {
        let entries = grouped(entries as u64);
        format!("These are the newest {NEWEST} of {entries} entries. “chancery calls” lists all.")
    });
    let table = table(&scanned.value, NEWEST, frame.now).note(cut);
    let view = CallsPage {
        calls: RecentCalls::of(&scanned, table, frame.now),
        frame,
        fields,
    };
    page(StatusCode::OK, &view)
}

fn table(calls: &Calls, rows: usize, now: u64) -> Table {
    let headings = [
        "When", "Caller", "Audience", "What", "Calls", "Outcome", "Token", "Reporter",
    ];
    let rows = calls.newest.iter().take(rows);
    Table::new("Calls", &headings, rows.filter_map(|it| row(it, now)))
}

fn row(record: &v1::DetailedRecord, now: u64) -> Option<Vec<Cell>> {
    let (token, calls) = (record.token.as_ref()?, record.calls.as_ref()?);
    let chain = token.actors.iter().chain([&token.subject]);
    let chain = chain.filter(|id| !id.is_empty());
    let caller = chain.map(|id| Cell::principal(id));
    let caller = caller.reduce(|chain, next| chain.and(Cell::faint("for")).and(next));
    let outcome = OUTCOMES.iter().find(|known| known.0 == calls.outcome());
    let (name, level) = outcome.map_or(("unknown", Level::Warning), |known| (known.1, known.2));
    let reason = calls.reason.to_lowercase().replace('_', " ");
    // On an agent's page, tokens are model tokens.
    let reason = reason.replace("token", "credential");
    let status = record
        .details
        .as_ref()
        .filter(|it| it.status != 0)
        .map(|it| match it.error.is_empty() {
            true => format!("HTTP {}", it.status),
            false => super::changes::spoken(&it.error),
        });
    Some(vec![
        // A reporter's clock may be ahead.
        Cell::time((calls.time_ms / 1_000).min(now), now),
        caller.unwrap_or_else(|| Cell::faint("no valid token")),
        Cell::audience(&token.audience),
        Cell::text(digest::action(calls, record.details.as_ref())),
        Cell::number(calls.count.into()),
        Cell::badge(level, name)
            .line(if reason == name { "" } else { &reason })
            .line(status.unwrap_or_default()),
        match token.token_id.as_str() {
            "" => Cell::default(),
            id => Cell::link(href("/calls", "token", id), "same token"),
        },
        Cell::object(&record.reporter),
    ])
}
