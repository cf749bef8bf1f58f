//! The exported tables. Users' queries depend on them: add columns, but never rename or remove one.

use std::{borrow::Cow, ops::Deref};

use chancery_client::v1;
use chancery_records::Found;

use self::Column::{Flag, Integer, List, Text, Time};
use crate::Log;

/// A column's type, with the function that takes its value from a record.
pub(crate) enum Column<R> {
    /// An empty text is null.
    Text(fn(&R) -> Cow<'_, str>),
    Integer(fn(&R) -> Option<u64>),
    /// Milliseconds since the Unix epoch; 0 is null.
    Time(fn(&R) -> u64),
    Flag(fn(&R) -> Option<bool>),
    List(fn(&R) -> Cow<'_, [String]>),
}

/// A row of a table.
pub(crate) trait Row: Sized + 'static {
    const TABLE: &'static str;
    const COLUMNS: &'static [(&'static str, Column<Self>)];

    /// The time that selects the row's partition.
    fn partition_ms(&self) -> u64;
}

pub(crate) struct Call {
    id: String,
    reporter: String,
    token: v1::CallToken,
    call: v1::CallCount,
    has_details: bool,
    details: v1::CallDetails,
    partition_ms: u64,
}

impl Call {
    /// A call from before `earliest_ms` goes into that time's partition.
    pub(crate) fn new(record: v1::DetailedRecord, earliest_ms: u64) -> Self {
        let call = record.calls.unwrap_or_default();
        Self {
            id: record.id,
            reporter: record.reporter,
            token: record.token.unwrap_or_default(),
            partition_ms: call.time_ms.max(earliest_ms),
            call,
            has_details: record.details.is_some(),
            details: record.details.unwrap_or_default(),
        }
    }

    const fn approval(&self) -> Option<&v1::CallApproval> {
        self.details.approval.as_ref()
    }

    fn usage(&self) -> Option<&v1::CallUsage> {
        self.details.usage.as_ref()
    }

    fn outcome(&self) -> &'static str {
        match self.call.outcome() {
            v1::CallOutcome::Accepted => "accepted",
            v1::CallOutcome::Refused => "refused",
            v1::CallOutcome::Throttled => "throttled",
            v1::CallOutcome::Unspecified => "unknown",
        }
    }

    fn duration_ms(&self) -> Option<u64> {
        (self.has_details && !self.details.is_pending).then_some(self.details.duration_ms.into())
    }

    fn operations(&self) -> Vec<String> {
        distinct(self.details.all_operations().map(|it| it.name.clone()))
    }

    fn resources(&self) -> Vec<String> {
        distinct(
            self.details
                .all_operations()
                .flat_map(|it| resources_of(it, str::to_owned)),
        )
    }

    /// Each operation with its own resources, such as `pulls.merge(repo=acme/app)`.
    fn summary(&self) -> String {
        let describe =
            |operation: &v1::CallOperation| match resources_of(operation, quoted).join(",") {
                resources if resources.is_empty() => operation.name.clone(),
                resources => format!("{}({resources})", operation.name),
            };
        let is_guess = |it: &v1::CallOperation| it.name != chancery_client::UNKNOWN_OPERATION;
        let probable = self.details.probable_operations.iter().map(|it| {
            format!(
                "{}{}",
                if is_guess(it) { "probably " } else { "" },
                describe(it)
            )
        });
        Vec::from_iter(self.details.operations.iter().map(describe).chain(probable)).join(" ")
    }
}

fn resources_of(operation: &v1::CallOperation, write: fn(&str) -> String) -> Vec<String> {
    let describe = |resource: &v1::CallResource| {
        let mark = if resource.is_inexact { "…" } else { "" };
        format!("{}={}{mark}", resource.name, write(&resource.value))
    };
    operation.resources.iter().map(describe).collect()
}

/// An agent chooses the values, and must not be able to imitate the text around them.
fn quoted(value: &str) -> String {
    match value.contains(|it: char| it.is_whitespace() || ",()\"…".contains(it)) {
        true => format!("{value:?}"),
        false => value.to_owned(),
    }
}

fn distinct(texts: impl Iterator<Item = String>) -> Vec<String> {
    let mut texts = Vec::from_iter(texts);
    texts.sort_unstable();
    texts.dedup();
    texts
}

fn text(text: &str) -> Cow<'_, str> {
    Cow::Borrowed(text)
}

