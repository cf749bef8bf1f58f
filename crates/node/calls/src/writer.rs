//! The thread that recovers, appends, indexes and deletes segments.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use bytes::Bytes;
use chancery_files::durable;
use chancery_machine::{Disk, DiskSpace};
use metrics::{counter, gauge};
use parking_lot::RwLock;
use prost::Message as _;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tracing::{error, warn};
use zstd::bulk::Compressor;

use crate::{
    AppendError, Batch, CallLimits,
    batch::MAX_BATCH_BYTES,
    files::{self, index_path, segment_path},
    index::{Described, Index, Summary},
    log::{Catalog, Head},
    segment::{self, Hash, Header},
};

const SEGMENT_BYTES: u64 = 16 << 20;
const SEGMENT_AGE: Duration = Duration::from_secs(3_600);
/// The free space that the call log leaves: twice the level at which a node warns about its disk.
const SPARE_BYTES: u64 = 1 << 30;
/// The period over which the write rate is measured, to estimate how long calls stay in the log
/// before its size limit is reached. A short burst of writes is averaged over at least
/// `MIN_RATE_WINDOW_MS`.
const RATE_WINDOW_MS: u64 = 600_000;
const MIN_RATE_WINDOW_MS: u64 = 60_000;
/// How long the writer refuses batches after an I/O error.
const RETRY_AFTER: Duration = Duration::from_secs(10);

pub(crate) enum Job {
    Append(
        Bytes,
        u64,
        OwnedSemaphorePermit,
        oneshot::Sender<Result<(), AppendError>>,
    ),
    /// Answers with the open segment, which the caller syncs.
    Maintain(u64, oneshot::Sender<Option<(Arc<File>, Head)>>),
    SyncFailed(io::Error),
    Close(oneshot::Sender<()>),
}

struct OpenSegment {
    file: Arc<File>,
    since: Instant,
}

pub(crate) struct Writer {
    directory: PathBuf,
    limits: CallLimits,
    node: u64,
    catalog: Arc<RwLock<Catalog>>,
    compressor: Compressor<'static>,
    open: Option<OpenSegment>,
    /// The quota in effect on this disk.
    keep_bytes: u64,
    has_space: bool,
    /// When the last operation failed with an I/O error. If set, segments are reloaded before a
    /// write.
    failed_at: Option<Instant>,
}

impl Writer {
    pub(crate) fn new(
        directory: &Path,
        limits: &CallLimits,
        node: u64,
        catalog: Arc<RwLock<Catalog>>,
    ) -> io::Result<Self> {
        Ok(Self {
            directory: directory.to_owned(),
            limits: limits.clone(),
            node,
            catalog,
            compressor: Compressor::new(1)?,
            open: None,
            keep_bytes: limits.keep_bytes.unwrap_or(u64::MAX),
            has_space: true,
            failed_at: None,
        })
    }

    pub(crate) fn run(mut self, queue: &mpsc::Receiver<Job>) {
        // `attempt` logs each failure that is discarded here, and the next job retries.
        let _ = self.attempt(Self::load);
        for job in queue {
            match job {
                Job::Append(batch, received_ms, _slot, done) => {
                    let _ = done.send(self.append(batch, received_ms));
                }
                Job::Maintain(now_ms, done) => {
                    let maintained = self.attempt(|writer| writer.maintain(now_ms));
                    let is_writable = maintained.is_ok() && self.has_space;
                    gauge!("chancery_call_log_writable").set(u8::from(is_writable));
                    let _ = done.send(maintained.ok().and_then(|()| self.open_segment()));
                }
                Job::SyncFailed(error) => {
                    let _ = self.attempt(|_| Err::<(), _>(error));
                }
                Job::Close(done) => {
                    // After an error, `attempt` may do nothing, but earlier batches were acknowledged.
                    if let Some(open) = self.open.as_ref().filter(|_| self.failed_at.is_some())
                        && let Err(error) = open.file.sync_data()
                    {
                        error!(%error, "cannot sync the call log");
                    }
                    let _ = self.attempt(Self::close_segment);
                    let _ = done.send(());
                    return;
                }
            }
        }
    }

    fn open_segment(&self) -> Option<(Arc<File>, Head)> {
        let catalog = self.catalog.read();
        let (number, index) = catalog.open.as_ref()?;
        Some((
            self.open.as_ref()?.file.clone(),
            Head::of(*number, &index.summary),
        ))
    }

