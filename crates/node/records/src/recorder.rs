//! Passes records from the minting threads to the writer.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::Thread,
    time::Duration,
};

use chancery_activity::Uses;
use chancery_authority::{RecordsHead, RollupsHead, WhenBehind};
use chancery_revocation::BootTime;
use crossbeam_queue::ArrayQueue;
use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::watch;

use super::{
    Issued, Refused,
    queues::{RecordQueue, thread_number},
};

/// The issuance log counts as behind when a record is still unwritten this long after it was
/// enqueued. This is ten times the normal delay, to tolerate brief load.
const BEHIND_AFTER: Duration = Duration::from_secs(1);
/// How long a credential waits at most for its record to be synced. A client then asks another
/// node.
const SYNC_TIMEOUT: Duration = Duration::from_secs(3);

/// The capacity of the queue of refused requests.
const REFUSED_AT_ONCE: usize = 4_096;

/// The maximum number of activity counts that can wait to be collected.
const USES_AT_ONCE: usize = 200_000;

/// Why a token must not be issued: it would have no record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum RecordError {
    /// All queues are full, and the cluster's setting is `refuse`.
    #[error("this node cannot write its issuance log fast enough, or cannot write it at all")]
    Full,
    /// The node is stopping.
    #[error("this node is stopping, and accepts no more issuance records")]
    Closed,
    /// The disk did not confirm the record in time.
    #[error("this node's disk did not store the issuance record in time")]
    Unsynced,
}

/// What the callers of [`Recorder::synced`] wait for.
#[derive(Debug, Default)]
struct SyncProgress {
    /// The number of sync requests that have completed. They complete in order.
    done: u64,
    /// Whether the disk rejects writes or syncs, for example because it is full.
    is_failing: bool,
}

/// Accepts the records of mints. Its memory is bounded, and enqueueing needs no lock or system
/// call.
#[derive(Debug)]
pub struct Recorder {
    queues: Box<[RecordQueue]>,
    /// Whether this process's first segment is on disk. No record is accepted before then.
    begun: AtomicBool,
    closed: AtomicBool,
    /// Whether a mint with the setting `drop` has happened or is expected.
    drops: AtomicBool,
    /// The remaining budget of records that may be dropped without being counted in the file. It is
    /// refilled as the file records earlier drops.
    uncounted: AtomicU64,
    /// The file has every record that was enqueued before this time of CLOCK_BOOTTIME, in
    /// nanoseconds.
    written_up_to: AtomicU64,
    /// Requests that were refused. When there are too many at once, some are not counted.
    refused: ArrayQueue<Refused>,
    uses: Mutex<Vec<Uses>>,
    /// How many callers have waited for a sync until now.
    syncs_wanted: AtomicU64,
    syncs: watch::Sender<SyncProgress>,
    /// The head of the synced part of the log.
    head: Mutex<Option<RecordsHead>>,
    /// The head of the chain of hourly rollups.
    rollups: Mutex<Option<RollupsHead>>,
    /// The estimated retention period in milliseconds; 0 if not known yet.
    retention_estimate_ms: AtomicU64,
    writer: OnceLock<Thread>,
}

impl Recorder {
    /// Makes a queue for each minting thread, with room for `waiting` records in all.
    pub fn new(threads: usize, waiting: usize, now: BootTime) -> Self {
        let threads = threads.clamp(1, 256);
        let each = waiting.div_ceil(threads);
        Self {
            queues: (0..threads)
                .map(|_| RecordQueue::with_capacity(each))
                .collect(),
            begun: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            drops: AtomicBool::new(false),
            uncounted: AtomicU64::new(0),
            written_up_to: AtomicU64::new(now.0),
            refused: ArrayQueue::new(REFUSED_AT_ONCE),
            uses: Mutex::new(Vec::new()),
            syncs_wanted: AtomicU64::new(0),
            syncs: watch::Sender::default(),
            head: Mutex::new(None),
            rollups: Mutex::new(None),
            retention_estimate_ms: AtomicU64::new(0),
            writer: OnceLock::new(),
        }
    }

