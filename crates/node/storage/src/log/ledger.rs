//! The log in memory: its extent, its newest entries and the vote.

use std::{collections::VecDeque, ops::Range};

use bytes::Bytes;

use crate::{Error, Result};

/// The limits above which flushed entries are dropped from memory. Followers and the state machine
/// read the newest entries next.
const TAIL_BYTES: usize = 8 << 20;
const TAIL_ENTRIES: usize = 16 * 1024;

/// The last entry that was purged from the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Purged {
    /// Its index.
    pub index: u64,
    /// Its log id, as the caller encoded it.
    pub log_id: Bytes,
}

/// Entries by index.
pub(super) type Entries = Vec<(u64, Bytes)>;

/// The log as its readers see it, which can be ahead of the disk.
///
/// Invariants: `first <= next`; the tail is the entries `[next - tail.len(), next)`; every other
/// entry is on the disk (only flushed entries are dropped from the tail).
pub(super) struct Ledger {
    first: u64,
    next: u64,
    tail: VecDeque<Bytes>,
    tail_bytes: usize,
    /// The number of truncations and purges so far.
    cuts: u64,
    pub(super) purged: Option<Purged>,
    pub(super) vote: Option<Bytes>,
    pub(super) committed: Option<Bytes>,
}

/// How to answer a read: entries to read from the disk, followed by entries from memory.
pub(super) struct ReadSources {
    pub(super) disk: Range<u64>,
    pub(super) tail: Entries,
    /// The count of truncations and purges when the read was planned, to detect a concurrent one.
    pub(super) cuts: u64,
}

impl Ledger {
    /// The ledger of a log whose entries `[first, next)` are all on the disk.
    pub(super) fn new(first: u64, next: u64, purged: Option<Purged>) -> Self {
        Self {
            first,
            next,
            tail: VecDeque::new(),
            tail_bytes: 0,
            cuts: 0,
            purged,
            vote: None,
            committed: None,
        }
    }

    /// First and last index, if there is an entry.
    pub(super) fn extent(&self) -> Option<(u64, u64)> {
        (self.first < self.next).then(|| (self.first, self.next.saturating_sub(1)))
    }

    /// The index with which the next append must begin; `None` when any index will do.
    fn expected(&self) -> Option<u64> {
        match (self.extent(), &self.purged) {
            (None, None) => None,
            _ => Some(self.next),
        }
    }

    /// Appends consecutive entries. Nothing changes when they are not consecutive.
    pub(super) fn append(&mut self, entries: &[(u64, Bytes)]) -> Result<()> {
        let Some((start, _)) = entries.first() else {
            return Ok(());
        };
        let mut expected = self.expected().unwrap_or(*start);
        for (index, _) in entries {
            // Also reject `u64::MAX`, because the next index would overflow.
            if *index != expected || *index == u64::MAX {
                return Err(Error::NotConsecutive {
                    expected,
                    found: *index,
                });
            }
            expected += 1;
        }
        if self.extent().is_none() {
            self.first = *start;
        }
        self.next = expected;
        for (_, entry) in entries {
            self.tail_bytes += entry.len();
            self.tail.push_back(entry.clone());
        }
        Ok(())
    }

    /// Removes the entry `from` and all after it. Returns the range that was removed, which
    /// excludes purged entries.
    pub(super) fn truncate(&mut self, from: u64) -> Range<u64> {
        let from = from.clamp(self.first, self.next);
        let cut = from..self.next;
        self.cuts += 1;
        while self.next > from {
            self.next -= 1;
            if let Some(entry) = self.tail.pop_back() {
                self.tail_bytes -= entry.len();
            } else {
                self.next = from;
            }
        }
        cut
    }

    /// Removes all entries through `through`. Returns the first index that was removed, or `None`
    /// when they were purged before.
    pub(super) fn purge(&mut self, through: u64, log_id: Bytes) -> Result<Option<u64>> {
        if self
            .purged
            .as_ref()
            .is_some_and(|purged| purged.index >= through)
        {
            return Ok(None);
        }
        let Some(first) = through.checked_add(1) else {
            return Err(Error::NotConsecutive {
                expected: self.next,
                found: through,
            });
        };
        let tail_first = self.tail_first();
        for _ in tail_first..first {
            let Some(entry) = self.tail.pop_front() else {
                break;
            };
            self.tail_bytes -= entry.len();
        }
        self.cuts += 1;
        self.purged = Some(Purged {
            index: through,
            log_id,
        });
        let removed_from = self.first;
        self.first = self.first.max(first);
        self.next = self.next.max(self.first);
        Ok(Some(removed_from))
    }