fn list(texts: &[String]) -> Cow<'_, [String]> {
    Cow::Borrowed(texts)
}

fn nonzero(number: u64) -> Option<u64> {
    (number != 0).then_some(number)
}

impl Row for Call {
    const TABLE: &'static str = "calls";
    const COLUMNS: &'static [(&'static str, Column<Self>)] = &[
        ("id", Text(|it| text(&it.id))),
        ("time", Time(|it| it.call.time_ms)),
        ("count", Integer(|it| Some(it.call.count.into()))),
        ("span_ms", Integer(|it| Some(it.call.span_ms.into()))),
        (
            "agent",
            Text(|it| text(it.token.actors.first().unwrap_or(&it.token.subject))),
        ),
        ("subject", Text(|it| text(&it.token.subject))),
        ("actors", List(|it| list(&it.token.actors))),
        ("owners", List(|it| list(&it.details.owners))),
        ("instance", Integer(|it| nonzero(it.token.instance))),
        ("token_id", Text(|it| text(&it.token.token_id))),
        ("audience", Text(|it| text(&it.token.audience))),
        ("method", Text(|it| text(&it.call.method))),
        ("tool", Text(|it| text(&it.call.tool))),
        ("outcome", Text(|it| text(it.outcome()))),
        ("reason", Text(|it| text(&it.call.reason))),
        ("reporter", Text(|it| text(&it.reporter))),
        ("operations", List(|it| Cow::Owned(it.operations()))),
        ("resources", List(|it| Cow::Owned(it.resources()))),
        ("summary", Text(|it| Cow::Owned(it.summary()))),
        (
            "has_more_operations",
            Flag(|it| Some(it.details.has_more_operations)),
        ),
        (
            "is_change",
            Flag(|it| it.has_details.then_some(it.details.is_change)),
        ),
        ("is_pending", Flag(|it| Some(it.details.is_pending))),
        ("is_anonymous", Flag(|it| Some(it.details.is_anonymous))),
        (
            "approval_number",
            Integer(|it| it.approval().map(|it| it.number)),
        ),
        (
            "answered_by",
            Text(|it| text(it.approval().map_or("", |it| &it.answered_by))),
        ),
        ("host", Text(|it| text(&it.details.host))),
        ("path", Text(|it| text(&it.details.path))),
        ("status", Integer(|it| nonzero(it.details.status.into()))),
        ("error", Text(|it| text(&it.details.error))),
        ("duration_ms", Integer(Self::duration_ms)),
        (
            "model",
            Text(|it| text(it.usage().map_or("", |usage| usage.model.as_str()))),
        ),
        ("input_tokens", Integer(|it| Some(it.usage()?.input_tokens))),
        (
            "cached_tokens",
            Integer(|it| Some(it.usage()?.cached_tokens)),
        ),
        (
            "cache_write_tokens",
            Integer(|it| Some(it.usage()?.cache_write_tokens)),
        ),
        (
            "output_tokens",
            Integer(|it| Some(it.usage()?.output_tokens)),
        ),
        (
            "cost_nanodollars",
            Integer(|it| it.usage()?.cost_nanodollars),
        ),
        ("is_estimate", Flag(|it| Some(it.usage()?.is_estimate))),
        (
            "is_partly_priced",
            Flag(|it| Some(it.usage()?.is_partly_priced())),
        ),
        (
            "is_unclassified",
            Flag(|it| {
                it.has_details
                    .then(|| it.outcome() == "accepted" && it.details.is_unclassified())
            }),
        ),
    ];

    fn partition_ms(&self) -> u64 {
        self.partition_ms
    }
}

/// A record of the issuance log, and the name of its tenant (empty if it has none).
pub(crate) struct Mint {
    record: Found,
    pub tenant: String,
}

impl From<Found> for Mint {
    fn from(record: Found) -> Self {
        Self {
            record,
            tenant: String::new(),
        }
    }
}

impl Deref for Mint {
    type Target = Found;

    fn deref(&self) -> &Found {
        &self.record
    }
}