    /// Runs `work`. After an I/O error, fails for ten seconds, and then reloads the segments first.
    fn attempt<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> Result<T, AppendError> {
        let recovered = match self.failed_at {
            Some(at) if at.elapsed() < RETRY_AFTER => return Err(AppendError::Failed),
            Some(_) => self.load(),
            None => Ok(()),
        };
        let outcome = recovered.and_then(|()| work(self));
        self.failed_at = outcome.is_err().then(Instant::now);
        outcome.map_err(|error| {
            counter!("chancery_call_log_errors_total").increment(1);
            let directory = self.directory.display();
            error!(%error, %directory, "cannot write the call log; mints are not affected");
            AppendError::Failed
        })
    }

    /// Reads the summaries of all segments, and closes those that a crash left open.
    fn load(&mut self) -> io::Result<()> {
        self.open = None;
        durable::create_private_directory(&self.directory)?;
        let summary = |number| (number, summary_of(&self.directory, number));
        let numbers = files::segments(&self.directory)?;
        let closed = numbers.into_iter().map(summary).collect();
        *self.catalog.write() = Catalog {
            is_loaded: true,
            closed,
            open: None,
            last_closed: None,
        };
        self.measure_disk().map(drop)
    }

    fn measure_disk(&mut self) -> io::Result<Disk> {
        let disk = Disk::of(&self.directory)?;
        // Only a disk that is short of space needs the log's size, which takes a pass over all segments.
        let wanted = match self.limits.keep_bytes {
            Some(bytes) => bytes,
            None if disk.is_short() => disk.log_limit(4, self.bytes()),
            None => disk.total / 4,
        };
        let (keep_bytes, has_space) = allowance(disk, wanted);
        if self.has_space && !has_space {
            warn!("the disk is nearly full: this node stores no calls until it has more space");
        }
        (self.keep_bytes, self.has_space) = (keep_bytes, has_space);
        Ok(disk)
    }

    fn append(&mut self, encoded: Bytes, received_ms: u64) -> Result<(), AppendError> {
        if encoded.len() > MAX_BATCH_BYTES {
            return Err(AppendError::Malformed);
        }
        let mut batch = Batch::decode(encoded).map_err(|_| AppendError::Malformed)?;
        batch.received_ms = received_ms;
        self.attempt(|writer| {
            let disk = writer.measure_disk()?;
            // Gaps are small, and may use some of the spare space.
            let is_gap = batch.tokens.is_empty();
            match writer.has_space || (is_gap && disk.room() == DiskSpace::Enough) {
                true => writer.write(batch),
                false => Ok(Err(AppendError::DiskFull)),
            }
        })?
    }

    fn write(&mut self, batch: Batch) -> io::Result<Result<(), AppendError>> {
        let segment_bytes = SEGMENT_BYTES.min(self.keep_bytes / 8);
        let has_capacity = |index: &Index| !index.is_full() && index.summary.bytes < segment_bytes;
        let open = self
            .catalog
            .read()
            .open
            .as_ref()
            .map(|it| (it.1.summary, has_capacity(&it.1)));
        let summary = match open {
            Some((summary, true)) => summary,
            _ => self.begin_segment(batch.received_ms)?,
        };
        let (mut out, mut frames, mut head) = (Vec::new(), Vec::new(), summary.head);
        for part in batch.into_parts() {
            let start = out.len();
            head = segment::put_frame(&mut out, &mut self.compressor, &head, &part)?;
            match Described::new(summary.bytes as usize + start, out.len() - start, &part) {
                Some(frame) => frames.push(frame),
                None => return Ok(Err(AppendError::Malformed)),
            }
        }
        let open = self.open.as_ref().ok_or(io::ErrorKind::NotFound)?;
        open.file.as_ref().write_all(&out)?;
        if let Some((_, index)) = &mut self.catalog.write().open {
            for frame in frames {
                index.add(frame);
            }
            index.summary.bytes += out.len() as u64;
            index.summary.head = head;
        }
        Ok(Ok(()))
    }

