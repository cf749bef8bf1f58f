//! The list of nodes, from the statuses that the console polls.

use std::sync::Arc;

use axum::{extract::State, response::Response};
use chancery_client::v1::{self, node::Standing};

use super::{Context, frame::Tables};
use crate::{
    fields::Fields,
    pulse::{Asked, Level, SILENT_MS},
    table::{Badge, Cell, Table},
    text::grouped,
};

const HEADINGS: [&str; 8] = [
    "Node",
    "State",
    "Role",
    "Address",
    "Version",
    "Entries behind",
    "Clock offset",
    "Memory",
];

pub(super) async fn show(State(context): State<Arc<Context>>, fields: Fields) -> Response {
    let (frame, beat) = tokio::join!(context.frame("Nodes"), context.pulse.beat());
    let asked = beat.as_ref().map_or(&[][..], |beat| &beat.asked);
    // Only the leader knows how far behind the other nodes are.
    let answers = asked.iter().filter_map(|node| node.status.as_ref());
    let best =
        answers.max_by_key(|status| (status.term, status.leader == status.node, status.revision));
    let Some(best) = best else {
        let table = Table::message("No node in your profile answers.".to_owned());
        return Tables::one(frame, "", Ok(table));
    };
    let members = (best.nodes.iter()).filter(|node| node.standing() != Standing::Removed);
    let rows = members.map(|node| row(node, best, asked));
    let table = Table::new("Nodes", &HEADINGS, rows).sorted(&fields, "sort");
    let introduction = format!(
        "{} Cluster version {}, term {}, revision {}.",
        frame.nodes.sentence(),
        best.cluster_version,
        grouped(best.term),
        grouped(best.revision),
    );
    Tables::one(frame, introduction, Ok(table))
}

fn row(node: &v1::Node, cluster: &v1::StatusResponse, asked: &[Asked]) -> Vec<Cell> {
    let mut answers = asked.iter().filter_map(|poll| poll.status.as_ref());
    let own = answers.find(|status| status.node == node.number);
    let is_polled = asked.iter().any(|poll| poll.endpoint == node.api_address);
    let role = match node.standing() {
        _ if cluster.leader == node.number => "leader",
        _ if node.check_only => "check-only",
        Standing::Voter => "voter",
        Standing::Learner => "learner",
        _ => "joining",
    };
    let unknown = || Cell::faint("unknown");
    let offset = |ms: i64| Cell::quantity(ms.unsigned_abs(), format!("{ms} ms"));
    let memory = |bytes: u64| Cell::quantity(bytes, format!("{} MiB", grouped(bytes >> 20)));
    vec![
        Cell::text(&node.name),
        Cell::badges(state(node, own, is_polled)),
        Cell::text(role),
        Cell::text(&node.api_address),
        own.map_or_else(unknown, |status| Cell::text(&status.version)),
        (node.lag.or(own.map(|status| status.behind))).map_or_else(unknown, Cell::number),
        node.clock_ahead_ms.map_or_else(unknown, offset),
        own.map_or_else(unknown, |status| memory(status.resident_bytes)),
    ]
}

/// The node's health badges. `own` is its self-reported status, and `is_polled` says whether the
/// console polls it directly.
fn state(node: &v1::Node, own: Option<&v1::StatusResponse>, is_polled: bool) -> Vec<Badge> {
    let health = match (own, node.heard_ms) {
        (Some(status), _) if status.fresh => (Level::Well, "up"),
        (Some(_), _) => (Level::Fault, "not serving"),
        (None, _) if is_polled => (Level::Fault, "unreachable"),
        (None, Some(heard)) if heard > SILENT_MS => (Level::Fault, "unreachable"),
        (None, Some(_)) => (Level::Well, "up"),
        (None, None) => (Level::Warning, "unknown"),
    };
    let mut badges = vec![Badge::new(health.0, health.1)];
    for (applies, text) in [
        (node.barred, "quarantined"),
        (node.retiring, "being removed"),
        (node.sending.is_some(), "receiving a snapshot"),
        (own.is_some_and(|status| status.draining), "draining"),
        (
            own.is_some_and(|status| status.records_behind),
            "issuance log lags",
        ),
    ] {
        badges.extend(applies.then(|| Badge::new(Level::Warning, text)));
    }
    badges
}