impl Row for Mint {
    const TABLE: &'static str = "mints";
    const COLUMNS: &'static [(&'static str, Column<Self>)] = &[
        ("id", Text(|it| Cow::Owned(it.id.to_string()))),
        ("time", Time(Self::partition_ms)),
        ("expires", Time(|it| it.expires_at.saturating_mul(1_000))),
        (
            "agent",
            Text(|it| text(it.actors.first().unwrap_or(&it.subject))),
        ),
        ("subject", Text(|it| text(&it.subject))),
        ("actors", List(|it| list(&it.actors))),
        ("owners", List(|it| list(&it.owners))),
        ("audience", Text(|it| text(&it.audience))),
        (
            "scope",
            Text(|it| text(it.scope.as_deref().unwrap_or_default())),
        ),
        (
            "scope_sha256",
            Text(|it| Cow::Owned(hex::encode(it.scope_sha256))),
        ),
        (
            "grant_audience",
            Text(|it| text(it.grant.as_deref().unwrap_or_default())),
        ),
        ("grant_sets", List(|it| list(&it.grant_sets))),
        (
            "ancestors",
            List(|it| it.ancestors.iter().map(ToString::to_string).collect()),
        ),
        ("key_thumbprint", Text(|it| Cow::Owned(it.key.to_string()))),
        (
            "network",
            Text(|it| it.network.iter().map(ToString::to_string).collect()),
        ),
        ("is_bound", Flag(|it| Some(it.bound))),
        ("node", Integer(|it| Some(it.node.0))),
        ("revision", Integer(|it| Some(it.revision.0))),
        ("tenant", Text(|it| text(&it.tenant))),
    ];

    fn partition_ms(&self) -> u64 {
        self.issued_at.saturating_mul(1_000)
    }
}

impl Row for v1::HistoryEntry {
    const TABLE: &'static str = "audit";
    const COLUMNS: &'static [(&'static str, Column<Self>)] = &[
        ("revision", Integer(|it| Some(it.revision))),
        ("time", Time(|it| it.log_time_ms)),
        ("actor", Text(|it| text(&it.actor))),
        ("key_thumbprint", Text(|it| text(&it.key_thumbprint))),
        ("node", Integer(|it| nonzero(it.via))),
        ("command", Text(|it| text(&it.command))),
        ("about", List(|it| list(&it.about))),
        ("details", Text(|it| text(&it.details))),
        ("reason", Text(|it| text(&it.reason))),
        ("succeeded", Flag(|it| Some(it.done))),
        ("rejection", Text(|it| text(&it.rejection))),
        ("rejection_message", Text(|it| text(&it.rejection_message))),
        ("decided_at", Integer(|it| Some(it.decided_at))),
    ];

    fn partition_ms(&self) -> u64 {
        self.log_time_ms
    }
}

/// Records that are missing, or may be. A zero or an empty text means unknown.
#[derive(Debug)]
pub(crate) struct Gap {
    pub log: Log,
    pub since_ms: u64,
    pub time_ms: u64,
    pub count: u64,
    pub origin: String,
    pub cause: String,
}

impl Gap {
    pub(crate) fn new(log: Log, since_ms: u64, time_ms: u64, cause: &str) -> Self {
        Self {
            log,
            since_ms,
            time_ms,
            count: 0,
            origin: String::new(),
            cause: cause.to_owned(),
        }
    }
}

impl Row for Gap {
    const TABLE: &'static str = "gaps";
    const COLUMNS: &'static [(&'static str, Column<Self>)] = &[
        ("log", Text(|it| text(it.log.name()))),
        ("time", Time(|it| it.time_ms)),
        ("since", Time(|it| it.since_ms)),
        ("count", Integer(|it| nonzero(it.count))),
        ("origin", Text(|it| text(&it.origin))),
        ("cause", Text(|it| text(&it.cause))),
    ];

    fn partition_ms(&self) -> u64 {
        self.time_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_documented<R: Row>() {
        let page = include_str!("../../../../docs/reference/export-tables.md");
        let mut sections = page.split("\n## ");
        let section = sections.find(|it| it.starts_with(R::TABLE)).unwrap();
        for (name, _) in R::COLUMNS {
            assert!(
                section.contains(&format!("`{name}`")),
                "{}.{name}",
                R::TABLE
            );
        }
    }

    #[test]
    fn a_value_cannot_imitate_another_operation() {
        assert_eq!(quoted("acme/app"), "acme/app");
        assert_eq!(
            quoted("C2) chat.delete(channel=\"C9"),
            r#""C2) chat.delete(channel=\"C9""#
        );
    }

    #[test]
    fn every_column_is_documented() {
        assert_documented::<Call>();
        assert_documented::<Mint>();
        assert_documented::<v1::HistoryEntry>();
        assert_documented::<Gap>();
    }
}
