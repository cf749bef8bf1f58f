//! Tests of the bounds of the audit log, and that pages show all of it while it grows.

use std::time::Duration;

use chancery_credential::Revision;

use super::{HistoryBounds, HistoryQuery, page};
use crate::codec::encode_history_entry;
use crate::tests::history_fixture::TestHistory;

const BOUND: u64 = 256 << 10;

const fn bounded(bytes: u64) -> HistoryBounds {
    HistoryBounds {
        bytes,
        age: Duration::from_secs(3_600),
    }
}

/// Fills a class with the smallest entries up to its bound.
fn full_of_small_entries() -> TestHistory {
    let history = TestHistory::within(bounded(BOUND));
    while history.bytes() < BOUND - (BOUND >> 5) {
        let small: Vec<_> = (0..64).map(|_| history.by_root(1, 0)).collect();
        history.apply(&small);
    }
    history
}

#[test]
fn small_old_entries_are_evicted_for_large_new_ones() {
    let history = full_of_small_entries();
    for batch in 0..40 {
        let large: Vec<_> = (0..16).map(|_| history.by_root(1, 16 << 10)).collect();
        let brought: usize = large
            .iter()
            .map(|entry| encode_history_entry(entry).len())
            .sum();
        let written = history.apply(&large);
        let bytes = history.bytes();
        assert!(
            bytes <= BOUND + brought as u64,
            "batch {batch}: {bytes} bytes"
        );
        // A deletion writes only the entry's key, which is smaller than the entry.
        let most = 2 * brought + usize::try_from(BOUND).unwrap();
        assert!(written < most, "batch {batch}: {written} bytes written");
    }
}

/// Entries above a bound that was lowered are removed, but not all at once.
#[test]
fn a_lowered_size_limit_is_reached_gradually() {
    let mut history = full_of_small_entries();
    for _ in 0..64 {
        let large: Vec<_> = (0..4).map(|_| history.by_root(2, 16 << 10)).collect();
        history.set_bounds(bounded(u64::MAX));
        history.apply(&large);
    }
    let before = history.bytes();
    history.set_bounds(bounded(BOUND));
    let mut steps = 0;
    while history.bytes() > BOUND {
        let at = history.bytes();
        history.apply(&[history.by_root(1, 0)]);
        let gone = at - history.bytes();
        assert!((1..512 << 10).contains(&gone), "{gone} bytes went of {at}");
        steps += 1;
    }
    assert!(steps > 5, "{steps} steps from {before} bytes");
}

/// The revisions on all pages, the newest first. `meanwhile` runs during the reads.
fn shown(history: &TestHistory, meanwhile: &dyn Fn()) -> Vec<Revision> {
    let mut query = HistoryQuery {
        most: 7,
        ..HistoryQuery::default()
    };
    let mut shown = Vec::new();
    loop {
        let goes_on = || {
            meanwhile();
            true
        };
        let page = page(&history.store, &query, &goes_on).unwrap();
        shown.extend(page.entries.iter().map(|entry| entry.revision));
        query.before = page.next;
        if page.next.is_none() {
            return shown;
        }
    }
}

fn all_up_to(newest: Revision) -> Vec<Revision> {
    (1..=newest.0).rev().map(Revision).collect()
}

/// Appends entries between the disk reads of a query, so that partitions which are read later have
/// newer entries than those read earlier.
#[test]
fn no_entry_is_left_out_or_shown_twice_while_others_are_applied() {
    let history = TestHistory::within(bounded(u64::MAX));
    let apply = || {
        let batch = [1, 3, 2].map(|via| history.by_root(via, 10));
        history.apply(&batch);
    };
    for _ in 0..40 {
        apply();
    }
    let newest = history.applied();
    assert_eq!(shown(&history, &apply), all_up_to(newest));
    assert!(history.applied() > newest, "others were applied");
}

/// Entries that are too large to be read ahead are shown all the same.
#[test]
fn large_entries_of_many_partitions_are_listed_in_order() {
    let history = TestHistory::within(bounded(u64::MAX));
    for _ in 0..2 {
        let batch: Vec<_> = (1..=100)
            .map(|via| history.by_root(via, 100 << 10))
            .collect();
        history.apply(&batch);
    }
    let all = all_up_to(history.applied());
    assert_eq!(all.len(), 200);
    assert_eq!(shown(&history, &|| {}), all);
}

#[test]
fn a_cancelled_read_stops_early() {
    let history = TestHistory::within(bounded(u64::MAX));
    let batch: Vec<_> = (0..100).map(|_| history.by_root(1, 10)).collect();
    history.apply(&batch);
    let asked = std::cell::Cell::new(0);
    let goes_soon = || {
        asked.set(asked.get() + 1);
        asked.get() < 10
    };
    // Nothing matches, so all entries would be examined.
    let query = HistoryQuery {
        command: Some("NONE".into()),
        most: 7,
        ..HistoryQuery::default()
    };
    let error = page(&history.store, &query, &goes_soon).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::Interrupted);
    assert_eq!(asked.get(), 10, "it ended at once");
}
