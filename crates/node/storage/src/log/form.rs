//! The layout of the log in its database.

use bytes::Bytes;

use super::{ledger::Purged, queue::Change};
use crate::{
    Error, Result,
    database::{BEYOND, Database, KEPT, OWN, WriteBatch},
};

/// The key of the batch number, which every synced batch writes.
pub(super) const NUMBER: &[u8] = &[OWN, b'n'];
const VOTE: &[u8] = &[OWN, b'v'];
const COMMITTED: &[u8] = &[OWN, b'c'];
/// The key of the last purged entry. The value is its index, big-endian, and then its log id as the
/// caller encoded it.
const PURGED: &[u8] = &[OWN, b'p'];

/// The key of an entry. Keys sort by index.
pub(crate) fn entry_key(index: u64) -> Vec<u8> {
    let mut key = vec![KEPT];
    key.extend_from_slice(&index.to_be_bytes());
    key
}

/// The first key after those of all entries.
pub(super) fn beyond_entries() -> Vec<u8> {
    vec![BEYOND]
}

/// The index of an entry's key.
pub(super) fn entry_index(database: &Database, key: &[u8]) -> Result<u64> {
    parse_entry_key(key)
        .ok_or_else(|| Error::corrupt(database.path(), "an entry's key is malformed"))
}

pub(crate) fn parse_entry_key(key: &[u8]) -> Option<u64> {
    key.strip_prefix(&[KEPT])
        .and_then(|index| index.try_into().ok())
        .map(u64::from_be_bytes)
}

/// Adds a change to a batch. RocksDB applies the operations of a batch in order, so changes take
/// effect in the order in which they are added.
pub(super) fn put_change(batch: &mut WriteBatch, change: &Change) {
    match change {
        Change::Append { first, entries } => {
            for (index, entry) in (*first..).zip(entries) {
                batch.put(entry_key(index), entry);
            }
        }
        Change::Vote(vote) => batch.put(VOTE, vote),
        Change::Truncate { from, to } => delete(batch, *from, *to),
        Change::Purge {
            first,
            through,
            log_id,
        } => {
            let mut purged = through.to_be_bytes().to_vec();
            purged.extend_from_slice(log_id);
            batch.put(PURGED, purged);
            // Only entries that no earlier purge has covered: overlapping tombstones slow down
            // every read across them.
            delete(batch, *first, through.saturating_add(1));
        }
    }
}

/// Adds the deletion of the entries `[from, to)` to a batch, unless the range is empty or reversed.
fn delete(batch: &mut WriteBatch, from: u64, to: u64) {
    if from < to {
        batch.delete_range(entry_key(from), entry_key(to));
    }
}

/// Adds the committed log id to a batch.
pub(super) fn put_committed(batch: &mut WriteBatch, committed: &Bytes) {
    batch.put(COMMITTED, committed);
}

/// What the log's database stores besides the entries.
pub(super) struct LogMetadata {
    pub(super) vote: Option<Bytes>,
    pub(super) committed: Option<Bytes>,
    pub(super) purged: Option<Purged>,
}

pub(super) fn read_metadata(database: &Database) -> Result<LogMetadata> {
    let purged = match database.get(PURGED)? {
        None => None,
        Some(value) => {
            let (index, log_id) = value
                .split_first_chunk::<8>()
                .ok_or_else(|| Error::corrupt(database.path(), "the purged log id is malformed"))?;
            let log_id = Bytes::copy_from_slice(log_id);
            Some(Purged {
                index: u64::from_be_bytes(*index),
                log_id,
            })
        }
    };
    Ok(LogMetadata {
        vote: database.get(VOTE)?.map(Bytes::from),
        committed: database.get(COMMITTED)?.map(Bytes::from),
        purged,
    })
}

/// Reads the log's index range as (first, last + 1). They are equal if the log is empty.
pub(super) fn read_extent(database: &Database, purged: Option<&Purged>) -> Result<(u64, u64)> {
    let start = purged.map_or(0, |purged| purged.index.saturating_add(1));
    let first = database
        .range(entry_key(start), beyond_entries())
        .next()
        .transpose()?;
    let last = database.last_key(entry_key(start), beyond_entries())?;
    match (first, last) {
        (Some((first, _)), Some(last)) => {
            let first = entry_index(database, &first)?;
            let next = entry_index(database, &last)?.saturating_add(1);
            Ok((first, next))
        }
        _ => Ok((start, start)),
    }
}
