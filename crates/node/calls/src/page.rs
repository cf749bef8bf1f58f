//! The order of records, and the merging of several nodes' pages.
//!
//! A page holds every matching record from its query's position down to its page token. Every node
//! computes the same key for a record, so merged pages neither repeat nor skip one.

use std::{cmp::Reverse, collections::BTreeMap};

use chancery_wire::v1;
use prost::Message as _;

use crate::{Query, cursor::SILENT_PREFIX, record::is_pending};

/// The maximum number of gaps in a response. The newest are listed.
pub const MAX_GAPS: usize = 500;
const PAGE_BYTES: usize = 1 << 20;

/// Orders and identifies a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub time_ms: u64,
    pub batch: u128,
    /// The token's position in the report, and the call's position in the token: 16 bits each.
    pub position: u32,
}

impl Key {
    /// The lowest key at this time.
    pub(crate) const fn first_at(time_ms: u64) -> Self {
        Self {
            time_ms,
            batch: 0,
            position: 0,
        }
    }

    pub(crate) fn id(self) -> String {
        format!("{:032x}{:08x}", self.batch, self.position)
    }

    fn of_id(time_ms: u64, id: &str) -> Option<Self> {
        let (batch, position) = id.split_at_checked(32)?;
        Some(Self {
            time_ms,
            batch: u128::from_str_radix(batch, 16).ok()?,
            position: u32::from_str_radix(position, 16).ok()?,
        })
    }

    fn page_token(self, since_ms: u64) -> String {
        format!("{since_ms}.{}.{}", self.time_ms, self.id())
    }

    /// Parses a page token into the query's `since_ms` and the key below which the page starts.
    pub(crate) fn of_page_token(token: &str) -> Option<(u64, Self)> {
        let (since_ms, key) = token.split_once('.')?;
        let (time_ms, id) = key.split_once('.')?;
        let key = Self::of_id(time_ms.parse().ok()?, id)?;
        Some((since_ms.parse().ok()?, key))
    }
}

/// Builds a page from `records`, newest first. Stops when it is full, or at keys below `end`.
pub(crate) fn fill(
    query: &Query,
    records: impl Iterator<Item = (Key, v1::DetailedRecord)>,
    mut end: Option<Key>,
) -> v1::SearchCallsResponse {
    let mut page = v1::SearchCallsResponse::default();
    let (mut bytes, mut last) = (0, None);
    for (key, record) in records {
        if end.is_some_and(|end| key < end) {
            break;
        }
        if page.records.len() == query.page_size || bytes >= PAGE_BYTES {
            end = last;
            break;
        }
        bytes += record.encoded_len();
        last = Some(key);
        page.records.push(record);
    }
    if let Some(end) = end {
        page.next_page_token = end.page_token(query.request.since_ms);
    }
    page
}

/// Merges the pages that several nodes returned for `query`, without duplicates. After the last
/// merge, keep only the records that [`Query::matches`].
#[must_use]
pub fn merge(query: &Query, pages: Vec<v1::SearchCallsResponse>) -> v1::SearchCallsResponse {
    let (mut records, mut gaps, mut unanswered) = (BTreeMap::new(), Vec::new(), Vec::new());
    let mut end = None;
    for page in pages {
        end = end.max(Key::of_page_token(&page.next_page_token).map(|(_, key)| key));
        for record in page.records {
            let key = record
                .calls
                .as_ref()
                .and_then(|it| Key::of_id(it.time_ms, &record.id));
            if let Some(key) = key
                && !(is_pending(record.details.as_ref()) && records.contains_key(&key))
            {
                records.insert(key, record);
            }
        }
        gaps.extend(page.gaps);
        unanswered.extend(page.unanswered_nodes);
    }
    // A gap grows until it is stored, so its largest count is its latest.
    gaps.sort_by(|one, other| (&one.id, other.count).cmp(&(&other.id, one.count)));
    gaps.dedup_by(|gap, kept| event_of(gap) == event_of(kept));
    gaps.sort_by_key(|gap| Reverse(gap.time_ms));
    gaps.truncate(MAX_GAPS);
    unanswered.sort();
    unanswered.dedup();
    v1::SearchCallsResponse {
        gaps,
        unanswered_nodes: unanswered,
        ..fill(query, records.into_iter().rev(), end)
    }
}

/// Returns a key that is the same for all nodes' reports of one gap in the call log, so that the
/// gap is listed once. The ID of a gap for a silent reporter ends in a timestamp that differs
/// between nodes, so the key omits that timestamp.
fn event_of(gap: &v1::CallGap) -> &str {
    match gap.id.rsplit_once('-') {
        Some((process, _)) if process.starts_with(SILENT_PREFIX) => process,
        _ => &gap.id,
    }
}
