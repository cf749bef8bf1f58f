//! The thread that writes records from the queues into the segments.

use std::{io, sync::Arc, thread, time::Duration};

use chancery_authority::RecordsHead;
use chancery_machine::SystemClock;
use chancery_revocation::BootTime;
use metrics::counter;
use tracing::error;

use super::{
    Cause, Gap, RecordLimits, Recorder,
    closing::Closer,
    disk::{Disk, EndedSegment},
    format::{Ending, RECORD_BYTES, SegmentHeader, Version},
    outage::Outage,
    queues::RecordQueue,
    recover::NextSegment,
    refusals::Refusals,
    retention::EndedSegments,
    segment::{Beginning, Segment},
    start::WriterIdentity,
    syncer::Syncer,
    tail::MAX_UNSYNCED,
    uses::UsageCounter,
};

/// The machine's wall clock, in milliseconds since the Unix epoch. It may be set forwards and back:
/// its time is written into the files, and nothing else depends on it.
pub(super) type WallClock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// How often the queues are drained: a fifth of the 100 ms within which a record must be written.
const DRAIN_EVERY: Duration = Duration::from_millis(20);
/// How often the queues are polled while they are empty.
const POLL_INTERVAL: Duration = Duration::from_millis(60);
/// How often the file is synced: at most this much is lost in a power loss.
const SYNC_EVERY: Duration = Duration::from_secs(1);
/// How often an idle writer appends a progress mark. This sets the precision of the start time of a
/// gap after a crash.
const MARK_EVERY_MS: u64 = 1_000;
/// How often the counts of refused requests are written.
const REFUSALS_EVERY_MS: u64 = 60_000;
/// How often the agents' activity counts are published.
const USES_EVERY_MS: u64 = 3_000;
/// How often the retention period is estimated.
const ESTIMATE_EVERY_MS: u64 = 10_000;
/// The maximum number of records of one batch, and thereby the most that are neither in a queue nor
/// in the file.
pub(super) const BATCH_RECORDS: u64 = 4_096;
/// An upper bound on the records that are written but not synced: a full buffer of the smallest
/// records, plus one batch.
pub(super) const UNSYNCED_RECORDS: u64 = (MAX_UNSYNCED / RECORD_BYTES) as u64 + BATCH_RECORDS;
/// The size beyond which a batch ends, in bytes.
pub(super) const BATCH_BYTES: usize = 1 << 20;
/// How long a stopping node tries to write the remaining records.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The result of one pass over the queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// The queues were not emptied: the next pass follows at once.
    More,
    /// The queues were emptied.
    Idle,
    /// Everything is written, and the last segment is closed.
    Finished,
}

/// Writes a node's records until the recorder is closed.
pub(super) struct Writer<D> {
    recorder: Arc<Recorder>,
    disk: D,
    limits: RecordLimits,
    author: WriterIdentity,
    syncer: Syncer,
    closer: Option<Closer>,
    wall: WallClock,
    segment: Option<Segment>,
    next: NextSegment,
    kept: EndedSegments,
    /// The node's cumulative uptime when this process started, and the time of that start.
    uptime_at_start: (u64, BootTime),
    /// How many records the segments of this process allow to be dropped without being counted.
    reserved: u64,
    /// What was written last has to be synced without delay.
    sync_at_once: bool,
    /// Whether a sync has succeeded since the last progress mark, so that a new mark is due.
    sync_unmarked: bool,
    /// The number of sync requests whose records have been written.
    written_for: u64,
    /// The number of sync requests that the current or last sync covers.
    syncing_for: u64,
    /// Counts of refused requests that are not written yet. `refusals_ms` is the last write's time.
    refusals: Refusals,
    refusals_ms: u64,
    /// Activity counts that are not published yet, and when they were last published.
    uses: UsageCounter,
    uses_ms: u64,
    /// When the retention period was last estimated.
    estimated_ms: u64,
    /// Somebody removed the file of the present segment.
    is_gone: bool,
    /// The log must give up space. That takes a new segment, which records the deletion.
    must_shrink: bool,
    /// The last segment that was queued for rollup and compression.
    closing: u64,
    /// The head to publish once the running sync succeeds.
    syncing_head: Option<RecordsHead>,
    /// The segments have every record that was enqueued before this, in milliseconds since the Unix
    /// epoch by the wall clock.
    as_of_ms: u64,
    /// When the queues were last asked for dropped records, in milliseconds since the Unix epoch.
    drops_seen_ms: u64,
    /// When a header, batch or mark last wrote a timestamp, in milliseconds of the node's
    /// cumulative uptime.
    marked_ms: u64,
    first_queue: usize,
    /// Whether the queues were empty the last time.
    was_empty: bool,
    synced: BootTime,
    /// The last sync failed, and none has succeeded since.
    last_sync_failed: bool,
    outage: Outage,
    /// The records and bytes that the metrics already count.
    counted: (u64, u64),
}

