//! Reads the audit log, oldest entries first.

use std::{collections::BTreeMap, io, time::Duration};

use chancery_credential::Revision;
use chancery_storage::StateStore;

use super::{HistoryBounds, HistoryEntry, TABLE, part::Partition};
use crate::codec::{decode_amount, decode_history_entry};

const PAGE_ENTRIES: usize = 1_000;
const PAGE_BYTES: usize = 1 << 20;
/// Evicting one large entry can leave a class this far below its size limit.
const EVICTION_SLACK: u64 = 12 << 20;

/// A page of the audit log without the heads of the nodes' logs, oldest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardPage {
    /// The entries.
    pub entries: Vec<HistoryEntry>,
    /// Whether more entries follow.
    pub has_more: bool,
    /// Requested entries before this revision may have been evicted by the size limit.
    pub evicted_before: Option<Revision>,
    /// How long this node keeps entries.
    pub retention: Duration,
}

/// Reads the page that starts at `first`.
pub(crate) fn page_from(
    store: &StateStore,
    bounds: HistoryBounds,
    first: Revision,
) -> io::Result<ForwardPage> {
    // An entry that is applied during this read could hide an earlier one in another partition.
    let applied = store.applied().map_or(0, |applied| applied.index);
    let end = Revision(applied.saturating_add(1));
    let mut parts = Partition::all(store)?;
    parts.retain(|part| !part.has_heads());
    let mut next = BTreeMap::new();
    for part in &parts {
        next.extend(oldest(store, *part, first, end)?.map(|revision| (revision, *part)));
    }
    let (mut entries, mut bytes) = (Vec::new(), 0_usize);
    while entries.len() < PAGE_ENTRIES
        && bytes < PAGE_BYTES
        && let Some((revision, part)) = next.pop_first()
    {
        if let Some(value) = store.get(TABLE, &part.key(revision))? {
            bytes = bytes.saturating_add(value.len());
            entries.push(decode_history_entry(value)?);
        }
        let after = Revision(revision.0.saturating_add(1));
        next.extend(oldest(store, part, after, end)?.map(|revision| (revision, part)));
    }
    Ok(ForwardPage {
        entries,
        has_more: !next.is_empty(),
        evicted_before: evicted_before(store, bounds, &parts, first)?,
        retention: bounds.age,
    })
}

/// The revision of a partition's oldest entry in `[first, end)`.
fn oldest(
    store: &StateStore,
    part: Partition,
    first: Revision,
    end: Revision,
) -> io::Result<Option<Revision>> {
    if first >= end {
        return Ok(None);
    }
    let rows = store.first(TABLE, &part.key(first), &part.key(end), 1)?;
    Ok(rows.first().map(|row| Partition::revision(&row.key)))
}

/// Eviction leaves no marker. It affects the largest partitions of a full class, oldest entries
/// first, so such a partition is known to be complete only from its oldest entry on.
fn evicted_before(
    store: &StateStore,
    bounds: HistoryBounds,
    parts: &[Partition],
    first: Revision,
) -> io::Result<Option<Revision>> {
    let full = bounds.bytes - EVICTION_SLACK.min(bounds.bytes / 2);
    let mut before = None;
    for class in parts.chunk_by(|a, b| a.class == b.class) {
        let mut sizes = Vec::new();
        for part in class {
            let amount = store.get(TABLE, &part.amount_key())?;
            sizes.push(
                amount
                    .map(decode_amount)
                    .transpose()?
                    .unwrap_or_default()
                    .bytes,
            );
        }
        if sizes.iter().sum::<u64>() < full {
            continue;
        }
        let largest = sizes.iter().copied().max().unwrap_or(0);
        for (part, size) in class.iter().zip(sizes) {
            let earlier = || store.last(TABLE, &part.begin(), &part.key(first), 1, 1);
            if size >= largest / 2 && (first.0 == 0 || earlier()?.is_empty()) {
                before = before.max(oldest(store, *part, first, Revision(u64::MAX))?);
            }
        }
    }
    Ok(before.filter(|before| *before > first))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::history_fixture::TestHistory;

    #[test]
    fn pages_list_every_partition_in_order() {
        let bounds = HistoryBounds::default();
        let history = TestHistory::within(bounds);
        for _ in 0..40 {
            history.apply(&[1, 3, 2].map(|via| history.by_root(via, 20 << 10)));
        }
        let (mut listed, mut pages) = (vec![0], 0);
        loop {
            let first = Revision(listed.last().unwrap() + 1);
            let page = page_from(&history.store, bounds, first).unwrap();
            assert_eq!(page.evicted_before, None);
            listed.extend(page.entries.iter().map(|entry| entry.revision.0));
            pages += 1;
            if !page.has_more {
                break;
            }
        }
        assert!(pages > 1);
        assert_eq!(listed, Vec::from_iter(0..=120));
    }

    #[test]
    fn eviction_is_reported_only_to_a_reader_that_missed_entries() {
        let bounds = HistoryBounds {
            bytes: 1 << 20,
            ..HistoryBounds::default()
        };
        let history = TestHistory::within(bounds);
        for _ in 0..100 {
            history.apply(&[history.by_root(1, 20 << 10)]);
        }
        let from = |first| page_from(&history.store, bounds, Revision(first)).unwrap();
        assert_eq!(from(2).evicted_before, Some(from(2).entries[0].revision));
        assert_eq!(from(95).evicted_before, None);
    }
}