    /// Drops the oldest flushed entries from memory while the tail exceeds its limits.
    pub(super) fn evict(&mut self, flushed: Option<u64>) {
        while self.tail_bytes > TAIL_BYTES || self.tail.len() > TAIL_ENTRIES {
            if flushed < Some(self.tail_first()) {
                return;
            }
            let Some(entry) = self.tail.pop_front() else {
                return;
            };
            self.tail_bytes -= entry.len();
        }
    }

    /// The number of truncations and purges. An entry that is missing on the disk although this
    /// number has not changed was lost.
    pub(super) fn cuts(&self) -> u64 {
        self.cuts
    }

    fn tail_first(&self) -> u64 {
        self.next.saturating_sub(self.tail.len() as u64)
    }

    /// Plans a read of `range`. Takes entries from the tail until `max_bytes` are reached, but at
    /// least one.
    pub(super) fn plan(&self, range: &Range<u64>, max_bytes: usize) -> ReadSources {
        let start = range.start.max(self.first);
        let end = range.end.min(self.next).max(start);
        let from_tail = self.tail_first().clamp(start, end);
        let skipped = usize::try_from(from_tail - self.tail_first().min(from_tail));
        let mut bytes = 0;
        let tail = (from_tail..end)
            .zip(self.tail.iter().skip(skipped.unwrap_or(usize::MAX)))
            .take_while(|(_, entry)| {
                let taken = bytes == 0 || bytes + entry.len() <= max_bytes;
                bytes += entry.len().max(1);
                taken
            })
            .map(|(index, entry)| (index, entry.clone()))
            .collect();
        ReadSources {
            disk: start..from_tail,
            tail,
            cuts: self.cuts,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(range: Range<u64>, size: usize) -> Entries {
        range
            .map(|index| (index, Bytes::from(vec![index as u8; size])))
            .collect()
    }

    fn indexes(plan: &ReadSources) -> Vec<u64> {
        plan.tail.iter().map(|(index, _)| *index).collect()
    }

    #[test]
    fn a_gap_or_overlap_in_appended_entries_is_rejected_without_changes() {
        let mut ledger = Ledger::new(0, 0, None);
        ledger.append(&entries(5..8, 1)).unwrap();
        assert!(matches!(
            ledger.append(&entries(9..10, 1)),
            Err(Error::NotConsecutive {
                expected: 8,
                found: 9
            })
        ));
        assert!(ledger.append(&entries(7..9, 1)).is_err());
        let gap = [(8, Bytes::new()), (10, Bytes::new())];
        assert!(ledger.append(&gap).is_err());
        assert_eq!(ledger.extent(), Some((5, 7)));
    }

    #[test]
    fn only_flushed_entries_are_evicted_when_the_tail_is_too_large() {
        let mut ledger = Ledger::new(0, 0, None);
        ledger.append(&entries(0..20, 1 << 20)).unwrap();
        ledger.evict(None);
        assert_eq!(ledger.plan(&(0..20), usize::MAX).disk, 0..0);
        ledger.evict(Some(3));
        assert_eq!(ledger.plan(&(0..20), usize::MAX).disk, 0..4);
        ledger.evict(Some(19));
        assert_eq!(ledger.plan(&(0..20), usize::MAX).disk, 0..12);
        assert_eq!(indexes(&ledger.plan(&(14..16), usize::MAX)), vec![14, 15]);
    }

    #[test]
    fn a_read_is_bounded_but_never_empty() {
        let mut ledger = Ledger::new(0, 0, None);
        ledger.append(&entries(0..4, 10)).unwrap();
        assert_eq!(indexes(&ledger.plan(&(0..4), 0)), vec![0]);
        assert_eq!(indexes(&ledger.plan(&(1..4), 25)), vec![1, 2]);
        assert!(indexes(&ledger.plan(&(4..9), 25)).is_empty());
        let backwards = Range { start: 3, end: 1 };
        assert!(indexes(&ledger.plan(&backwards, 25)).is_empty());
    }

    #[test]
    fn truncation_can_reach_below_the_cached_tail_and_a_purge_beyond_the_end() {
        let mut ledger = Ledger::new(3, 10, None);
        ledger.append(&entries(10..12, 1)).unwrap();
        assert_eq!(ledger.truncate(6), 6..12);
        assert_eq!(ledger.extent(), Some((3, 5)));
        ledger.append(&entries(6..8, 1)).unwrap();
        assert_eq!(ledger.plan(&(0..100), usize::MAX).disk, 3..6);

        assert_eq!(ledger.purge(20, Bytes::new()).unwrap(), Some(3));
        assert_eq!(ledger.purge(20, Bytes::new()).unwrap(), None);
        assert_eq!(ledger.extent(), None);
        assert!(ledger.append(&entries(8..9, 1)).is_err());
        ledger.append(&entries(21..22, 1)).unwrap();
        assert_eq!(ledger.truncate(7), 21..22, "never within what was purged");
        assert_eq!(ledger.extent(), None);
    }
}
