//! Reads the audit log, newest entries first.

use std::{collections::VecDeque, io};

use bytes::Bytes;
use chancery_credential::{NodeNumber, Revision};
use chancery_storage::{Row, StateStore};

use super::{HistoryEntry, TABLE, named::RESUMES, part::Partition};
use crate::codec::decode_history_entry;

/// Entries of a partition that are read at once.
const READ_AT_ONCE: usize = 32;
/// The total read-ahead budget, divided equally among the partitions. If an entry exceeds its
/// partition's share, only its key is buffered.
const READ_AHEAD_BYTES: usize = 8 << 20;
/// The most entries that are examined for one page, so that a query without matches does not read
/// the whole audit log at once.
const MAX_EXAMINED: usize = 20_000;
/// The bytes of examined entries after which a page ends, because commands may be large.
const MAX_EXAMINED_BYTES: usize = 64 << 20;
/// The bytes of matching entries after which a page ends, because commands may be large.
const PAGE_BYTES: usize = 1 << 20;
/// The names of the commands that commit the heads of a node's logs.
const HEADS: [&str; 2] = ["NOTE_RECORDS", "NOTE_CALLS"];

/// A query of the audit log. An entry matches when it meets all conditions that are given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryQuery {
    /// The actor, as [`Actor`](chancery_authority::Actor) is displayed: `operator:root`.
    pub actor: Option<String>,
    /// What the command is about, as in [`Command::about`](chancery_authority::Command::about),
    /// such as `agent:<SPIFFE ID>`, or as in [`HistoryEntry::named`].
    pub about: Option<String>,
    /// The node that authenticated the actor.
    pub via: Option<NodeNumber>,
    /// The name of the command, as in [`Command::name`](chancery_authority::Command::name).
    /// The heads of logs, which come every minute, match only their own name. `RESUME` also
    /// matches other commands that lift a suspension.
    pub command: Option<String>,
    /// The earliest time of an entry, as in [`HistoryEntry::time_ms`].
    pub since_ms: u64,
    /// The latest time of an entry; `None` for no limit.
    pub until_ms: Option<u64>,
    /// Only entries before this revision: [`HistoryPage::next`] of the page before.
    pub before: Option<Revision>,
    /// The maximum number of entries on the page.
    pub most: usize,
}

/// A page of the audit log, the newest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryPage {
    /// The entries that match.
    pub entries: Vec<HistoryEntry>,
    /// The value of [`HistoryQuery::before`] for the next page; `None` when there are no more
    /// entries. A page may be short, or empty, without being the last.
    pub next: Option<Revision>,
}

/// Reads a page. `is_awaited` is called before each read of the disk and for each entry, and ends
/// the read when it returns false.
///
/// # Errors
/// A disk I/O error, or an entry that cannot be read; [`io::ErrorKind::Interrupted`] when
/// `is_awaited` returned false.
pub(crate) fn page(
    store: &StateStore,
    query: &HistoryQuery,
    is_awaited: &dyn Fn() -> bool,
) -> io::Result<HistoryPage> {
    // Entries that are applied during this read would be in some partitions and not in others. They
    // are left to later queries, so that no page continues below an entry that it did not show.
    let applied = store.applied().map_or(0, |applied| applied.index);
    let after = Revision(applied.saturating_add(1));
    let before = query.before.map_or(after, |before| before.min(after));
    let of_heads = query
        .command
        .as_deref()
        .is_some_and(|it| HEADS.contains(&it));
    let mut parts = Partitions::new(store, before, of_heads, is_awaited)?;
    let mut page = HistoryPage {
        entries: Vec::new(),
        next: None,
    };
    let (mut bytes, mut examined) = (0_usize, 0_usize);
    for _ in 0..MAX_EXAMINED {
        // Timestamps increase with revisions, unless clocks were wrong for a while, so allow some
        // slack before stopping.
        let newest = parts.newest()?;
        let Some((entry, size)) = newest
            .filter(|(entry, _)| entry.time_ms().saturating_add(slack_ms(entry)) >= query.since_ms)
        else {
            page.next = None;
            return Ok(page);
        };
        page.next = Some(entry.revision);
        examined = examined.saturating_add(size);
        if query.matches(&entry) {
            page.entries.push(entry);
            bytes = bytes.saturating_add(size);
        }
        let is_full = page.entries.len() >= query.most || bytes >= PAGE_BYTES;
        if is_full || examined >= MAX_EXAMINED_BYTES {
            break;
        }
    }
    Ok(page)
}

/// By how much the timestamp of an earlier entry can exceed this entry's. It is zero if log time
/// equals the wall clock.
const fn slack_ms(entry: &HistoryEntry) -> u64 {
    const DAY_MS: u64 = 24 * 3_600 * 1_000;
    if entry.ahead_ms == 0 { 0 } else { DAY_MS }
}

impl HistoryQuery {
    fn matches(&self, entry: &HistoryEntry) -> bool {
        let is = |wanted: &Option<String>, found: &dyn Fn(&str) -> bool| {
            wanted.as_deref().is_none_or(found)
        };
        let resumed = || (entry.named.iter()).filter_map(|named| named.strip_prefix(RESUMES));
        entry.time_ms() >= self.since_ms
            && self.until_ms.is_none_or(|until| entry.time_ms() <= until)
            && self.via.is_none_or(|via| entry.meta.via == via)
            && is(&self.actor, &|actor| entry.meta.actor.to_string() == actor)
            && is(&self.command, &|name| {
                entry.command.name() == name || name == RESUMES.trim() && resumed().count() > 0
            })
            && is(&self.about, &|about| {
                let mut named = entry.named.iter();
                named.any(|named| named == about)
                    || resumed().any(|subject| subject == about)
                    || entry.command.about().iter().any(|named| named == about)
            })
    }
}

