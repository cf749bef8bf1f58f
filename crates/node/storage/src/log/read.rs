//! Reads of the log: older entries come from the disk, newer ones from memory.

use std::ops::Range;

use bytes::Bytes;

use super::{commit::CommitShared, form, ledger::Entries};
use crate::{Error, Result, database::Database};

/// The entries of `range` that the log holds, until they exceed `max_bytes`, but at least one.
pub(super) fn entries(
    shared: &CommitShared,
    database: &Database,
    range: &Range<u64>,
    max_bytes: usize,
) -> Result<Entries> {
    loop {
        shared.failure.check()?;
        let plan = shared.book.lock().ledger.plan(range, max_bytes);
        let mut read = Read {
            entries: Vec::new(),
            bytes: 0,
            max_bytes,
        };
        let end = read.take_disk(database, plan.disk)?;
        // After a truncation or a purge, the entries from the disk and those from memory may not
        // belong together, so the read starts again.
        if shared.book.lock().ledger.cuts() != plan.cuts {
            continue;
        }
        match end {
            End::Full => return Ok(read.entries),
            End::Complete => {
                read.take_tail(plan.tail);
                return Ok(read.entries);
            }
            End::Missing(index) => return Err(missing(database, index)),
        }
    }
}

/// Like [`entries`], but reads only the database, for a log that has no writer. Fails if an entry
/// that it reads is missing.
pub(crate) fn entries_on_disk(
    database: &Database,
    range: Range<u64>,
    max_bytes: usize,
) -> Result<Entries> {
    let mut read = Read {
        entries: Vec::new(),
        bytes: 0,
        max_bytes,
    };
    match read.take_disk(database, range)? {
        End::Full | End::Complete => Ok(read.entries),
        End::Missing(index) => Err(missing(database, index)),
    }
}

fn missing(database: &Database, index: u64) -> Error {
    Error::corrupt(database.path(), format!("entry {index} is missing"))
}

/// Entries collected for one answer.
struct Read {
    entries: Entries,
    bytes: usize,
    max_bytes: usize,
}

/// Why reading from the disk ended.
enum End {
    /// The next entry would exceed the read's `max_bytes`.
    Full,
    /// The whole range was read.
    Complete,
    /// The entry with this index was expected on disk, but is missing.
    Missing(u64),
}

impl Read {
    /// Adds an entry unless the answer would exceed `max_bytes`; the first entry is always added.
    /// Returns whether the entry was added.
    fn take(&mut self, index: u64, entry: Bytes) -> bool {
        let bytes = self.bytes.saturating_add(entry.len());
        if bytes > self.max_bytes && !self.entries.is_empty() {
            return false;
        }
        self.bytes = bytes;
        self.entries.push((index, entry));
        true
    }

    fn take_disk(&mut self, database: &Database, range: Range<u64>) -> Result<End> {
        // Nearly every read is of the newest entries, and needs no iterator.
        if range.is_empty() {
            return Ok(End::Complete);
        }
        let mut pairs = database.range(form::entry_key(range.start), form::entry_key(range.end));
        for expected in range {
            let Some((key, entry)) = pairs.next().transpose()? else {
                return Ok(End::Missing(expected));
            };
            if form::entry_index(database, &key)? != expected {
                return Ok(End::Missing(expected));
            }
            if !self.take(expected, Bytes::from(entry)) {
                return Ok(End::Full);
            }
        }
        Ok(End::Complete)
    }

    fn take_tail(&mut self, tail: Entries) {
        for (index, entry) in tail {
            if !self.take(index, entry) {
                return;
            }
        }
    }
}
