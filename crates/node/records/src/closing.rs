//! Processes closed segments on a separate thread: it computes their hourly rollups, compresses
//! them, and deletes them when they exceed the age or size limit.

use std::{
    collections::VecDeque,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use chancery_authority::RollupsHead;
use chancery_credential::NodeNumber;
use tracing::{info, warn};

use super::{files, rollups::RollupWriter, walk::segments};

/// The delay before a failed job is retried.
const TRY_AGAIN: Duration = Duration::from_secs(30);

/// The result of processing a closed segment.
#[derive(Debug, Clone, Copy)]
pub(super) struct Closed {
    pub(super) segment: u64,
    /// The segment's file size, if it was compressed.
    pub(super) bytes: Option<u64>,
    pub(super) rollups: Option<RollupsHead>,
}

/// A job for the closer thread. Jobs run in order.
#[derive(Debug, Clone, Copy)]
enum Job {
    /// Roll up and compress this segment.
    Close(u64),
    /// Delete all segments up to and including this one.
    Delete(u64),
}

/// A thread that rolls up, compresses and deletes closed segments, one at a time.
pub(super) struct Closer {
    jobs: Sender<Job>,
    closed: Receiver<Closed>,
    is_stopping: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Closer {
    /// Starts the closer thread, at low priority.
    ///
    /// # Errors
    /// When the system cannot create a thread.
    pub(super) fn start(closing: SegmentProcessor) -> io::Result<Self> {
        let (jobs, to_do) = channel();
        let (done, closed) = channel();
        let is_stopping = Arc::new(AtomicBool::new(false));
        let stopping = Arc::clone(&is_stopping);
        let thread = thread::Builder::new()
            .name("records-close".to_owned())
            .spawn(move || {
                chancery_machine::lower_thread_priority();
                work(closing, &to_do, &done, &stopping);
            })?;
        Ok(Self {
            jobs,
            closed,
            is_stopping,
            thread,
        })
    }

    /// Queues a closed segment for rollup and compression.
    pub(super) fn take(&self, segment: u64) {
        // Sending cannot fail: the thread runs until this sender is dropped.
        let _ = self.jobs.send(Job::Close(segment));
    }

    /// Queues the deletion of all segments up to `through`. They are rolled up first.
    pub(super) fn delete(&self, through: u64) {
        let _ = self.jobs.send(Job::Delete(through));
    }

    /// The segments that were processed since the last call.
    pub(super) fn closed(&self) -> impl Iterator<Item = Closed> + '_ {
        self.closed.try_iter()
    }

    /// Stops the thread after its current segment. The next process handles the remaining segments.
    pub(super) fn finish(self) {
        self.is_stopping.store(true, Ordering::Relaxed);
        drop(self.jobs);
        let _ = self.thread.join();
    }
}

fn work(
    mut closing: SegmentProcessor,
    to_do: &Receiver<Job>,
    done: &Sender<Closed>,
    is_stopping: &AtomicBool,
) {
    let mut waiting = VecDeque::new();
    let mut warned = None;
    loop {
        if waiting.is_empty() {
            match to_do.recv() {
                Ok(job) => waiting.push_back(job),
                Err(_) => return,
            }
        }
        waiting.extend(to_do.try_iter());
        let segment = match waiting.front() {
            Some(Job::Close(..)) if is_stopping.load(Ordering::Relaxed) => {
                waiting.pop_front();
                continue;
            }
            Some(Job::Close(segment)) => *segment,
            Some(Job::Delete(through)) => {
                closing.delete(*through);
                waiting.pop_front();
                continue;
            }
            None => continue,
        };
        let error = match closing.close(segment) {
            Ok(closed) => {
                waiting.pop_front();
                // The receiver is gone once the writer has stopped.
                let _ = done.send(closed);
                continue;
            }
            Err(error) => error,
        };
        if warned.replace(segment) != Some(segment) {
            warn!(
                segment, %error,
                "failed to write the hourly rollups of a closed issuance log segment, or to \
                 compress it; the node will retry"
            );
        }
        // Run the queued deletions now, because they free disk space.
        let deletions = waiting.iter().filter_map(|job| match job {
            Job::Delete(through) => Some(*through),
            Job::Close(..) => None,
        });
        if let Some(through) = deletions.max() {
            closing.delete(through);
            waiting.retain(|job| matches!(job, Job::Close(segment) if *segment > through));
            continue;
        }
        match to_do.recv_timeout(TRY_AGAIN) {
            Ok(job) => waiting.push_back(job),
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
    }
}

/// Rolls up, compresses and deletes the closed segments in a directory.
pub(super) struct SegmentProcessor {
    directory: PathBuf,
    node: NodeNumber,
    compress: bool,
    check_disk_space: Box<dyn Fn() -> io::Result<()> + Send>,
    rollup_writer: Option<RollupWriter>,
}

impl SegmentProcessor {
    pub(super) fn of(
        directory: &Path,
        node: NodeNumber,
        compress: bool,
        check_disk_space: impl Fn() -> io::Result<()> + Send + 'static,
    ) -> Self {
        Self {
            directory: directory.to_owned(),
            node,
            compress,
            check_disk_space: Box::new(check_disk_space),
            rollup_writer: None,
        }
    }

    fn rollup_writer(&mut self) -> io::Result<&mut RollupWriter> {
        Ok(match &mut self.rollup_writer {
            Some(rollup_writer) => rollup_writer,
            none => none.insert(RollupWriter::after_files(&self.directory, self.node)?),
        })
    }

    /// Rolls up a segment, and compresses it if compression is enabled and it is still
    /// uncompressed.
    fn close(&mut self, segment: u64) -> io::Result<Closed> {
        (self.check_disk_space)()?;
        let directory = self.directory.clone();
        let compress = self.compress;
        let rollup_writer = self.rollup_writer()?;
        let sealed = (compress && files::is_plain(&directory, segment)).then(|| {
            files::seal(&directory, segment, |input, length| {
                rollup_writer.add_from(segment, input, length)
            })
        });
        // Add the segment to the hourly rollups. This reads the segment, unless it was already
        // added during compression above.
        rollup_writer.add(segment)?;
        Ok(Closed {
            segment,
            bytes: sealed.transpose()?,
            rollups: rollup_writer.head(),
        })
    }

    /// Deletes the segments up to `through`, oldest first. The hash chain already records the
    /// deletion, so auditors do not see it as damage. Their rollups are written first, if there is
    /// disk space.
    fn delete(&mut self, through: u64) {
        if let Err(error) = self
            .rollup_writer()
            .and_then(|rollup_writer| rollup_writer.flush_through(through))
        {
            warn!(%error, "cannot write the hourly rollups of old issuance log segments");
        }
        let there = segments(&self.directory).unwrap_or_default();
        for segment in there.range(..=through) {
            match files::remove(&self.directory, *segment) {
                Ok(()) => info!(
                    segment,
                    "deleted an issuance log segment that is past the retention limit"
                ),
                Err(error) => {
                    warn!(
                        segment, %error,
                        "failed to delete an issuance log segment that is past the retention limit"
                    );
                    return;
                }
            }
        }
    }
}