/// Whether `span` has passed since `moment`, by the clock that also runs while the machine is
/// suspended.
fn is_past(moment: BootTime, span: Duration) -> bool {
    SystemClock::boot().since(moment).unwrap_or_default() >= span
}

impl<D: Disk> Writer<D> {
    pub(super) fn new(
        recorder: Arc<Recorder>,
        disk: D,
        limits: RecordLimits,
        author: WriterIdentity,
        (next, kept): (NextSegment, Vec<EndedSegment>),
        wall: WallClock,
    ) -> io::Result<Self> {
        let started_ms = wall();
        let closing = disk.closing(author.node, limits.compress);
        let closer = closing.map(Closer::start).transpose()?;
        Ok(Self {
            recorder,
            disk,
            limits,
            author,
            syncer: Syncer::start()?,
            closer,
            wall,
            segment: None,
            counted: (next.records_before, 0),
            uptime_at_start: (next.uptime_ms, SystemClock::boot()),
            reserved: 0,
            sync_at_once: false,
            sync_unmarked: false,
            written_for: 0,
            syncing_for: 0,
            syncing_head: None,
            closing: 0,
            refusals: Refusals::default(),
            refusals_ms: 0,
            uses: UsageCounter::default(),
            uses_ms: 0,
            estimated_ms: 0,
            is_gone: false,
            must_shrink: false,
            marked_ms: next.uptime_ms,
            next,
            kept: EndedSegments::new(kept),
            as_of_ms: started_ms,
            drops_seen_ms: started_ms,
            first_queue: 0,
            was_empty: false,
            synced: SystemClock::boot(),
            last_sync_failed: false,
            outage: Outage::default(),
        })
    }

    /// Runs until the recorder is closed and everything is written, or until writing has failed for
    /// too long after that. The next start then finds the segment unclosed.
    pub(super) fn run(mut self) {
        let mut give_up = None;
        loop {
            // Check before the pass, so that the pass sees every record that was enqueued.
            let last = self.recorder.is_quiet();
            let pass = self.pass(last);
            self.log_outage(&pass);
            // A disk that is only slow may still complete a sync in time.
            let has_failed = (pass.as_ref()).is_err_and(|it| it.kind() != io::ErrorKind::TimedOut);
            (self.recorder).set_failing(has_failed || self.last_sync_failed);
            match pass {
                Ok(Pass::More) => continue,
                Ok(Pass::Finished) => {
                    self.closer.take().into_iter().for_each(Closer::finish);
                    return;
                }
                Ok(Pass::Idle) | Err(_) => {}
            }
            if self.recorder.is_closed() {
                let closed = *give_up.get_or_insert_with(SystemClock::boot);
                if is_past(closed, CLOSE_TIMEOUT) {
                    error!(
                        "some issuance records could not be written; the next start will record a \
                         gap"
                    );
                    return;
                }
            }
            thread::park_timeout(if self.was_empty {
                POLL_INTERVAL
            } else {
                DRAIN_EVERY
            });
        }
    }

    fn log_outage(&mut self, pass: &io::Result<Pass>) {
        match pass {
            Err(error) => {
                self.outage.begin(error, self.recorder.room());
                if self.reserved > 0 && !self.recorder.may_drop() {
                    self.outage.exhaust(self.reserved);
                }
            }
            Ok(_) if !self.last_sync_failed => self.outage.end(),
            Ok(_) => {}
        }
    }

