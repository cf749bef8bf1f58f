//! Call records and their summary, as they are printed.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use chancery_admin::time::Moment;
use chancery_client::v1;
use serde::Serialize;

use super::{details::DetailsView, notes::Notes};
use crate::output::Column;

pub const RECORD_COLUMNS: [Column; 10] = [
    ("time", "/time"),
    ("agent", "/agent"),
    ("for", "/on_behalf_of"),
    ("audience", "/audience"),
    ("method", "/method"),
    ("tool", "/tool"),
    ("outcome", "/outcome"),
    ("reason", "/reason"),
    ("calls", "/count"),
    ("token", "/token_id"),
];
/// The columns that follow those of a record with details.
pub const DETAIL_COLUMNS: [Column; 4] = [
    ("operations", "/action"),
    ("result", "/result"),
    ("model", "/usage/model"),
    ("cost", "/usage/cost_nanodollars"),
];
/// The columns of a search by details.
pub const ACTION_COLUMNS: [Column; 5] = [
    ("time", "/time"),
    ("agent", "/agent"),
    ("audience", "/audience"),
    ("operations", "/action"),
    ("result", "/result"),
];
pub const SUMMARY_COLUMNS: [Column; 8] = [
    ("agent", "/agent"),
    ("audience", "/audience"),
    ("tool", "/tool"),
    ("outcome", "/outcome"),
    ("reason", "/reason"),
    ("calls", "/count"),
    ("first", "/first"),
    ("last", "/last"),
];

#[derive(Serialize)]
pub struct RecordView {
    id: String,
    time: String,
    time_ms: u64,
    span_ms: u32,
    count: u32,
    /// The SPIFFE ID of the calling agent. Empty if the call had no valid token.
    agent: String,
    /// The token's subject if the token was delegated, and otherwise empty.
    pub on_behalf_of: String,
    subject: String,
    actors: Vec<String>,
    instance: u64,
    token_id: String,
    audience: String,
    method: String,
    tool: String,
    outcome: &'static str,
    reason: String,
    reporter: String,
    #[serde(flatten)]
    pub details: Option<DetailsView>,
}

impl RecordView {
    pub fn of(record: v1::DetailedRecord) -> Self {
        let token = record.token.unwrap_or_default();
        let calls = record.calls.unwrap_or_default();
        let (agent, on_behalf_of) = match token.actors.first() {
            Some(actor) => (actor.clone(), token.subject.clone()),
            None => (token.subject.clone(), String::new()),
        };
        Self {
            details: record.details.map(|it| DetailsView::of(it, &calls)),
            id: record.id,
            time: Moment::format(calls.time_ms),
            time_ms: calls.time_ms,
            span_ms: calls.span_ms,
            count: calls.count,
            agent,
            on_behalf_of,
            subject: token.subject,
            actors: token.actors,
            instance: token.instance,
            token_id: token.token_id,
            audience: token.audience,
            outcome: match calls.outcome() {
                v1::CallOutcome::Accepted => "accepted",
                v1::CallOutcome::Refused => "refused",
                v1::CallOutcome::Throttled => "throttled",
                v1::CallOutcome::Unspecified => "unknown",
            },
            method: calls.method,
            tool: calls.tool,
            reason: calls.reason,
            reporter: record.reporter,
        }
    }
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Group {
    agent: String,
    audience: String,
    tool: String,
    outcome: &'static str,
    reason: String,
}

#[derive(Default)]
pub struct Summary(BTreeMap<Group, GroupTotals>);

#[derive(Default)]
struct GroupTotals {
    count: u64,
    first_ms: Option<u64>,
    last_ms: u64,
    /// The operations that the group's tool does not name.
    operations: BTreeSet<String>,
    /// The subjects of its delegated calls.
    subjects: BTreeSet<String>,
}

#[derive(Serialize)]
pub struct GroupView {
    #[serde(flatten)]
    group: Group,
    count: u64,
    first: String,
    last: String,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub operations: BTreeSet<String>,
    /// The subject of the delegated calls, or how many subjects there were.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_behalf_of: Option<String>,
}

#[derive(Serialize)]
pub struct SummaryView<'a> {
    pub total: u64,
    /// The groups of calls, largest first.
    pub groups: Vec<GroupView>,
    #[serde(flatten)]
    notes: &'a Notes,
}

impl Summary {
    pub fn add(&mut self, record: v1::DetailedRecord) {
        let operations = record.details.iter().flat_map(|it| &it.operations);
        let mut names = BTreeSet::from_iter(operations.map(|it| it.name.clone()));
        let record = RecordView::of(record);
        names.remove(&record.tool);
        let group = Group {
            agent: record.agent,
            audience: record.audience,
            tool: record.tool,
            outcome: record.outcome,
            reason: record.reason,
        };
        let totals = self.0.entry(group).or_default();
        totals.operations.extend(names);
        totals
            .subjects
            .extend(Some(record.on_behalf_of).filter(|it| !it.is_empty()));
        totals.count += u64::from(record.count);
        totals.first_ms = Some(record.time_ms.min(totals.first_ms.unwrap_or(u64::MAX)));
        totals.last_ms = (record.time_ms.saturating_add(record.span_ms.into())).max(totals.last_ms);
    }

    pub fn view(self, notes: &Notes) -> SummaryView<'_> {
        let view = |(group, mut totals): (Group, GroupTotals)| GroupView {
            group,
            count: totals.count,
            first: Moment::format(totals.first_ms.unwrap_or(0)),
            last: Moment::format(totals.last_ms),
            operations: totals.operations,
            on_behalf_of: match totals.subjects.len() {
                0 | 1 => totals.subjects.pop_first(),
                count => Some(format!("{count} subjects")),
            },
        };
        let mut groups: Vec<_> = self.0.into_iter().map(view).collect();
        groups.sort_by_key(|group| Reverse(group.count));
        SummaryView {
            total: groups.iter().map(|group| group.count).sum(),
            groups,
            notes,
        }
    }
}
