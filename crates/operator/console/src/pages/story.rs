//! What an agent or one of its runs did: its changes, refusals and runs, with reads folded away.

use std::{cmp::Reverse, sync::Arc};

use chancery_admin::connection::Registry;
use chancery_client::v1;
use chancery_connection::{
    AUDIENCE_PREFIX,
    digest::{Digest, Effect, Group, Totals, cost},
    operations::Api,
};

use super::{Context, changes::spoken, frame::Frame, runs};
use crate::{
    calls::{
        Calls,
        story::{self, Story},
    },
    fields::Fields,
    offer::{self, Remedy},
    problem::Problem,
    pulse::Level,
    scan::Scanned,
    table::{Cell, Table, page_of},
    text::{grouped, href, span},
};

/// The number of rows on one page of each table.
pub(super) const ROWS: usize = 10;

pub(super) struct StoryView {
    pub(super) problem: Option<Problem>,
    pub(super) warnings: Vec<String>,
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
    /// The last week of an agent, or of all if `id` is empty.
    pub(super) async fn story(&self, id: &str) -> Arc<Scanned<Story>> {
        let scan = |partial| story::scan(self.cluster.clone(), id.to_owned(), partial);
        self.story_scans.get(id.to_owned(), scan).await
    }

    /// The story of an agent that holds the grants `held`.
    pub(super) async fn story_of(
        &self,
        id: &str,
        held: &[v1::Grant],
        fields: &Fields,
        frame: &Frame,
    ) -> StoryView {
        let (scanned, connections, mut local) =
            tokio::join!(self.story(id), self.cluster.registry(), self.local_runs());
        local.retain(|it| it.agent == id);
        let now = frame.now;
        let (story, nothing) = (&scanned.value, Digest::default());
        let run: Option<u64> = fields.get("run").parse().ok();
        let shown = run.map_or(&story.all, |run| {
            story
                .runs
                .iter()
                .find(|it| it.0.0 == run)
                .map_or(&nothing, |it| it.1)
        });
        let with_offer = |group: &Group, result: Cell| {
            let is_refusal = group.effect == Effect::Refusal;
            let reason = if is_refusal {
                group.result.as_str()
            } else {
                ""
            };
            let key = [group.audience.as_str(), &group.action, reason].map(str::to_owned);
            let record = story.samples.get(&key);
            if let Some(record) = record.filter(|_| group.is_success && !is_refusal) {
                let link = offer::link(record, &connections);
                return result.and(link.map_or_else(Cell::default, |it| Cell::link(it.0, it.1)));
            }
            match record.and_then(|it| offer::remedy(it, &connections, (id, held), now)) {
                Some(Remedy::Granted) => result.line("allowed since"),
                Some(Remedy::Grant(grant)) if frame.may_register() => {
                    let query = [
                        ("action", "allow"),
                        ("agent", id),
                        ("grant", grant.as_str()),
                    ];
                    let query = Fields::default().with(&query);
                    result.and(Cell::button(format!("/order{query}"), "Allow"))
                }
                Some(Remedy::Grant(grant)) => {
                    result.line("needs the grant").and(Cell::code(&grant))
                }
                None if offer::lacks_grant(reason) => result.line("no exact grant is known"),
                None => result,
            }
        };
        let table = |label: &'static str, effects: &[Effect]| {
            let groups = Vec::from_iter(effects.iter().flat_map(|it| shown.groups(*it)));
            let (page, next) = page_of(groups, ROWS, fields, &label.to_lowercase());
            let rows = page.into_iter().map(|(group, totals)| {
                let mut cells = row(group, totals, &connections, now);
                cells.push(with_offer(group, result(group)));
                cells
            });
            Table::new(label, &["When", "Where", "What", "Calls", "Result"], rows)
                .next(next, "Earlier calls")
        };
        let end = run.map_or(now, |_| seconds(shown.totals.last_ms, now));
        let (changed, tried) = changes(shown);
        StoryView {
            changed,
            tried,
            problem: scanned.problem.clone(),
            warnings: warnings(&scanned, now),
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
            runs: runs::table(story, &local, fields, now),
        }
    }
}

/// A sentence for each reason why calls may be missing or out of date.
pub(super) fn warnings(scanned: &Scanned<Story>, now: u64) -> Vec<String> {
    let mut warnings = scanned.value.warnings(now);
    warnings.extend(scanned.age(now));
    if !scanned.is_complete && scanned.problem.is_none() {
        warnings.push("Reading the call log…".to_owned());
    }
    warnings
}

/// The latest changes and refusals of all agents.
pub(super) fn latest(calls: &Calls, connections: &Registry, now: u64) -> Table {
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
            cells.push(result(group));
            cells
        });
    let headings = ["When", "Agent", "Where", "What", "Calls", "Result"];
    Table::new("Changes and refusals", &headings, rows).next(more, "All calls")
}

/// The number of changes that succeeded, and a note about any others.
pub(super) fn changes(digest: &Digest) -> (u64, String) {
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
pub(super) fn seconds(time_ms: u64, now: u64) -> u64 {
    (time_ms / 1_000).min(now)
}

/// The first sentence of the description of a call's first operation, if that is built in.
fn description(group: &Group, connections: &Registry) -> Option<String> {
    let name = group.audience.strip_prefix(AUDIENCE_PREFIX)?;
    let api = Api::of(connections.spec(name).ok()?, "").ok()?;
    let definition = api.definition(group.action.split(['(', ' ']).next()?)?;
    definition.description.split(". ").next().map(str::to_owned)
}

fn row(group: &Group, totals: &Totals, connections: &Registry, now: u64) -> Vec<Cell> {
    vec![
        Cell::time(seconds(totals.last_ms, now), now),
        Cell::link(
            href("/calls", "audience", &group.audience),
            group.audience.trim_start_matches(AUDIENCE_PREFIX),
        ),
        Cell::code(&group.action).line(description(group, connections).unwrap_or_default()),
        Cell::number(totals.calls),
    ]
}

fn result(group: &Group) -> Cell {
    let result = match group.has_status {
        true => group.result.clone(),
        false => spoken(&group.result),
    };
    match group.effect {
        Effect::Refusal => Cell::badge(Level::Fault, &result.replace("token", "credential")),
        Effect::Unknown => Cell::faint("accepted"),
        _ if group.is_success => Cell::text(result),
        _ => Cell::badge(Level::Warning, &result),
    }
}