    /// One pass over the queues. An error loses nothing: the next pass continues where this one
    /// failed, and takes no new records before that has succeeded.
    fn pass(&mut self, last: bool) -> io::Result<Pass> {
        let begun = ((self.wall)(), SystemClock::boot());
        let syncs_wanted = self.recorder.syncs_wanted();
        if let Some(done) = self.syncer.poll() {
            self.note_sync(done)?;
        }
        for closed in self.closer.iter().flat_map(Closer::closed) {
            if let Some(bytes) = closed.bytes {
                self.kept.resize(closed.segment, bytes);
            }
            if let Some(rollups) = closed.rollups {
                self.recorder.set_rollups_head(rollups);
            }
        }
        if self.finish_segment()? == Some(Ending::Stopped) {
            return Ok(Pass::Finished);
        }
        self.begin_segment(begun.0)?;
        self.write()?;
        // Rotate and sync before draining the queues. Otherwise a write that fails in every pass
        // would prevent both forever.
        self.rotate_when_due(begun.0)?;
        if is_past(self.synced, SYNC_EVERY) {
            self.sync();
        }
        self.check_unsynced_limit()?;
        let drained = self.drain(begun.0);
        self.write()?;
        if drained && syncs_wanted > self.written_for {
            self.written_for = syncs_wanted;
            self.sync_at_once = true;
        }
        if self.sync_at_once && !self.syncer.is_busy() {
            self.sync();
            self.sync_at_once = false;
        }
        if drained {
            self.recorder.set_written_up_to(begun.1);
        }
        while let Some(refused) = self.recorder.take_refused() {
            self.uses.add_refused(&refused);
            self.refusals.add(refused);
        }
        let uptime_ms = self.uptime_ms();
        let are_due = uptime_ms.saturating_sub(self.refusals_ms) >= REFUSALS_EVERY_MS;
        if (are_due || last)
            && !self.refusals.is_empty()
            && let Some(segment) = self.segment.as_mut()
        {
            segment.refusals(&mut self.refusals);
            self.refusals_ms = uptime_ms;
        }
        if last || uptime_ms.saturating_sub(self.uses_ms) >= USES_EVERY_MS {
            self.recorder.add_uses(self.uses.take());
            self.uses_ms = uptime_ms;
        }
        if drained && last {
            if let Some(segment) = self.segment.as_mut() {
                segment.close(Ending::Stopped, begun.0);
            }
            self.finish_segment()?;
            return Ok(Pass::Finished);
        }
        Ok(if drained { Pass::Idle } else { Pass::More })
    }

    /// Begins another segment when this one is large or old enough, or the format has changed.
    fn rotate_when_due(&mut self, now_ms: u64) -> io::Result<()> {
        let (uptime_ms, limits) = (self.uptime_ms(), &self.limits);
        let age_ms = limits.segment_seconds.saturating_mul(1000);
        let is_gone = std::mem::take(&mut self.is_gone);
        if is_gone {
            error!(
                "the newest file of the issuance log was deleted while the node was writing it; \
                 starting a new file"
            );
        }
        let must_shrink = std::mem::take(&mut self.must_shrink);
        let is_due = |segment: &&mut Segment| {
            is_gone
                || must_shrink
                || segment.is_full(limits.segment_bytes)
                || segment.age_ms(uptime_ms) >= age_ms
        };
        let Some(segment) = self.segment.as_mut().filter(is_due) else {
            return Ok(());
        };
        segment.close(Ending::Rotated, now_ms);
        self.finish_segment()?;
        self.begin_segment(now_ms)
    }

    fn note_sync(&mut self, done: io::Result<u64>) -> io::Result<()> {
        let Some(segment) = self.segment.as_mut() else {
            return Ok(());
        };
        match done {
            Ok(up_to) => {
                self.recorder.allow_drops(segment.synced(up_to));
                if let Some(head) = self.syncing_head.take() {
                    self.recorder.set_head(head);
                }
                self.recorder.set_syncs_done(self.syncing_for);
                self.last_sync_failed = false;
                self.sync_unmarked = true;
                Ok(())
            }
            Err(error) => {
                segment.tail.rewrite();
                self.syncing_head = None;
                self.last_sync_failed = true;
                Err(error)
            }
        }
    }

    fn sync(&mut self) {
        let Some(segment) = self.segment.as_ref() else {
            return;
        };
        if self.syncer.is_busy() {
            return;
        }
        self.syncing_for = self.written_for;
        if segment.tail.is_unsynced() {
            self.syncing_head = segment.head();
            self.syncer.begin(&segment.file, segment.tail.written());
            self.synced = SystemClock::boot();
        } else {
            self.recorder.set_syncs_done(self.syncing_for);
        }
    }

