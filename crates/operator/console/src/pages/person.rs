//! The page of an ID that no registered agent has: a person, a removed agent, or an agent of
//! another trust domain. Calls, delegations and the audit log link to all of these.

use askama::Template;
use axum::response::Response;
use http::StatusCode;

use super::{
    Context, calls::RecentCalls, changes::sender, frame::Frame, page, people::rules_table,
};
use crate::{
    people,
    table::{Cell, Table},
    text::When,
};

#[derive(Template)]
#[template(path = "person.html")]
struct Person {
    frame: Frame,
    id: String,
    /// A table of the identity provider rules that match this ID, or `None` if none does.
    rules: Option<Table>,
    /// The ID's active suspension, if any: who made it, when, and the reason.
    suspension: Option<(String, When, String)>,
    /// A note that the suspension status may be missing or out of date.
    caveat: Option<String>,
    /// A person's runs and budgets.
    usage: Option<(Table, Table)>,
    calls: RecentCalls,
    changes: Table,
}

pub(super) async fn show(context: &Context, frame: Frame, id: &str) -> Response {
    let (rules, (suspensions, caveat), calls, changes) = tokio::join!(
        people::rules(&context.cluster),
        context.suspensions(&frame),
        context.calls_of(id, frame.now),
        context.changes_of(&frame, id),
    );
    let rules = match rules {
        Ok(mut rules) => {
            rules.retain(|rule| rule.covers(id));
            (!rules.is_empty()).then(|| rules_table(&rules))
        }
        Err(problem) => Some(problem.into()),
    };
    let suspension = suspensions.value.by_id.get(id).map(|entry| {
        let at = When::at(entry.log_time_ms / 1_000, frame.now);
        (sender(&entry.actor).to_owned(), at, entry.reason.clone())
    });
    let usage = match rules {
        Some(_) => Some(tokio::join!(
            runs(context, id),
            context.budgets_of(id, &[], &frame)
        ))
        .map(|(runs, budgets)| (runs, budgets.if_empty("No budget limits this person."))),
        None => None,
    };
    let view = Person {
        usage,
        frame,
        id: id.to_owned(),
        rules,
        suspension,
        caveat,
        calls,
        changes,
    };
    page(StatusCode::OK, &view)
}

async fn runs(context: &Context, person: &str) -> Table {
    let row = |run: chancery_client::v1::Instance| {
        vec![
            Cell::text(run.number.to_string()),
            Cell::principal(run.agent()),
            Cell::text(&run.description),
            Cell::text(if run.is_isolated() { "yes" } else { "no" }),
            Cell::text(if chancery_admin::people::has_lapsed(&run) {
                "lapsed"
            } else {
                "confirmed"
            }),
        ]
    };
    let headings = ["Instance", "Agent", "Where", "Isolated", "Login"];
    match context.cluster.runs_for(person).await {
        Ok(runs) => Table::new("Runs", &headings, runs.into_iter().map(row))
            .if_empty("No agent is running for this person."),
        Err(problem) => problem.into(),
    }
}
