//! The changes that wait for the disk, in the order in which they were requested.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{completion::OnFlushed, ledger::Ledger};

/// The bytes of queued changes above which an append waits for the disk.
pub(super) const QUEUE_BYTES: usize = 32 << 20;
/// The bytes of changes after which a batch is closed.
const BATCH_BYTES: usize = 4 << 20;

/// One change of the log.
pub(super) enum Change {
    Append {
        first: u64,
        entries: Vec<Bytes>,
    },
    Vote(Bytes),
    /// Removes the entries `[from, to)`, the last ones of the log.
    Truncate {
        from: u64,
        to: u64,
    },
    /// Removes the entries `[first, through]`, the first ones of the log.
    Purge {
        first: u64,
        through: u64,
        log_id: Bytes,
    },
}

impl Change {
    fn bytes(&self) -> usize {
        match self {
            Self::Append { entries, .. } => entries.iter().map(Bytes::len).sum(),
            Self::Vote(bytes) | Self::Purge { log_id: bytes, .. } => bytes.len(),
            Self::Truncate { .. } => 0,
        }
    }
}

/// A queued change, and the callback that reports its outcome.
pub(super) struct Waiting {
    pub(super) change: Change,
    pub(super) on_flushed: OnFlushed,
}

/// The content of one batch.
pub(super) struct Drained {
    pub(super) waiting: Vec<Waiting>,
    /// The committed log id to write with this batch, if it changed. It never forces a sync itself.
    pub(super) committed: Option<Bytes>,
}

/// The ledger and the queue: one lock, so that both see the same order.
pub(super) struct LedgerAndQueue {
    pub(super) ledger: Ledger,
    waiting: VecDeque<Waiting>,
    bytes: usize,
    committed_moved: bool,
    /// The first removed index of each truncation that is not on disk yet. Entries from there on no
    /// longer count as flushed.
    cuts: VecDeque<u64>,
    /// The last handle was dropped: queued changes are written, then the thread ends.
    pub(super) closed: bool,
}

impl LedgerAndQueue {
    pub(super) fn new(ledger: Ledger) -> Self {
        Self {
            ledger,
            waiting: VecDeque::new(),
            bytes: 0,
            committed_moved: false,
            cuts: VecDeque::new(),
            closed: false,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes > QUEUE_BYTES
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && !self.committed_moved
    }

    pub(super) fn enqueue(&mut self, change: Change, on_flushed: OnFlushed) {
        self.bytes += change.bytes();
        if let Change::Truncate { from, .. } = change {
            self.cuts.push_back(from);
        }
        self.waiting.push_back(Waiting { change, on_flushed });
    }

    pub(super) fn set_committed(&mut self, committed: Bytes) {
        self.ledger.committed = Some(committed);
        self.committed_moved = true;
    }

    /// Takes the changes of the next batch from the queue, in order.
    pub(super) fn drain(&mut self) -> Drained {
        let mut waiting = Vec::with_capacity(self.waiting.len().min(1024));
        let mut taken = 0;
        while taken < BATCH_BYTES {
            let Some(next) = self.waiting.pop_front() else {
                break;
            };
            taken += next.change.bytes();
            waiting.push(next);
        }
        self.bytes -= taken;
        // The committed log id is written no earlier than the last queued entry: on the disk it
        // must never be ahead of its own entry, or a restart would look for entries that were never
        // written.
        let committed = if self.waiting.is_empty() && self.committed_moved {
            self.committed_moved = false;
            self.ledger.committed.clone()
        } else {
            None
        };
        Drained { waiting, committed }
    }

    /// Computes the new flushed index after `drained` was synced, and trims the in-memory tail.
    pub(super) fn settle(&mut self, drained: &Drained, mut flushed: Option<u64>) -> Option<u64> {
        for waiting in &drained.waiting {
            flushed = match &waiting.change {
                Change::Append { entries, .. } if entries.is_empty() => flushed,
                Change::Append { first, entries } => {
                    first.saturating_add(entries.len() as u64).checked_sub(1)
                }
                Change::Truncate { from, .. } => {
                    self.cuts.pop_front();
                    flushed.min(from.checked_sub(1))
                }
                Change::Purge { through, .. } => flushed.max(Some(*through)),
                Change::Vote(_) => flushed,
            };
        }
        let lowest = self.cuts.iter().min();
        let flushed = lowest.map_or(flushed, |cut| flushed.min(cut.checked_sub(1)));
        self.ledger.evict(flushed);
        flushed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_committed_log_id_is_never_written_before_its_entries() {
        let mut book = LedgerAndQueue::new(Ledger::new(0, 0, None));
        for first in 0..3 {
            let entries = vec![Bytes::from(vec![0; BATCH_BYTES])];
            book.enqueue(Change::Append { first, entries }, Box::new(|_| {}));
        }
        book.set_committed(Bytes::from_static(b"2"));
        for _ in 0..2 {
            let drained = book.drain();
            assert_eq!(drained.waiting.len(), 1, "one such entry is a batch");
            assert_eq!(drained.committed, None, "entry 2 waits still");
            assert!(!book.is_idle());
        }
        let last = book.drain();
        assert_eq!(last.waiting.len(), 1);
        assert_eq!(last.committed.unwrap(), "2");
        assert!(book.is_idle());
    }
}