    fn write(&mut self) -> io::Result<()> {
        let Some(segment) = self.segment.as_mut() else {
            return Ok(());
        };
        segment.write()?;
        let (records, bytes) = (segment.records(), segment.tail.length());
        let (records_before, bytes_before) = std::mem::replace(&mut self.counted, (records, bytes));
        counter!("chancery_records_written_total").increment(records - records_before);
        counter!("chancery_records_bytes_total").increment(bytes.saturating_sub(bytes_before));
        Ok(())
    }

    /// Starts a sync and returns an error if the buffer of unsynced bytes is full.
    fn check_unsynced_limit(&mut self) -> io::Result<()> {
        let is_full = |segment: &Segment| segment.tail.is_full();
        if !self.segment.as_ref().is_some_and(is_full) {
            return Ok(());
        }
        self.sync();
        let slow = "the disk is too slow or stalled: too much data is waiting for fsync";
        Err(io::Error::new(io::ErrorKind::TimedOut, slow))
    }

    /// Syncs a segment that was closed, before the next one refers to its end. Returns how it
    /// ended.
    fn finish_segment(&mut self) -> io::Result<Option<Ending>> {
        let ending = |segment: &Segment| segment.ending();
        let Some(ending) = self.segment.as_ref().and_then(ending) else {
            return Ok(None);
        };
        if let Some(done) = self.syncer.wait() {
            self.note_sync(done)?;
        }
        self.write()?;
        if let Some(segment) = self.segment.as_ref() {
            let up_to = segment.tail.written();
            self.syncing_for = self.written_for;
            self.syncing_head = segment.head();
            let done = segment.file.sync().map(|()| up_to);
            self.note_sync(done)?;
        }
        let Some(segment) = self.segment.take() else {
            return Ok(None);
        };
        self.kept.push(EndedSegment {
            segment: segment.number(),
            bytes: segment.end().length,
            uptime_ms: self.uptime_ms(),
            is_compressed: false,
        });
        self.next = NextSegment {
            number: segment.number() + 1,
            previous: segment.end(),
            records_before: segment.records(),
            uptime_ms: self.uptime_ms(),
            gap: None,
        };
        Ok(Some(ending))
    }

    fn begin_segment(&mut self, now_ms: u64) -> io::Result<()> {
        if self.segment.is_some() {
            return Ok(());
        }
        let reserved = self.reservation();
        let beginning = Beginning {
            header: SegmentHeader {
                version: Version::Second,
                segment: self.next.number,
                node: self.author.node,
                cluster_id: self.author.cluster_id,
                process: self.author.process,
                boot: self.author.boot.0,
                begun_ms: now_ms,
                previous: self.next.previous,
                as_of_ms: self.as_of_ms,
                records_before: self.next.records_before,
                waiting_at_most: self.recorder.room() as u64 + BATCH_RECORDS,
                uncounted_at_most: reserved,
                unsynced_at_most: UNSYNCED_RECORDS,
                uptime_ms: self.uptime_ms(),
            },
            gap: self.next.gap.clone(),
            deleted: (self.kept).last_to_delete(&self.limits, self.disk.space()?, self.uptime_ms()),
        };
        let (bytes, chain) = beginning.encode();
        let file = self.disk.create(self.next.number, &bytes)?;
        let length = bytes.len() as u64;
        self.segment = Some(Segment::new(file, &beginning.header, chain, length));
        // The segment is on the disk, and says how many records may be missing: that many may be
        // dropped.
        self.recorder.allow_drops(reserved - self.reserved);
        self.reserved = reserved;
        self.recorder.begin();
        self.counted.1 = 0;
        self.sync_unmarked = false;
        self.marked_ms = self.uptime_ms();
        self.synced = SystemClock::boot();
        let Some(closer) = &self.closer else {
            if let Some(through) = beginning.deleted {
                self.kept.delete_through(through, &self.disk);
            }
            return Ok(());
        };
        // Every ended segment now has a successor. At startup this covers all existing segments.
        for segment in self.kept.after(self.closing) {
            closer.take(segment);
            self.closing = segment;
        }
        if let Some(through) = beginning.deleted {
            self.kept.forget_through(through);
            closer.delete(through);
        }
        Ok(())
    }