/// Merges audit log partitions, newest entry first: either those with issuance log heads, or all
/// the others.
struct Partitions<'a> {
    store: &'a StateStore,
    is_awaited: &'a dyn Fn() -> bool,
    /// Bytes that each partition may have read ahead.
    share: usize,
    parts: Vec<PartitionReader>,
}

impl<'a> Partitions<'a> {
    fn new(
        store: &'a StateStore,
        before: Revision,
        of_heads: bool,
        is_awaited: &'a dyn Fn() -> bool,
    ) -> io::Result<Self> {
        let parts: Vec<_> = Partition::all(store)?
            .into_iter()
            .filter(|part| part.has_heads() == of_heads)
            .map(|part| PartitionReader::new(part, before))
            .collect();
        Ok(Self {
            store,
            is_awaited,
            share: READ_AHEAD_BYTES / parts.len().max(1),
            parts,
        })
    }

    /// The newest entry of all partitions that was not returned yet, and its size on the disk.
    fn newest(&mut self) -> io::Result<Option<(HistoryEntry, usize)>> {
        loop {
            let mut newest: Option<(usize, Revision)> = None;
            for index in 0..self.parts.len() {
                if let Some(revision) = self.peek(index)?
                    && newest.is_none_or(|(_, known)| known < revision)
                {
                    newest = Some((index, revision));
                }
            }
            let found = newest.and_then(|(index, _)| self.parts.get_mut(index));
            let Some(ahead) = found.and_then(|part| part.ahead.pop_front()) else {
                return Ok(None);
            };
            self.must_be_wanted()?;
            let value = match ahead.value {
                Some(value) => Some(value),
                None => self.store.get(TABLE, &ahead.key)?,
            };
            // The entry may have been removed since.
            if let Some(value) = value {
                let size = value.len();
                return Ok(Some((decode_history_entry(value)?, size)));
            }
        }
    }

    /// The revision of a partition's newest entry that was not returned yet.
    fn peek(&mut self, index: usize) -> io::Result<Option<Revision>> {
        let is_due = |part: &&mut PartitionReader| part.ahead.is_empty() && !part.ended;
        if self.parts.get_mut(index).as_ref().is_some_and(is_due) {
            self.must_be_wanted()?;
        }
        let Some(part) = self.parts.get_mut(index) else {
            return Ok(None);
        };
        part.read_ahead(self.store, self.share)?;
        let front = part.ahead.front();
        Ok(front.map(|ahead| Partition::revision(&ahead.key)))
    }

    fn must_be_wanted(&self) -> io::Result<()> {
        if (self.is_awaited)() {
            return Ok(());
        }
        let why = "the caller is no longer waiting for this page of the audit log";
        Err(io::Error::new(io::ErrorKind::Interrupted, why))
    }
}

/// A partition, read from its newest entry on.
struct PartitionReader {
    part: Partition,
    /// Entries before this key are not read yet.
    to: Vec<u8>,
    ahead: VecDeque<ReadAhead>,
    ended: bool,
}

/// A prefetched audit log entry. If the entry is large, only its key is kept.
struct ReadAhead {
    key: Bytes,
    value: Option<Bytes>,
}

impl PartitionReader {
    fn new(part: Partition, before: Revision) -> Self {
        Self {
            part,
            to: part.key(before),
            ahead: VecDeque::new(),
            ended: false,
        }
    }

    /// Reads more entries once all that were read ahead are consumed.
    fn read_ahead(&mut self, store: &StateStore, share: usize) -> io::Result<()> {
        if !self.ahead.is_empty() || self.ended {
            return Ok(());
        }
        let from = self.part.begin();
        let rows = store.last(TABLE, &from, &self.to, READ_AT_ONCE, share)?;
        let bytes: usize = rows.iter().map(|row| row.value.len()).sum();
        self.ended = rows.len() < READ_AT_ONCE && bytes < share;
        if let Some(last) = rows.last() {
            self.to = last.key.to_vec();
        }
        let within = |row: Row| ReadAhead {
            value: (row.value.len() <= share).then_some(row.value),
            key: row.key,
        };
        self.ahead.extend(rows.into_iter().map(within));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{history::HistoryBounds, tests::history_fixture::TestHistory};

    /// Uses two hundred partitions of large commands.
    #[test]
    fn read_ahead_is_bounded_regardless_of_the_partition_count() {
        let history = TestHistory::within(HistoryBounds::default());
        for via in 1..=200 {
            let batch: Vec<_> = (0..8).map(|_| history.by_root(via, 30 << 10)).collect();
            history.apply(&batch);
        }
        let before = Revision(history.applied().0 + 1);
        let mut parts = Partitions::new(&history.store, before, false, &|| true).unwrap();
        for _ in 0..1_000 {
            parts.newest().unwrap().unwrap();
            let ahead = parts.parts.iter().flat_map(|part| &part.ahead);
            let bytes: usize = ahead.flat_map(|ahead| &ahead.value).map(Bytes::len).sum();
            assert!(bytes <= 2 * READ_AHEAD_BYTES, "{bytes} bytes");
        }
    }
}
