//! The connections to outside APIs, and the gateways that hold their secrets.

use std::{collections::BTreeMap, sync::Arc};

use axum::{extract::State, response::Response};
use chancery_client::v1::{self, upstream::Credential};
use chancery_connection::{GatewayStatus, audience, provider::Kind};
use futures::future::join_all;

use super::{
    Context, accounts, calls,
    changes::sender,
    frame::{Frame, Tables},
};
use crate::{
    calls::Total,
    fields::Fields,
    grantees::{self, Granted},
    problem::Problem,
    pulse::Level,
    table::{Cell, Table},
    text::grouped,
};

const INTRODUCTION: &str = "A connection is an outside API whose secret only gateways can read. \
                            The counts are the calls that gateways reported in the last hour.";
const CONNECTION_HEADINGS: [&str; 7] = [
    "Connection",
    "Hosts",
    "Agents",
    "Calls",
    "Refused",
    "Sealing key",
    "Changed",
];
const GATEWAY_HEADINGS: [&str; 4] = ["Gateway", "Address", "State", "Sealing keys"];
const HTTPS_PORT: u32 = 443;

/// Each gateway's status, or the error from fetching it, by gateway name and address.
pub(crate) type Statuses = BTreeMap<(String, String), Result<GatewayStatus, String>>;

pub(super) async fn show(State(context): State<Arc<Context>>, fields: Fields) -> Response {
    let (frame, listed) = tokio::join!(context.frame("Connections"), context.cluster.connections());
    let listed = match listed {
        Ok(listed) => listed,
        Err(problem) => return Tables::one(frame, "", Err(problem)),
    };
    let ask = |_| ask_gateways(listed.gateways.clone());
    let key = format!("{:?}", listed.gateways);
    let (connections, statuses) = tokio::join!(
        connections(&context, &frame, &listed.connections),
        context.gateway_scans.get(key, ask),
    );
    let mut tables = vec![
        ("", connections.sorted(&fields, "sort")),
        (
            "Gateways",
            gateways(&listed, &statuses.value).note(statuses.age(frame.now)),
        ),
    ];
    if let Some(section) = accounts::section(&context, None, frame.now).await {
        tables.insert(1, section);
    }
    Tables::page(frame, INTRODUCTION, tables)
}

async fn ask_gateways(gateways: Vec<v1::Gateway>) -> Result<Statuses, Problem> {
    let requests = gateways.iter().flat_map(|gateway| {
        gateway.addresses.iter().map(move |address| async move {
            let status = GatewayStatus::fetch(gateway, address).await;
            ((gateway.name.clone(), address.clone()), status)
        })
    });
    let requests: Vec<_> = requests.collect();
    Ok(join_all(requests).await.into_iter().collect())
}

async fn connections(context: &Context, frame: &Frame, connections: &[v1::Connection]) -> Table {
    if connections.is_empty() {
        let text = "There are no connections. Add one with “chancery connection add”.";
        return Table::message(text.to_owned());
    }
    let find_agents = |partial| grantees::scan(context.cluster.clone(), partial);
    let (agents, scanned, changes) = tokio::join!(
        context.grantee_scans.get(String::new(), find_agents),
        context.calls(v1::ListCallsRequest::default()),
        changes(context, frame),
    );
    let row = |connection: &v1::Connection| {
        let spec = connection.spec.as_ref()?;
        let audience = audience(&spec.name);
        let total: Option<&Total> = scanned.value.audiences.get(&audience);
        let mcp = (!spec.mcp_path.is_empty()).then(|| format!("MCP at {}", spec.mcp_path));
        let change = changes.get(&connection.changed_revision);
        Some(vec![
            Cell::connection(&spec.name).line(mcp.unwrap_or_default()),
            hosts(spec),
            granted(agents.value.get(&spec.name), agents.is_complete),
            Cell::number_or(total.map(|total| total.calls), "none seen"),
            Cell::number_or(total.map(|total| total.refused), ""),
            sealing_key(connection),
            match change {
                Some(entry) => Cell::time(entry.log_time_ms / 1_000, frame.now)
                    .line(format!("by {}", sender(&entry.actor))),
                None => Cell::faint(format!("revision {}", grouped(connection.changed_revision))),
            },
        ])
    };
    let agents_note = match &agents.problem {
        Some(problem) => Some(format!("Agents may be missing. {}", problem.what)),
        None if agents.is_complete => agents.age(frame.now),
        None => Some("Reading the agents’ grants…".to_owned()),
    };
    let rows = connections.iter().filter_map(row);
    Table::new("Connections", &CONNECTION_HEADINGS, rows)
        .note(agents_note)
        .note(calls::caveats(&scanned, frame.now))
}