    /// The cumulative uptime of this node's processes, in milliseconds.
    fn uptime_ms(&self) -> u64 {
        let (before_ms, began) = self.uptime_at_start;
        let since = SystemClock::boot().since(began).unwrap_or_default();
        before_ms.saturating_add(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    /// How many records the next segment or mark allows to be dropped without being counted.
    fn reservation(&self) -> u64 {
        if self.recorder.expects_drops() {
            self.limits.uncounted
        } else {
            self.reserved
        }
    }

    /// Takes a batch from the queues into the segment. Returns whether the queues were emptied.
    fn drain(&mut self, now_ms: u64) -> bool {
        let Some(segment) = self.segment.as_mut() else {
            return false;
        };
        let recorder = self.recorder.clone();
        let queues = recorder.queues();
        let mut room = BATCH_RECORDS;
        let mut drained = true;
        // Each pass begins with another queue, so that none waits behind a busy one for ever.
        'queues: for step in 0..queues.len() {
            let number = (self.first_queue + step) % queues.len();
            while let Some(issued) = queues.get(number).and_then(RecordQueue::pop) {
                room -= 1;
                let batch = segment.add(&issued);
                self.uses.add(issued);
                if batch >= BATCH_BYTES || room == 0 {
                    self.first_queue = number + 1;
                    drained = false;
                    break 'queues;
                }
            }
        }
        self.was_empty = room == BATCH_RECORDS;
        if drained {
            self.as_of_ms = now_ms;
        }
        let written = segment.end_batch(self.as_of_ms) > 0;
        if let Some(gap) = dropped(queues, self.drops_seen_ms, now_ms) {
            counter!("chancery_records_dropped_total").increment(gap.records);
            segment.gap(&gap);
            segment.allow_drops_later(gap.records);
            self.outage.dropped(gap.records);
        }
        self.drops_seen_ms = now_ms;
        let uptime_ms = self.uptime_ms();
        if written {
            self.marked_ms = uptime_ms;
        }
        if uptime_ms.saturating_sub(self.estimated_ms) >= ESTIMATE_EVERY_MS {
            self.estimated_ms = uptime_ms;
            let gone = self.segment.as_ref().map(Segment::number);
            self.is_gone = gone.is_some_and(|segment| !self.disk.has(segment));
            let written = (self.segment.as_ref()).map_or((0, 0), |segment| {
                (segment.tail.length(), segment.age_ms(uptime_ms))
            });
            // If this fails, so does the next rotation, which reports it.
            if let Ok(space) = self.disk.space() {
                let reach_ms = self
                    .kept
                    .retention_estimate_ms(&self.limits, space, written);
                self.recorder.set_reach_ms(reach_ms);
                self.must_shrink = self.kept.must_shrink(&self.limits, space);
            }
        }
        let idle = drained && uptime_ms.saturating_sub(self.marked_ms) >= MARK_EVERY_MS;
        if idle || self.sync_unmarked {
            self.mark();
        }
        self.reserve();
        drained
    }

    /// Appends a mark.
    fn mark(&mut self) {
        let (uptime_ms, reserved) = (self.uptime_ms(), self.reserved);
        if let Some(segment) = self.segment.as_mut() {
            segment.mark(self.as_of_ms, uptime_ms, reserved);
            self.marked_ms = uptime_ms;
            self.sync_unmarked = false;
        }
    }

    /// If drops are expected, appends a mark with the number of records that may be dropped, and
    /// requests an immediate sync. Dropping is allowed only once that mark is on disk.
    fn reserve(&mut self) {
        let more = self.reservation().saturating_sub(self.reserved);
        if more == 0 {
            return;
        }
        self.reserved += more;
        self.mark();
        if let Some(segment) = self.segment.as_mut() {
            segment.allow_drops_later(more);
        }
        self.sync_at_once = true;
    }
}

/// The records that were dropped since the queues were last asked. The gap covers both times, even
/// if the clock was set back in between.
fn dropped(queues: &[RecordQueue], from_ms: u64, to_ms: u64) -> Option<Gap> {
    let mut gap: Option<Gap> = None;
    for dropped in queues.iter().filter_map(RecordQueue::take_dropped) {
        let gap = gap.get_or_insert_with(|| Gap {
            cause: Cause::Dropped,
            records: 0,
            from_ms: from_ms.min(to_ms),
            to_ms: to_ms.max(from_ms),
            signing_keys: Vec::new(),
            torn_bytes: 0,
        });
        gap.records += dropped.records;
        gap.signing_keys.extend([dropped.lowest, dropped.highest]);
    }
    if let Some(gap) = &mut gap {
        gap.signing_keys.sort_unstable();
        gap.signing_keys.dedup();
    }
    gap
}
