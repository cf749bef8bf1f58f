//! Group commit: the one thread that writes the log.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Instant,
};

use parking_lot::{Condvar, Mutex};

use super::{
    FlushedIndex, OnFlushed, form,
    queue::{Change, Drained, LedgerAndQueue},
    sync_times::SyncTimes,
};
use crate::{
    Error, Failure, Result,
    database::{Durability, WriteBatch},
};

/// Writes a batch: to the database, or to its substitute in a test.
pub(super) type Sink = Box<dyn FnMut(WriteBatch, Durability) -> Result<()> + Send>;

/// What the group-commit thread and the handles of the log share.
pub(super) struct CommitShared {
    pub(super) book: Mutex<LedgerAndQueue>,
    /// Signals that a change is queued, or that the last handle was dropped.
    work: Condvar,
    /// Signals that the queue is below its limit again.
    room: Condvar,
    pub(super) flushed: Arc<FlushedIndex>,
    pub(super) failure: Failure,
    pub(super) counters: Counters,
    sync_times: Mutex<SyncTimes>,
    /// Wakes the async task that replaces the group-commit thread in the simulator.
    #[cfg(simulation)]
    pub(super) called: Arc<tokio::sync::Notify>,
}

/// The numbers of entries and votes that were synced since the log was opened.
#[derive(Default)]
pub(super) struct Counters {
    pub(super) entries: AtomicU64,
    pub(super) votes: AtomicU64,
}

impl CommitShared {
    pub(super) fn new(book: LedgerAndQueue, flushed: Arc<FlushedIndex>, failure: Failure) -> Self {
        let counters = Counters::default();
        let (work, room) = (Condvar::new(), Condvar::new());
        Self {
            book: Mutex::new(book),
            work,
            room,
            flushed,
            failure,
            counters,
            sync_times: Mutex::default(),
            #[cfg(simulation)]
            called: Arc::default(),
        }
    }

    /// Changes the ledger and queues the change for the disk, under one lock. `edit` changes the
    /// ledger and returns the change to queue.
    ///
    /// When the change is refused, the callback is called with the error before this returns.
    pub(super) fn submit(
        &self,
        on_flushed: OnFlushed,
        waits_for_room: bool,
        edit: impl FnOnce(&mut LedgerAndQueue) -> Result<Change>,
    ) -> Result<()> {
        let mut book = self.book.lock();
        if waits_for_room {
            self.room.wait_while(&mut book, |book| {
                book.is_full() && self.failure.check().is_ok()
            });
        }
        match self.failure.check().and_then(|()| edit(&mut book)) {
            Ok(change) => {
                if let Change::Truncate { from, .. } = change {
                    self.flushed.lower(from);
                }
                book.enqueue(change, on_flushed);
                self.wake_writer();
                Ok(())
            }
            Err(error) => {
                drop(book);
                on_flushed(Err(io::Error::from(error.clone())));
                Err(error)
            }
        }
    }

    /// Wakes the group-commit thread.
    pub(super) fn wake_writer(&self) {
        self.work.notify_one();
        #[cfg(simulation)]
        self.called.notify_one();
    }

    /// Ends the group-commit thread once the queue is empty; the last handle was dropped.
    pub(super) fn close(&self) {
        self.book.lock().closed = true;
        self.wake_writer();
    }

    /// Takes the next batch of queued changes without blocking.
    #[cfg(simulation)]
    pub(super) fn take_now(&self) -> Option<Drained> {
        self.drain(&mut self.book.lock())
    }

    #[cfg(simulation)]
    pub(super) fn is_closed(&self) -> bool {
        self.book.lock().closed
    }

    #[cfg(not(simulation))]
    fn take(&self) -> Option<Drained> {
        let mut book = self.book.lock();
        self.work
            .wait_while(&mut book, |book| book.is_idle() && !book.closed);
        self.drain(&mut book)
    }

    fn drain(&self, book: &mut LedgerAndQueue) -> Option<Drained> {
        if book.is_idle() {
            return None;
        }
        let drained = book.drain();
        self.room.notify_all();
        Some(drained)
    }

    fn commit(&self, sink: &mut Sink, drained: &Drained) -> Result<()> {
        self.failure.check()?;
        let mut batch = WriteBatch::default();
        for waiting in &drained.waiting {
            form::put_change(&mut batch, &waiting.change);
        }
        if let Some(committed) = &drained.committed {
            form::put_committed(&mut batch, committed);
        }
        if drained.waiting.is_empty() {
            return self.failure.watch(sink(batch, Durability::Written));
        }
        let began = Instant::now();
        self.failure.watch(sink(batch, Durability::Synced))?;
        self.sync_times.lock().record(began.elapsed());
        for waiting in &drained.waiting {
            match &waiting.change {
                Change::Append { entries, .. } => self
                    .counters
                    .entries
                    .fetch_add(entries.len() as u64, Ordering::Relaxed),
                Change::Vote(_) => self.counters.votes.fetch_add(1, Ordering::Relaxed),
                Change::Truncate { .. } | Change::Purge { .. } => 0,
            };
        }
        Ok(())
    }

    /// Writes a batch. A panic declares storage failed and is returned as an error, so that every
    /// callback is still called.
    pub(super) fn written(&self, sink: &mut Sink, drained: &Drained) -> Result<()> {
        catch_unwind(AssertUnwindSafe(|| self.commit(sink, drained))).unwrap_or_else(|_| {
            let why = "writing the Raft log panicked";
            self.failure.declare(why);
            Err(Error::Failed(why.into()))
        })
    }

    /// Reports the outcome of a batch: first raises the flushed index, then calls each callback in
    /// order.
    pub(super) fn report_outcome(&self, drained: Drained, outcome: &Result<()>) {
        if outcome.is_ok() {
            let mut book = self.book.lock();
            let flushed = book.settle(&drained, self.flushed.get());
            self.flushed.set(flushed);
        }
        for waiting in drained.waiting {
            let result = outcome.clone().map_err(io::Error::from);
            if catch_unwind(AssertUnwindSafe(|| (waiting.on_flushed)(result))).is_err() {
                self.failure.declare("a Raft log callback panicked");
            }
        }
    }
}

/// Writes queued changes until the last handle is dropped and the queue is empty.
#[cfg(not(simulation))]
pub(super) fn run(shared: &CommitShared, mut sink: Sink) {
    while let Some(drained) = shared.take() {
        let outcome = shared.written(&mut sink, &drained);
        shared.report_outcome(drained, &outcome);
    }
}