    fn begin_segment(&mut self, created_ms: u64) -> io::Result<Summary> {
        self.close_segment()?;
        let last = (self.catalog.read().closed.last_key_value()).map(|(at, it)| (*at, it.head));
        let (last, previous) = last.unwrap_or_default();
        let header = Header {
            node: self.node,
            segment: last + 1,
            created_ms,
            previous,
        };
        let (bytes, head) = header.encode();
        // An index can outlive a segment that was deleted by hand.
        files::remove(&self.directory, header.segment)?;
        self.open = Some(OpenSegment {
            file: files::write(&segment_path(&self.directory, header.segment), &bytes)?.into(),
            since: Instant::now(),
        });
        let summary = Summary::new(created_ms, bytes.len() as u64, head);
        self.catalog.write().open = Some((header.segment, Index::new(summary)));
        self.delete_old(0)?;
        Ok(summary)
    }

    fn close_segment(&mut self) -> io::Result<()> {
        let Some(open) = self.open.take() else {
            return Ok(());
        };
        open.file.sync_data()?;
        let encoded = (self.catalog.read().open.as_ref()).map(|(at, it)| (*at, it.encode()));
        if let Some((number, index)) = encoded {
            files::write(&index_path(&self.directory, number), &index)?;
        }
        let mut catalog = self.catalog.write();
        if let Some((number, index)) = catalog.open.take() {
            catalog.last_closed = Some(Head::of(number, &index.summary));
            catalog.closed.insert(number, index.summary);
        }
        Ok(())
    }

    fn maintain(&mut self, now_ms: u64) -> io::Result<()> {
        self.measure_disk()?;
        // Only a successful write shows that a failure is over, and no batch may arrive.
        if self.failed_at.is_some() && self.has_space {
            self.begin_segment(now_ms)?;
        }
        if (self.open.as_ref()).is_some_and(|open| open.since.elapsed() >= SEGMENT_AGE) {
            self.close_segment()?;
        }
        let expired_ms = now_ms.saturating_sub(self.limits.keep_seconds.saturating_mul(1_000));
        // The newest segment holds the hash chain's head, so start another before deleting it.
        let newest = self.catalog.read().closed.values().next_back().copied();
        if self.open.is_none()
            && newest
                .is_some_and(|summary| summary.frames > 0 && summary.times.received_ms < expired_ms)
        {
            self.begin_segment(now_ms)?;
        }
        self.report_retention(now_ms);
        self.delete_old(expired_ms)
    }

    fn report_retention(&self, now_ms: u64) {
        let catalog = self.catalog.read();
        let open = catalog.open.iter().map(|(_, index)| &index.summary);
        let newest_first = open.chain(catalog.closed.values().rev());
        let segments = newest_first.map(|it| (it.created_ms, it.disk_bytes()));
        let seconds = retention_seconds(segments, self.keep_bytes, now_ms);
        gauge!("chancery_call_log_retention_seconds")
            .set(seconds.min(self.limits.keep_seconds) as f64);
    }

    /// The size of all segments.
    fn bytes(&self) -> u64 {
        let catalog = self.catalog.read();
        let open = catalog.open.iter().map(|(_, index)| &index.summary);
        let summaries = catalog.closed.values().chain(open);
        summaries.map(Summary::disk_bytes).sum()
    }

    /// Deletes the oldest segments while they exceed the quota, or ended before `expired_ms`.
    fn delete_old(&mut self, expired_ms: u64) -> io::Result<()> {
        let mut total = self.bytes();
        loop {
            let mut catalog = self.catalog.write();
            let is_newest = catalog.open.is_none() && catalog.closed.len() == 1;
            let is_old =
                |it: &Summary| total > self.keep_bytes || it.times.received_ms < expired_ms;
            let oldest = catalog.closed.first_entry();
            let Some(oldest) = oldest.filter(|oldest| !is_newest && is_old(oldest.get())) else {
                gauge!("chancery_call_log_bytes").set(total as f64);
                return Ok(());
            };
            let (number, summary) = oldest.remove_entry();
            drop(catalog);
            total -= summary.disk_bytes();
            files::remove(&self.directory, number)?;
        }
    }
}

/// Estimates how many seconds it takes to write `keep_bytes` at the recent rate; `u64::MAX` if
/// nothing was written. `segments` yields each segment's creation time and size, newest first.
fn retention_seconds(
    segments: impl Iterator<Item = (u64, u64)>,
    keep_bytes: u64,
    now_ms: u64,
) -> u64 {
    let (mut bytes, mut period_ms) = (0_u64, 0);
    for (created_ms, size) in segments {
        (bytes, period_ms) = (
            bytes.saturating_add(size),
            now_ms.saturating_sub(created_ms),
        );
        if period_ms >= RATE_WINDOW_MS {
            break;
        }
    }
    // A short burst would overstate the write rate, so average over at least a minute. Skip that if
    // the burst has already filled half of `keep_bytes`.
    if bytes < keep_bytes / 2 {
        period_ms = period_ms.max(MIN_RATE_WINDOW_MS);
    }
    let scaled = u128::from(keep_bytes) * u128::from(period_ms) / 1_000;
    let seconds = scaled.checked_div(bytes.into());
    seconds
        .and_then(|it| it.try_into().ok())
        .unwrap_or(u64::MAX)
}

