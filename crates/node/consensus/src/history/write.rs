//! Writes the entries of the audit log, and removes the oldest ones.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    io,
};

use bytes::Bytes;
use chancery_authority::Command;
use chancery_credential::Revision;
use chancery_storage::{Row, RowWrite, StateStore};
use parking_lot::Mutex;

use super::{
    HistoryBounds, HistoryEntry, PartitionSize, TABLE,
    part::{Class, Partition},
};
use crate::codec::{decode_amount, decode_history_entry, encode_amount, encode_history_entry};

/// The most entries of each class that one batch removes for their age. A batch cannot add as many,
/// so expired entries do not accumulate.
const MAX_EXPIRED_REMOVED: usize = 512;
/// The bytes that one batch removes from a class above its bound, in addition to as many as it
/// adds. So the class also gets below a bound that was lowered.
const EXTRA_BYTES_REMOVED: u64 = 256 << 10;
/// How many of the oldest entries are read at once.
const READ_AT_ONCE: usize = 16;

/// The state of each non-empty partition. There are at most seven partitions per node.
type PartitionStates = BTreeMap<Partition, PartitionState>;

/// What is known of a partition without reading the disk.
#[derive(Clone, Debug, Default)]
struct PartitionState {
    amount: PartitionSize,
    /// No entry of the partition on the disk is before this revision, except for those in `oldest`.
    /// To search from the beginning of the partition would be to scan the tombstones of all entries
    /// that were ever removed.
    from: Revision,
    /// The oldest entries on the disk, read ahead.
    oldest: VecDeque<OldEntry>,
    /// The log time of the partition's oldest entry, milliseconds; `None` after a start, when it is
    /// unknown.
    oldest_ms: Option<u64>,
}

/// An entry that is among the next to be removed.
#[derive(Clone, Debug)]
struct OldEntry {
    key: Vec<u8>,
    bytes: u64,
    /// Its log time; `None` for an entry that cannot be decoded, which is removed only for its
    /// size.
    at_ms: Option<u64>,
}

/// Writes the audit log and keeps it within its bounds.
pub(crate) struct Writer {
    store: StateStore,
    bounds: HistoryBounds,
    kept: Mutex<PartitionStates>,
}

impl Writer {
    /// # Errors
    /// Reading the disk failed, or a partition's size row cannot be decoded.
    pub(crate) fn new(store: StateStore, bounds: HistoryBounds) -> io::Result<Self> {
        let kept = Mutex::new(read_amounts(&store)?);
        Ok(Self {
            store,
            bounds,
            kept,
        })
    }

    /// Reloads the partition sizes after a snapshot has replaced the state and its audit log.
    pub(crate) fn reload(&self) -> io::Result<()> {
        *self.kept.lock() = read_amounts(&self.store)?;
        Ok(())
    }

    /// How many rows the audit log has now.
    pub(crate) fn row_count(&self) -> u64 {
        let kept = self.kept.lock();
        let entries = kept.values().map(|part| part.amount.entries);
        entries.sum::<u64>().saturating_add(kept.len() as u64)
    }

    /// The rows to write with a batch of entries, after which log time is `log_time_ms`. Reads the
    /// disk, so the caller must not hold the lock of the state.
    ///
    /// Nodes with different bounds keep different entries. Nothing depends on that.
    pub(crate) fn rows(
        &self,
        entries: &[HistoryEntry],
        log_time_ms: u64,
    ) -> io::Result<Vec<RowWrite>> {
        let mut kept = self.kept.lock();
        let mut batch = Batch::default();
        for entry in entries {
            batch.add(entry, kept.entry(Partition::of(entry)).or_default());
        }
        for class in Class::ALL {
            self.remove_expired(class, log_time_ms, &mut kept, &mut batch)?;
            self.remove_excess(class, &mut kept, &mut batch)?;
        }
        for part in std::mem::take(&mut batch.changed) {
            let amount = kept.get(&part).map(|kept| kept.amount);
            let amount = amount.filter(|amount| amount.entries > 0);
            if amount.is_none() {
                kept.remove(&part);
            }
            let rest = row(part.amount_key(), amount.map(encode_amount));
            batch.rows.push(rest);
        }
        Ok(batch.rows)
    }

    fn remove_expired(
        &self,
        class: Class,
        log_time_ms: u64,
        kept: &mut PartitionStates,
        batch: &mut Batch,
    ) -> io::Result<()> {
        let age_ms = u64::try_from(self.bounds.age.as_millis()).unwrap_or(u64::MAX);
        let end_ms = log_time_ms.saturating_sub(age_ms);
        let mut left = MAX_EXPIRED_REMOVED;
        for (part, kept) in kept.iter_mut().filter(|(part, _)| part.class == class) {
            if kept.oldest_ms.is_some_and(|oldest_ms| oldest_ms >= end_ms) {
                continue;
            }
            while left > 0
                && let Some(at_ms) = self.peek(*part, kept)?.map(|oldest| oldest.at_ms)
            {
                kept.oldest_ms = at_ms;
                if at_ms.is_none_or(|at_ms| at_ms >= end_ms) {
                    break;
                }
                batch.remove_oldest(*part, kept);
                left -= 1;
            }
        }
        Ok(())
    }