    /// Takes the record of a token that is about to be issued. The token may leave the node only
    /// after this has succeeded.
    ///
    /// # Errors
    /// [`RecordError`]: nothing was recorded, and the token must not be issued.
    pub fn record(&self, issued: Issued, when_behind: WhenBehind) -> Result<(), RecordError> {
        let Some(own) = self.own_queue() else {
            return Err(RecordError::Full);
        };
        let _handing_over = own.enter();
        if self.closed.load(Ordering::SeqCst) {
            return Err(RecordError::Closed);
        }
        if !self.has_begun() {
            return Err(RecordError::Full);
        }
        if when_behind == WhenBehind::Drop {
            self.expect_drops();
        }
        // The other queues are tried only when this thread's own is full, and the record is refused
        // only when all are.
        let mut unplaced = match own.push(issued) {
            Ok(()) => return Ok(()),
            Err(issued) => issued,
        };
        for queue in &self.queues {
            unplaced = match queue.push(unplaced) {
                Ok(()) => return Ok(()),
                Err(issued) => issued,
            };
        }
        match when_behind {
            WhenBehind::Drop if self.take_uncounted() => {
                own.drop_one(unplaced.id.issuer());
                Ok(())
            }
            WhenBehind::Drop | WhenBehind::Refuse => Err(RecordError::Full),
        }
    }

    /// Waits until every record that was enqueued before the call is on the disk, where the next
    /// process of this node finds it whatever happens to this one. One sync serves all that wait.
    ///
    /// # Errors
    /// [`RecordError::Unsynced`], at once if the disk reports errors, and after a few seconds if it
    /// hangs.
    pub async fn synced(&self) -> Result<(), RecordError> {
        let own = self.syncs_wanted.fetch_add(1, Ordering::SeqCst) + 1;
        if let Some(writer) = self.writer.get() {
            writer.unpark();
        }
        let mut syncs = self.syncs.subscribe();
        let waiting = syncs.wait_for(|syncs| syncs.done >= own || syncs.is_failing);
        match tokio::time::timeout(SYNC_TIMEOUT, waiting).await {
            Ok(Ok(syncs)) if syncs.done >= own => Ok(()),
            _ => Err(RecordError::Unsynced),
        }
    }

    /// The number of sync requests so far. The requesters' records are already queued or written.
    pub(super) fn syncs_wanted(&self) -> u64 {
        self.syncs_wanted.load(Ordering::SeqCst)
    }

    /// Completes the first `callers` sync requests.
    pub(super) fn set_syncs_done(&self, callers: u64) {
        self.syncs.send_if_modified(|syncs| {
            let more = syncs.done < callers;
            syncs.done = callers.max(syncs.done);
            more
        });
    }

    /// Sets whether the disk reports errors. While it does, no caller waits for a sync.
    pub(super) fn set_failing(&self, is_failing: bool) {
        self.syncs.send_if_modified(|syncs| {
            std::mem::replace(&mut syncs.is_failing, is_failing) != is_failing
        });
    }

    /// Queues a refused request for aggregation. Never blocks.
    pub fn refused(&self, refused: Refused) {
        // A full queue drops the refusal, so that a flood of them cannot slow mints.
        let _ = self.refused.push(refused);
    }

    pub(super) fn take_refused(&self) -> Option<Refused> {
        self.refused.pop()
    }

    /// Takes the agents' activity counts since the last call.
    pub fn take_uses(&self) -> Vec<Uses> {
        std::mem::take(&mut self.uses.lock())
    }

    pub(super) fn add_uses(&self, uses: Vec<Uses>) {
        let mut waiting = self.uses.lock();
        if waiting.len() < USES_AT_ONCE {
            waiting.extend(uses);
        }
    }

    /// The head of the synced records; `None` before this process's first sync.
    pub fn head(&self) -> Option<RecordsHead> {
        let rollups = *self.rollups.lock();
        let head = *self.head.lock();
        head.map(|head| RecordsHead { rollups, ..head })
    }

    pub(super) fn set_rollups_head(&self, rollups: RollupsHead) {
        *self.rollups.lock() = Some(rollups);
    }

    /// For how long the records are kept at the present rate, in milliseconds; `None` while that is
    /// not known.
    pub fn retention_estimate_ms(&self) -> Option<u64> {
        let reach = self.retention_estimate_ms.load(Ordering::Relaxed);
        (reach != 0).then_some(reach)
    }

