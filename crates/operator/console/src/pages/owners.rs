//! The list of owners, and the page of one owner's agents.

use std::sync::Arc;

use askama::Template;
use axum::{extract::State, response::Response};
use chancery_client::v1;
use http::StatusCode;

use super::{
    Context, agents,
    frame::{Frame, Tables},
    page,
};
use crate::{
    fields::Fields,
    pulse::Level,
    scan::Scanned,
    survey::{self, Survey},
    table::{Cell, Table},
    text::counted,
};

#[derive(Template)]
#[template(path = "owner.html")]
struct Owner {
    frame: Frame,
    name: String,
    /// Set if the owner is a tenant.
    tenant: Option<v1::Owner>,
    survey: Arc<Scanned<Survey>>,
    age: Option<String>,
    agents: Table,
}

pub(super) async fn all(State(context): State<Arc<Context>>, fields: Fields) -> Response {
    let owners = context.cluster.owners(fields.get("after"));
    let (frame, owners) = tokio::join!(context.frame("Owners"), owners);
    Tables::one(frame, "", owners.map(|owners| table(&owners, &fields)))
}

fn table(found: &v1::ListOwnersResponse, fields: &Fields) -> Table {
    let row = |owner: &v1::Owner| {
        let state = match owner.suspended {
            true => Cell::badge(Level::Fault, "suspended"),
            false => Cell::badge(Level::Well, "active"),
        };
        let state = match owner.tenant() {
            true => state.and(Cell::text("tenant")),
            false => state,
        };
        let description = Cell::faint(&owner.description);
        vec![Cell::owner(&owner.name), state, description]
    };
    let next = &found.next_page_token;
    let is_part = !next.is_empty() || !fields.get("after").is_empty();
    let loaded = counted(found.owners.len(), "owner", "owners");
    let note = is_part.then(|| format!("Sorting covers only the {loaded} that were loaded."));
    let next = (!next.is_empty()).then(|| fields.with(&[("after", next), ("sort-from", "")]));
    let rows = found.owners.iter().map(row);
    Table::new("Owners", &["Owner", "State", "Description"], rows)
        .if_empty("There are no owners. Add one with “chancery owner add”.")
        .paged(fields, "sort")
        .note(note)
        .next(next, "More owners")
}

pub(super) async fn one(State(context): State<Arc<Context>>, fields: Fields) -> Response {
    let name = fields.get("name");
    let frame = context.frame(name).await;
    let scan = |partial| survey::scan(context.cluster.clone(), name.to_owned(), partial);
    let (tenant, survey, agents) = tokio::join!(
        context.cluster.tenant(name),
        context.surveys.get(name.to_owned(), scan),
        agents::list(&context, &fields, name, frame.now),
    );
    let owner = Owner {
        age: survey.age(frame.now),
        frame,
        name: name.to_owned(),
        tenant,
        survey,
        agents: agents.map_or_else(Table::from, |table| table.without("Owners")),
    };
    page(StatusCode::OK, &owner)
}
