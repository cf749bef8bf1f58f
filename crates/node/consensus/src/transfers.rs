//! The progress of snapshots that are being sent or received.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use chancery_credential::NodeNumber;
use parking_lot::Mutex;

/// The progress is logged each time that this many bytes were transferred.
const LOG_EVERY_BYTES: u64 = 64 << 20;

/// A snapshot on its way from one node to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotProgress {
    /// Rows that were transferred so far.
    pub rows: u64,
    /// The total size of the keys and values transferred so far, in bytes.
    pub bytes: u64,
    /// About how many rows there are in all: the number that the sender had when it began.
    pub of_rows: u64,
}

/// All transfers that are in progress at this node: one that it receives, and one to each peer.
#[derive(Default)]
pub(crate) struct Transfers {
    in_progress: Mutex<BTreeMap<Direction, Arc<TransferCounts>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Direction {
    From(NodeNumber),
    To(NodeNumber),
}

struct TransferCounts {
    rows: AtomicU64,
    bytes: AtomicU64,
    of_rows: u64,
}

/// One transfer, which is in progress until this is dropped.
pub(crate) struct Transfer {
    transfers: Arc<Transfers>,
    direction: Direction,
    counts: Arc<TransferCounts>,
}

impl Transfers {
    pub(crate) fn receive(self: &Arc<Self>, from: NodeNumber, of_rows: u64) -> Transfer {
        self.begin(Direction::From(from), of_rows)
    }

    pub(crate) fn send(self: &Arc<Self>, to: NodeNumber, of_rows: u64) -> Transfer {
        self.begin(Direction::To(to), of_rows)
    }

    /// The snapshot that is being received.
    pub(crate) fn receiving(&self) -> Option<SnapshotProgress> {
        let in_progress = self.in_progress.lock();
        let mut coming = in_progress
            .iter()
            .filter(|(direction, _)| matches!(direction, Direction::From(_)))
            .map(|(_, counts)| counts.progress());
        coming.next()
    }

    /// The snapshot that is being sent to this peer.
    pub(crate) fn sending(&self, to: NodeNumber) -> Option<SnapshotProgress> {
        let in_progress = self.in_progress.lock();
        in_progress
            .get(&Direction::To(to))
            .map(|counts| counts.progress())
    }

    fn begin(self: &Arc<Self>, direction: Direction, of_rows: u64) -> Transfer {
        tracing::info!(?direction, of_rows, "a snapshot transfer is in progress");
        let counts = Arc::new(TransferCounts {
            rows: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            of_rows,
        });
        // This replaces an earlier transfer between the same two nodes, which was given up.
        self.in_progress.lock().insert(direction, counts.clone());
        Transfer {
            transfers: self.clone(),
            direction,
            counts,
        }
    }
}

impl Transfer {
    /// Adds to the rows and bytes that were transferred.
    pub(crate) fn add(&self, rows: u64, bytes: u64) {
        self.counts.rows.fetch_add(rows, Ordering::Relaxed);
        let before = self.counts.bytes.fetch_add(bytes, Ordering::Relaxed);
        if before / LOG_EVERY_BYTES != before.saturating_add(bytes) / LOG_EVERY_BYTES {
            let SnapshotProgress {
                rows,
                bytes,
                of_rows,
            } = self.counts.progress();
            let direction = self.direction;
            tracing::info!(
                ?direction,
                rows,
                of_rows,
                bytes,
                "a snapshot transfer is in progress"
            );
        }
    }
}

impl Drop for Transfer {
    fn drop(&mut self) {
        let mut in_progress = self.transfers.in_progress.lock();
        let own = in_progress
            .get(&self.direction)
            .is_some_and(|counts| Arc::ptr_eq(counts, &self.counts));
        if own {
            in_progress.remove(&self.direction);
        }
    }
}

impl TransferCounts {
    fn progress(&self) -> SnapshotProgress {
        SnapshotProgress {
            rows: self.rows.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
            of_rows: self.of_rows,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(progress: Option<SnapshotProgress>) -> Option<u64> {
        progress.map(|progress| progress.rows)
    }

    #[test]
    fn progress_is_reported_only_during_a_transfer() {
        let transfers = Arc::new(Transfers::default());
        let coming = transfers.receive(NodeNumber(1), 10);
        let going = transfers.send(NodeNumber(2), 20);
        coming.add(3, 300);
        coming.add(4, 400);
        going.add(1, 100);
        let received = SnapshotProgress {
            rows: 7,
            bytes: 700,
            of_rows: 10,
        };
        assert_eq!(transfers.receiving(), Some(received));
        assert_eq!(rows(transfers.sending(NodeNumber(2))), Some(1));
        assert_eq!(transfers.sending(NodeNumber(3)), None);
        drop(coming);
        assert_eq!(transfers.receiving(), None);
    }

    #[test]
    fn an_abandoned_transfer_does_not_hide_the_next_one() {
        let transfers = Arc::new(Transfers::default());
        let given_up = transfers.send(NodeNumber(2), 20);
        let next = transfers.send(NodeNumber(2), 20);
        next.add(5, 50);
        drop(given_up);
        assert_eq!(rows(transfers.sending(NodeNumber(2))), Some(5));
    }
}
