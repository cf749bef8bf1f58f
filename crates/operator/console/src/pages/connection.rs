//! The page of one connection: where its credential comes from and goes, and its budgets.

use std::sync::Arc;

use axum::{extract::State, response::Response};
use chancery_client::v1;
use chancery_connection::audience;
use http::StatusCode;

use super::{
    Context, accounts,
    connections::{hosts, sealing_key},
    frame::{Nothing, Tables},
    page,
};
use crate::{
    fields::Fields,
    problem::Problem,
    table::{Cell, Table},
};

pub(super) async fn show(State(context): State<Arc<Context>>, fields: Fields) -> Response {
    let name = fields.get("name");
    let (frame, listed) = tokio::join!(context.frame(name), context.cluster.connections());
    let connections = match listed {
        Ok(listed) => listed.connections,
        Err(problem) => return page(StatusCode::BAD_GATEWAY, &Nothing { frame, problem }),
    };
    let mut specs = connections
        .iter()
        .filter_map(|connection| Some((connection, connection.spec.as_ref()?)));
    let Some((connection, spec)) = specs.find(|(_, spec)| spec.name == name) else {
        let what = format!("There is no connection “{name}”.");
        let problem = Problem::new(what, "The Connections page lists all of them.");
        return page(StatusCode::NOT_FOUND, &Nothing { frame, problem });
    };
    let row = vec![
        hosts(spec),
        sealing_key(connection),
        Cell::audience(&audience(name)),
    ];
    let mut tables = vec![
        (
            "",
            Table::new("Connection", &["Hosts", "Sealing key", "Calls"], [row]),
        ),
        ("Provider", provider(spec.provider.as_ref())),
        ("Budgets", context.budgets_at(name, &frame).await),
    ];
    if let Some(section) = accounts::section(&context, Some(name), frame.now).await {
        tables.insert(1, section);
    }
    Tables::page(frame, "", tables)
}

fn provider(provider: Option<&v1::Provider>) -> Table {
    let Some(v1::Provider { kind, settings }) = provider else {
        return Table::message("None. Gateways attach the stored secret itself.".to_owned());
    };
    let row = |it: &v1::ProviderSetting| vec![Cell::text(&it.name), Cell::text(&it.value)];
    let note = format!("Gateways get short-lived credentials from the provider “{kind}”.");
    Table::new(
        "Provider settings",
        &["Setting", "Value"],
        settings.iter().map(row),
    )
    .if_empty("")
    .note(Some(note))
}
