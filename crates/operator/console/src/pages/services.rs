//! The list of services, with the calls that each has reported, and the audiences' settings.

use std::sync::Arc;

use axum::{extract::State, response::Response};
use chancery_admin::audience::AudienceView;
use chancery_client::v1::{self, principal::Kind};

use super::{
    Context, calls,
    frame::{Frame, Tables},
};
use crate::{
    fields::Fields,
    problem::Problem,
    table::{Cell, Table},
};

const INTRODUCTION: &str = "Services verify tokens. The counts are the calls that each service \
                            reported in the last hour.";
const HEADINGS: [&str; 6] = [
    "Service",
    "Audiences",
    "Calls",
    "Refused or throttled",
    "Last call",
    "Keys",
];

pub(super) async fn show(State(context): State<Arc<Context>>, fields: Fields) -> Response {
    let frame = context.frame("Services").await;
    let (table, audiences) = tokio::join!(
        table(&context, &frame, &fields),
        context.cluster.audiences()
    );
    let mut tables = vec![("", table.unwrap_or_else(Table::from))];
    if !audiences.as_ref().is_ok_and(Vec::is_empty) {
        tables.push((
            "Audience settings",
            audiences.map_or_else(Table::from, audience_table),
        ));
    }
    Tables::page(frame, INTRODUCTION, tables)
}

fn audience_table(audiences: Vec<v1::AudienceSettings>) -> Table {
    let rules = |rules: &[String]| Cell::list(rules.iter().map(|it| Cell::code(it)));
    let row = |view: AudienceView| {
        vec![
            Cell::audience(&view.audience),
            view.agent
                .as_deref()
                .map(Cell::principal)
                .unwrap_or_default(),
            rules(&view.onward),
            rules(&view.claims),
        ]
    };
    let headings = ["Audience", "Agent", "Onward rules", "Custom claims"];
    Table::new(
        "Audience settings",
        &headings,
        audiences.into_iter().map(AudienceView::from).map(row),
    )
}

async fn table(context: &Context, frame: &Frame, fields: &Fields) -> Result<Table, Problem> {
    if let Some(why) = frame.cannot_list("services") {
        return Ok(Table::message(why));
    }
    let (principals, scanned) = tokio::join!(
        context.cluster.principals(),
        context.calls(v1::ListCallsRequest::default()),
    );
    let (principals, cut) = principals?;
    let row = |principal: &v1::Principal| {
        let Some(Kind::Service(service)) = &principal.kind else {
            return None;
        };
        let reporter = format!("service:{}", service.name);
        let total = scanned.value.reporters.get(&reporter);
        Some(vec![
            Cell::text(&service.name),
            Cell::list(service.audiences.iter().map(|it| Cell::audience(it))),
            Cell::number_or(total.map(|total| total.calls), "none seen"),
            Cell::number_or(total.map(|total| total.refused), ""),
            Cell::time_or(total.map(|total| total.last.min(frame.now)), frame.now, ""),
            Cell::number(principal.key_thumbprints.len() as u64),
        ])
    };
    let rows = principals.iter().filter_map(row);
    Ok(Table::new("Services", &HEADINGS, rows)
        .if_empty("There are no services. Add one with “chancery service add”.")
        .paged(fields, "sort")
        .note(cut)
        .note(calls::caveats(&scanned, frame.now)))
}