    pub(super) fn set_reach_ms(&self, reach: Option<u64>) {
        self.retention_estimate_ms
            .store(reach.unwrap_or(0), Ordering::Relaxed);
    }

    pub(super) fn set_head(&self, head: RecordsHead) {
        *self.head.lock() = Some(head);
    }

    /// Whether a mint would be refused for lack of queue space. Checked first, to avoid signing.
    pub fn refuses(&self, when_behind: WhenBehind) -> bool {
        let may_drop = when_behind == WhenBehind::Drop && self.has_begun() && self.may_drop();
        !may_drop && self.is_full()
    }

    /// Whether a record may be dropped when all queues are full.
    pub fn may_drop(&self) -> bool {
        self.uncounted.load(Ordering::Acquire) > 0
    }

    /// Asks the writer to record in the file that drops are possible, which must precede the first
    /// drop.
    pub fn expect_drops(&self) {
        // Load before storing, to avoid invalidating a cache line that all threads read.
        if !self.drops.load(Ordering::Relaxed) {
            self.drops.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn expects_drops(&self) -> bool {
        self.drops.load(Ordering::Relaxed)
    }

    /// Allows `records` more drops, because the file has reserved that many or has counted as many
    /// earlier drops.
    pub fn allow_drops(&self, records: u64) {
        self.uncounted.fetch_add(records, Ordering::AcqRel);
    }

    fn take_uncounted(&self) -> bool {
        let take = |left: u64| left.checked_sub(1);
        (self.uncounted)
            .try_update(Ordering::AcqRel, Ordering::Acquire, take)
            .is_ok()
    }

    /// Whether no record can be enqueued: all queues are full, or the first segment is not ready.
    pub fn is_full(&self) -> bool {
        !self.has_begun()
            || (self.own_queue().is_none_or(RecordQueue::is_full)
                && self.queues.iter().all(RecordQueue::is_full))
    }

    /// Accepts records from now on. To be called once the first segment of this process is on the
    /// disk: without it a crash could lose records without a trace.
    pub fn begin(&self) {
        self.begun.store(true, Ordering::Release);
    }

    fn has_begun(&self) -> bool {
        self.begun.load(Ordering::Acquire)
    }

    /// The queue of this thread.
    fn own_queue(&self) -> Option<&RecordQueue> {
        self.queues.get(thread_number() % self.queues.len().max(1))
    }

    /// Whether the file lacks a record that was enqueued more than a second ago.
    pub fn is_behind(&self, now: BootTime) -> bool {
        let written = BootTime(self.written_up_to.load(Ordering::Acquire));
        now.since(written).is_some_and(|age| age > BEHIND_AFTER)
    }

    /// How many records wait to be written.
    pub fn waiting(&self) -> usize {
        self.queues.iter().map(RecordQueue::len).sum()
    }

    /// How many records can wait at most.
    pub fn room(&self) -> usize {
        self.queues.iter().map(RecordQueue::capacity).sum()
    }

    /// Takes no more records, and wakes the writer to write the rest.
    pub(super) fn close(&self) {
        self.closed.store(true, Ordering::SeqCst);
        if let Some(writer) = self.writer.get() {
            writer.unpark();
        }
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::SeqCst)
    }

    /// Whether the recorder is closed and no thread is enqueueing a record any more. Every record
    /// taken is then in a queue or already written.
    pub(super) fn is_quiet(&self) -> bool {
        self.is_closed() && self.queues.iter().all(RecordQueue::is_quiet)
    }

    /// Drops all waiting records.
    #[cfg(feature = "measured")]
    pub fn forget(&self) {
        for queue in &self.queues {
            while queue.pop().is_some() {}
        }
    }

    pub(super) fn queues(&self) -> &[RecordQueue] {
        &self.queues
    }

    /// Sets the writer's thread, which [`Recorder::close`] wakes.
    pub(super) fn set_writer(&self, writer: Thread) {
        let _ = self.writer.set(writer);
    }

    pub(super) fn set_written_up_to(&self, moment: BootTime) {
        self.written_up_to.store(moment.0, Ordering::Release);
    }
}