    /// While a class is above its bound, removes the oldest entry of the node through which the
    /// most bytes came. So a flood displaces the entries of the node that it comes through, and the
    /// entries of another node stay as long as they take less than an equal share. Entries of the
    /// batch itself are not on the disk yet, and stay.
    ///
    /// The bound counts bytes, not entries: small old entries do not make room for as many large
    /// new ones.
    fn remove_excess(
        &self,
        class: Class,
        kept: &mut PartitionStates,
        batch: &mut Batch,
    ) -> io::Result<()> {
        let added = batch.added.get(&class).copied().unwrap_or_default();
        let mut left = added.saturating_add(EXTRA_BYTES_REMOVED);
        while left > 0 {
            let own = || kept.iter().filter(|(part, _)| part.class == class);
            let bytes: u64 = own().map(|(_, kept)| kept.amount.bytes).sum();
            let most = own().max_by_key(|(part, kept)| (kept.amount.bytes, Reverse(part.via)));
            let most = most.map(|(part, _)| *part);
            let Some(part) = most.filter(|_| bytes > self.bounds.bytes) else {
                return Ok(());
            };
            let Some(kept) = kept.get_mut(&part) else {
                return Ok(());
            };
            let Some(oldest) = self.peek(part, kept)? else {
                return Ok(());
            };
            left = left.saturating_sub(oldest.bytes);
            batch.remove_oldest(part, kept);
        }
        Ok(())
    }

    /// The oldest entry of a partition on the disk.
    fn peek<'a>(
        &self,
        part: Partition,
        kept: &'a mut PartitionState,
    ) -> io::Result<Option<&'a OldEntry>> {
        if kept.oldest.is_empty() && kept.amount.entries > 0 {
            let from = part.key(kept.from);
            let rows = self.store.first(TABLE, &from, &part.end(), READ_AT_ONCE)?;
            if let Some(last) = rows.last() {
                kept.from = Revision(Partition::revision(&last.key).0.saturating_add(1));
            }
            kept.oldest.extend(rows.into_iter().map(OldEntry::new));
        }
        Ok(kept.oldest.front())
    }
}

/// The audit log rows to insert and delete for one batch of applied commands.
#[derive(Default)]
struct Batch {
    rows: Vec<RowWrite>,
    changed: BTreeSet<Partition>,
    /// The bytes that are added to each class.
    added: BTreeMap<Class, u64>,
}

impl Batch {
    fn add(&mut self, entry: &HistoryEntry, kept: &mut PartitionState) {
        let part = Partition::of(entry);
        let value = encode_history_entry(entry);
        if kept.amount.entries == 0 {
            (kept.from, kept.oldest_ms) = (entry.revision, Some(entry.log_time_ms));
        }
        kept.amount.add(&value);
        *self.added.entry(part.class).or_default() += value.len() as u64;
        self.rows.push(row(part.key(entry.revision), Some(value)));
        self.changed.insert(part);
    }

    /// Removes the oldest entry of a partition, which must have been read before.
    fn remove_oldest(&mut self, part: Partition, kept: &mut PartitionState) {
        if let Some(oldest) = kept.oldest.pop_front() {
            kept.amount.remove(oldest.bytes);
            kept.oldest_ms = kept.oldest.front().and_then(|next| next.at_ms);
            self.rows.push(row(oldest.key, None));
            self.changed.insert(part);
        }
    }
}

impl OldEntry {
    fn new(row: Row) -> Self {
        let bytes = row.value.len() as u64;
        let entry = decode_history_entry(row.value).ok();
        Self {
            key: row.key.to_vec(),
            bytes,
            at_ms: entry.map(|entry| entry.log_time_ms),
        }
    }
}

fn row(key: Vec<u8>, value: Option<Bytes>) -> RowWrite {
    RowWrite {
        table: TABLE,
        key: key.into(),
        value,
    }
}

fn read_amounts(store: &StateStore) -> io::Result<PartitionStates> {
    let mut kept = PartitionStates::new();
    for part in Partition::all(store)? {
        let amount = match store.get(TABLE, &part.amount_key())? {
            Some(value) => decode_amount(value)?,
            None => PartitionSize::default(),
        };
        let known = PartitionState {
            amount,
            ..PartitionState::default()
        };
        kept.insert(part, known);
    }
    Ok(kept)
}

/// Whether the audit log records a command. It does not record the commands by which the leader
/// keeps time and compares states, or those by which gateways lease budgets: they come every
/// second. Nor does it record routine refreshes of accounts, or of people's ID tokens.
pub(crate) fn is_recorded(command: &Command) -> bool {
    if let Command::UpdateAccount(update) = command {
        return !update.is_routine();
    }
    !matches!(
        command,
        Command::Tick
            | Command::CompareState { .. }
            | Command::LeaseBudgets(_)
            | Command::ConfirmPeople(_)
            | Command::NotePeople(_)
    )
}