/// The latest changes of connections that the operator can read in the audit log, by revision.
async fn changes(context: &Context, frame: &Frame) -> BTreeMap<u64, v1::HistoryEntry> {
    if !frame.may_audit() {
        return BTreeMap::new();
    }
    let request = v1::ListHistoryRequest {
        command: "PUT_CONNECTION".to_owned(),
        page_size: 1_000,
        ..v1::ListHistoryRequest::default()
    };
    let page = context.cluster.history(request).await.unwrap_or_default();
    let entries = page.entries.into_iter();
    entries.map(|entry| (entry.revision, entry)).collect()
}

pub(super) fn sealing_key(connection: &v1::Connection) -> Cell {
    match &connection.secret {
        Some(secret) => Cell::text(&secret.key_id),
        None => Cell::faint("no stored secret"),
    }
}

/// Builds a table cell with the connection's hosts, and how requests to them carry the credential.
pub(super) fn hosts(spec: &v1::ConnectionSpec) -> Cell {
    let host = |upstream: &v1::Upstream| match upstream.port {
        HTTPS_PORT => Cell::text(&upstream.host),
        port => Cell::text(format!("{}:{port}", upstream.host)),
    };
    let groups = spec.upstreams.chunk_by(|a, b| a.credential == b.credential);
    groups.fold(Cell::default(), |cell, group| {
        let credential = group.first().and_then(|host| host.credential.as_ref());
        let names = Cell::list(group.iter().map(host));
        cell.and(names.line(placement(spec, credential)))
    })
}

fn placement(spec: &v1::ConnectionSpec, credential: Option<&Credential>) -> String {
    let value = match (&spec.provider, Kind::of(spec)) {
        (_, Some(Kind::Aws)) => return "signed with AWS Signature Version 4".to_owned(),
        (Some(_), _) => "TOKEN",
        (None, _) => "SECRET",
    };
    match credential {
        Some(Credential::Header(header)) => format!("{}: {}{value}", header.name, header.prefix),
        Some(Credential::BasicUser(user)) if user.is_empty() => "Basic authentication".to_owned(),
        Some(Credential::BasicUser(user)) => format!("Basic authentication as {user}"),
        Some(Credential::QueryParameter(name)) => format!("?{name}={value}"),
        None => "no secret".to_owned(),
    }
}

fn granted(granted: Option<&Granted>, is_complete: bool) -> Cell {
    let Some(Granted { count, named }) = granted else {
        return Cell::faint(if is_complete { "none" } else { "" });
    };
    let more = count.saturating_sub(named.len()) as u64;
    let more = (more > 0).then(|| Cell::faint(format!("and {} more", grouped(more))));
    Cell::list(named.iter().map(|id| Cell::principal(id)).chain(more)).unsorted()
}

fn gateways(listed: &v1::ListConnectionsResponse, statuses: &Statuses) -> Table {
    let mut rows = Vec::new();
    for gateway in &listed.gateways {
        for address in &gateway.addresses {
            let answer = statuses.get(&(gateway.name.clone(), address.clone()));
            let status = answer.and_then(|answer| answer.as_ref().ok());
            let key_ids = status.into_iter().flat_map(|status| &status.key_ids);
            rows.push(vec![
                Cell::text(&gateway.name),
                Cell::text(address),
                state(answer, &listed.connections),
                Cell::list(key_ids.map(Cell::text)),
            ]);
        }
    }
    Table::new("Gateways", &GATEWAY_HEADINGS, rows)
        .if_empty("There are no gateways. Add one with “chancery gateway add”.")
}

fn state(answer: Option<&Result<GatewayStatus, String>>, connections: &[v1::Connection]) -> Cell {
    let status = match answer {
        None => return Cell::faint("waiting for an answer…"),
        Some(Err(error)) => {
            return Cell::badge(Level::Warning, "unreachable")
                .line(format!("from this machine: {error}"));
        }
        Some(Ok(status)) => status,
    };
    let is_unusable =
        |it: &&v1::Connection| status.unusable_revisions.contains(&it.changed_revision);
    let unusable = connections.iter().filter(is_unusable);
    let unusable: Vec<_> = unusable
        .filter_map(|connection| Some(connection.spec.as_ref()?.name.as_str()))
        .collect();
    match (status.ready, unusable.is_empty()) {
        (false, _) => Cell::badge(Level::Fault, "not ready"),
        (true, true) => Cell::badge(Level::Well, "ready"),
        (true, false) => Cell::badge(Level::Fault, "cannot open secrets").line(unusable.join(", ")),
    }
}