/// The summary of a closed segment, whose index is rebuilt if necessary.
pub(crate) fn summary_of(directory: &Path, number: u64) -> Summary {
    load_index(directory, number).unwrap_or_else(|error| {
        warn!(%error, segment = number, "cannot index a segment of the call log");
        let file = fs::metadata(segment_path(directory, number)).ok();
        let modified = file
            .as_ref()
            .map_or(0, |metadata| metadata.mtime().unsigned_abs());
        let (time_ms, bytes) = (
            modified.saturating_mul(1_000),
            file.map_or(0, |metadata| metadata.len()),
        );
        let mut summary = Summary::new(time_ms, bytes, Hash::default());
        summary.is_damaged = true;
        summary
    })
}

fn load_index(directory: &Path, number: u64) -> io::Result<Summary> {
    let path = segment_path(directory, number);
    let index_path = index_path(directory, number);
    let bytes = fs::metadata(&path)?.len();
    // An index that cannot be read is rebuilt from its segment.
    let saved = File::open(&index_path).and_then(|index| Summary::read(&index));
    if let Some(summary) = saved.ok().filter(|summary| summary.bytes == bytes) {
        return Ok(summary);
    }
    File::open(&path)?.sync_all()?;
    let (index, scan) = Index::build(&files::read(&path)?.unwrap_or_default(), |_| {})?;
    if let Some((offset, what)) = scan.damage {
        warn!(
            segment = number,
            offset, what, "the call log is damaged; run `chancery records verify --calls`"
        );
    }
    files::write(&index_path, &index.encode())?;
    Ok(index.summary)
}

/// The log's maximum size on `disk`.
#[must_use]
pub fn quota(disk: Disk, keep_bytes: u64) -> u64 {
    match disk.total / 4 {
        // An unlimited in-memory file system reports a size of 0: apply only `keep_bytes`.
        0 => keep_bytes,
        quarter => keep_bytes.min(quarter),
    }
}

/// The free space on `disk` at which the log stops growing.
#[must_use]
pub fn spare_bytes(disk: Disk) -> u64 {
    SPARE_BYTES.min(disk.total / 2)
}

/// The log's maximum size on `disk`, and whether the log may grow now.
fn allowance(disk: Disk, keep_bytes: u64) -> (u64, bool) {
    let has_space = disk.total == 0 || disk.free > spare_bytes(disk);
    (quota(disk, keep_bytes), has_space)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_follows_the_recent_rate_and_not_the_age_of_the_oldest_call() {
        const NOW_S: u64 = 1_000_000;
        // Each case lists the segments as (age in seconds, size), and then the expected retention
        // in seconds. The quota is 6,000 bytes.
        for (segments, expected) in [
            (&[][..], u64::MAX),
            (&[(1, 10)], 36_000),
            (&[(300, 500), (600, 500), (900_000, 10)], 3_600),
            (&[(3_000, 1), (3_010, 5_000)], 18_000_000),
            (&[(5, 3_000), (10, 3_000)], 10),
        ] {
            let dated = segments
                .iter()
                .map(|(age, size)| ((NOW_S - age) * 1_000, *size));
            assert_eq!(retention_seconds(dated, 6_000, NOW_S * 1_000), expected);
        }
    }

    #[test]
    fn the_call_log_leaves_spare_space_and_uses_at_most_a_quarter_of_the_disk() {
        for total in [64 << 20, 1 << 30, 4 << 30, 1 << 40] {
            for free in (0..40).map(|shift| total >> shift) {
                let disk = Disk { free, total };
                let (keep_bytes, has_space) = allowance(disk, 8 << 30);
                assert!(keep_bytes <= total / 4 && keep_bytes <= 8 << 30);
                assert!(!has_space || disk.room() == DiskSpace::Enough, "{disk:?}");
                assert!(has_space || free < total, "{disk:?}");
            }
        }
    }
}
