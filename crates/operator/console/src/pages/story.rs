//! The top of an agent's page: its changes, refusals and runs, with reads folded away.

use std::cmp::Reverse;

use chancery_client::api;
use chancery_connection::{
    AUDIENCE_PREFIX,
    digest::{Digest, Effect, Group, Totals, cost},
    operations::Api,
};

use super::{Context, changes::spoken};
use crate::{
    calls::{
        Calls,
        story::{self, Story},
    },
    fields::Fields,
    problem::Problem,
    pulse::Level,
    table::{Cell, Table, page_of},
    text::{grouped, href, span},
};

/// The number of rows on one page of each table.
const ROWS: usize = 10;

pub(super) struct StoryView {
    pub(super) problem: Option<Problem>,
    pub(super) warnings: Vec<String>,
    /// The run to which the tables are limited.
    pub(super) run: Option<u64>,
    /// The age of the oldest call that was read, or the duration of the selected run.
    pub(super) period: Option<String>,
    /// Whether the call log has been read.
    pub(super) is_complete: bool,
    pub(super) totals: Totals,
    pub(super) cost: String,
    /// How many calls are not fully known.
    pub(super) caveats: String,
    pub(super) changed: u64,
    pub(super) tried: String,
    /// Whether some calls have no details, so that they are not known to be reads.
    pub(super) has_unknown: bool,
    /// Whether the operator is paging through the reads.
    pub(super) shows_reads: bool,
    pub(super) changes: Table,
    pub(super) refusals: Table,
    pub(super) runs: Table,
    pub(super) reads: Table,
}

impl Context {
    /// Empty if they cannot be read. Operations then have no descriptions.
    pub(super) async fn connection_specs(&self) -> Vec<api::ConnectionSpec> {
        let listed = self.cluster.connections().await.ok().flatten();
        let connections = listed.unwrap_or_default().connections;
        connections.into_iter().filter_map(|it| it.spec).collect()
    }

    pub(super) async fn story_of(&self, id: &str, fields: &Fields, now: u64) -> StoryView {
        let scan = |partial| story::scan(self.cluster.clone(), id.to_owned(), partial);
        let (scanned, connections) = tokio::join!(
            self.story_scans.get(id.to_owned(), scan),
            self.connection_specs()
        );
        let (story, nothing) = (&scanned.value, Digest::default());
        let run: Option<u64> = fields.get("run").parse().ok();
        let shown = run.map_or(&story.all, |run| {
            story
                .runs
                .iter()
                .find(|it| it.0.0 == run)
                .map_or(&nothing, |it| it.1)
        });
        let mut warnings = story.warnings(now);
        warnings.extend(scanned.age(now));
        if !scanned.is_complete && scanned.problem.is_none() {
            warnings.push("Reading the call log…".to_owned());
        }
        let table = |label: &'static str, effects: &[Effect]| {
            let groups = Vec::from_iter(effects.iter().flat_map(|it| shown.groups(*it)));
            let (page, next) = page_of(groups, ROWS, fields, &label.to_lowercase());
            let rows = page
                .into_iter()
                .map(|(group, totals)| row(group, totals, &connections, now));
            Table::new(label, &["When", "Where", "What", "Calls", "Result"], rows)
                .next(next, "Earlier calls")
        };
        let end = run.map_or(now, |_| seconds(shown.totals.last_ms, now));
        let (changed, tried) = changes(shown);
        StoryView {
            changed,
            tried,
            problem: scanned.problem.clone(),
            warnings,
            run,
            is_complete: scanned.is_complete && scanned.problem.is_none(),
            period: (shown.totals.calls > 0).then(|| {
                span(
                    end.saturating_sub(seconds(shown.totals.first_ms, now))
                        .max(1),
                )
            }),
            totals: shown.totals,
            caveats: shown.totals.caveats().join("; "),
            cost: cost(shown.totals.nanodollars, shown.totals.unpriced),
            has_unknown: !shown.groups(Effect::Unknown).is_empty(),
            shows_reads: !fields.get("reads-from").is_empty(),
            changes: table("Changes", &[Effect::Change]),
            refusals: table("Refusals", &[Effect::Refusal]),
            reads: table("Reads", &[Effect::Read, Effect::Unknown]),
            runs: runs(story, id, fields, now),
        }
    }
}

