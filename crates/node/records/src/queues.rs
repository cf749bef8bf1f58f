//! Queues of records that wait to be written, one for each minting thread.

use std::{
    cell::Cell,
    sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering},
};

use chancery_credential::SigningKeyNumber;
use crossbeam_queue::ArrayQueue;

use super::Issued;

/// One queue. Its alignment keeps it off the cache lines of its neighbours, and off those that the
/// processor prefetches with them, so that minting threads do not disturb each other.
#[derive(Debug)]
#[repr(align(128))]
pub(super) struct RecordQueue {
    waiting: ArrayQueue<Issued>,
    /// The number of mints that are enqueueing a record now.
    enqueueing: AtomicUsize,
    dropped: AtomicU64,
    /// The lowest signing key number among the dropped records.
    lowest: AtomicU32,
    highest: AtomicU32,
}

/// Records that were dropped because all queues were full.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Dropped {
    pub(super) records: u64,
    pub(super) lowest: SigningKeyNumber,
    pub(super) highest: SigningKeyNumber,
}

impl RecordQueue {
    pub(super) fn with_capacity(records: usize) -> Self {
        Self {
            waiting: ArrayQueue::new(records.max(1)),
            enqueueing: AtomicUsize::new(0),
            dropped: AtomicU64::new(0),
            lowest: AtomicU32::new(u32::MAX),
            highest: AtomicU32::new(0),
        }
    }

    /// Registers an enqueue in progress. This is sequentially consistent with the check whether the
    /// recorder is closed, so either the mint sees the closed recorder or the writer sees the
    /// enqueue.
    pub(super) fn enter(&self) -> EnqueueGuard<'_> {
        self.enqueueing.fetch_add(1, Ordering::SeqCst);
        EnqueueGuard(self)
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.enqueueing.load(Ordering::SeqCst) == 0
    }

    /// Enqueues a record without blocking.
    ///
    /// # Errors
    /// The record, when the queue is full.
    #[expect(
        clippy::result_large_err,
        reason = "it is given back without an allocation"
    )]
    pub(super) fn push(&self, issued: Issued) -> Result<(), Issued> {
        self.waiting.push(issued)
    }

    pub(super) fn pop(&self) -> Option<Issued> {
        self.waiting.pop()
    }

    pub(super) fn is_full(&self) -> bool {
        self.waiting.is_full()
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn capacity(&self) -> usize {
        self.waiting.capacity()
    }

    pub(super) fn drop_one(&self, signing_key: SigningKeyNumber) {
        self.lowest.fetch_min(signing_key.0, Ordering::Relaxed);
        self.highest.fetch_max(signing_key.0, Ordering::Relaxed);
        self.dropped.fetch_add(1, Ordering::Release);
    }

    /// What was dropped since the last call. A drop that happens at the same time is counted in
    /// this call or the next; its signing key may be in both.
    pub(super) fn take_dropped(&self) -> Option<Dropped> {
        let records = self.dropped.swap(0, Ordering::AcqRel);
        (records > 0).then(|| Dropped {
            records,
            lowest: SigningKeyNumber(self.lowest.load(Ordering::Relaxed)),
            highest: SigningKeyNumber(self.highest.load(Ordering::Relaxed)),
        })
    }
}

/// A guard that marks an enqueue as in progress.
pub(super) struct EnqueueGuard<'a>(&'a RecordQueue);

impl Drop for EnqueueGuard<'_> {
    fn drop(&mut self) {
        self.0.enqueueing.fetch_sub(1, Ordering::SeqCst);
    }
}

/// A sequential id for the calling thread, assigned from 0 on its first call.
pub(super) fn thread_number() -> usize {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    thread_local! {
        static NUMBER: Cell<Option<usize>> = const { Cell::new(None) };
    }
    NUMBER.with(|number| {
        number.get().unwrap_or_else(|| {
            let next = NEXT.fetch_add(1, Ordering::Relaxed);
            number.set(Some(next));
            next
        })
    })
}
