//! The list of services, with the calls that each has reported.

use std::sync::Arc;

use axum::{extract::State, response::Response};
use chancery_client::api::{self, principal::Kind};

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
    let table = table(&context, &frame, &fields).await;
    Tables::one(frame, INTRODUCTION, table)
}

async fn table(context: &Context, frame: &Frame, fields: &Fields) -> Result<Table, Problem> {
    if let Some(why) = frame.cannot_list("services") {
        return Ok(Table::message(why));
    }
    let (principals, scanned) = tokio::join!(
        context.cluster.principals(),
        context.calls(api::ListCallsRequest::default()),
    );
    let (principals, cut) = principals?;
    let row = |principal: &api::Principal| {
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