/// The latest changes and refusals of all agents.
pub(super) fn latest(calls: &Calls, connections: &[api::ConnectionSpec], now: u64) -> Table {
    let mut groups = Vec::new();
    for (agent, digest) in &calls.callers {
        for effect in [Effect::Change, Effect::Refusal] {
            groups.extend(digest.groups(effect).into_iter().map(|it| (agent, it)));
        }
    }
    groups.sort_by_key(|(_, (_, totals))| Reverse(totals.last_ms));
    let more = (groups.len() > ROWS).then(|| "/calls".to_owned());
    let rows = groups
        .into_iter()
        .take(ROWS)
        .map(|(agent, (group, totals))| {
            let mut cells = row(group, totals, connections, now);
            cells.insert(1, Cell::principal(agent));
            cells
        });
    let headings = ["When", "Agent", "Where", "What", "Calls", "Result"];
    Table::new("Changes and refusals", &headings, rows).next(more, "All calls")
}

/// The number of changes that succeeded, and a note about any others.
fn changes(digest: &Digest) -> (u64, String) {
    let groups = digest.groups(Effect::Change).into_iter();
    let changed: u64 = groups
        .filter(|it| it.0.is_success)
        .map(|it| it.1.calls)
        .sum();
    match digest.totals.changes - changed {
        0 => (changed, String::new()),
        tried => (changed, format!("and {} tried", grouped(tried))),
    }
}

/// A reporter's clock may be ahead.
fn seconds(time_ms: u64, now: u64) -> u64 {
    (time_ms / 1_000).min(now)
}

/// The first sentence of the description of a call's first operation, if that is built in.
fn description(group: &Group, connections: &[api::ConnectionSpec]) -> Option<String> {
    let name = group.audience.strip_prefix(AUDIENCE_PREFIX)?;
    let api = Api::of(connections.iter().find(|it| it.name == name)?, "").ok()?;
    let definition = api.definition(group.action.split(['(', ' ']).next()?)?;
    definition.description.split(". ").next().map(str::to_owned)
}

fn row(group: &Group, totals: &Totals, connections: &[api::ConnectionSpec], now: u64) -> Vec<Cell> {
    let result = if group.result.starts_with("HTTP ") {
        group.result.clone()
    } else {
        spoken(&group.result)
    };
    vec![
        Cell::time(seconds(totals.last_ms, now), now),
        Cell::link(
            href("/calls", "audience", &group.audience),
            group.audience.trim_start_matches(AUDIENCE_PREFIX),
        ),
        Cell::code(&group.action).line(description(group, connections).unwrap_or_default()),
        Cell::number(totals.calls),
        match group.effect {
            Effect::Refusal => Cell::badge(Level::Fault, &result.replace("token", "credential")),
            Effect::Unknown => Cell::faint("accepted"),
            _ if group.is_success => Cell::text(result),
            _ => Cell::badge(Level::Warning, &result),
        },
    ]
}

fn runs(story: &Story, id: &str, fields: &Fields, now: u64) -> Table {
    let mut runs = Vec::from_iter(&story.runs);
    runs.sort_by_key(|it| Reverse(it.1.totals.last_ms));
    let (page, next) = page_of(runs, ROWS, fields, "runs");
    let rows = page.into_iter().map(|((number, agent), digest)| {
        let totals = &digest.totals;
        let (changed, tried) = changes(digest);
        let link = Cell::link(
            format!("{}&run={number}", href("/agent", "id", id)),
            &format!("Run {number}"),
        );
        vec![
            if agent == id {
                link
            } else {
                link.and(Cell::faint("of")).and(Cell::principal(agent))
            },
            Cell::time(seconds(totals.first_ms, now), now),
            Cell::time(seconds(totals.last_ms, now), now),
            Cell::number(totals.calls),
            Cell::number(changed).line(tried),
            Cell::number(totals.refused),
            Cell::quantity(
                totals.nanodollars,
                cost(totals.nanodollars, totals.unpriced),
            ),
        ]
    });
    Table::new(
        "Runs",
        &[
            "Run",
            "First call",
            "Last call",
            "Calls",
            "Changes",
            "Refused",
            "Cost",
        ],
        rows,
    )
    .next(next, "Earlier runs")
}
