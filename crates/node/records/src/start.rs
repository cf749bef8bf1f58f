//! Starts and stops the threads that write a node's records.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
};

use chancery_credential::{ClusterId, NodeNumber, SigningKeyNumber};
use chancery_machine::SystemClock;
use thiserror::Error;
use tokio::sync::oneshot;
use tracing::{error, warn};

use super::{
    Cause, RecordLimits, Recorder,
    boot::BootId,
    disk::{Directory, Disk, EndedSegment},
    recover::{NextSegment, recover, set_end_times},
    writer::{WallClock, Writer},
};

/// Why the issuance log cannot be opened. The node does not start without it.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RecordsError {
    /// The existing records cannot be read.
    #[error(
        "the issuance log in `{}` cannot be read: {source}; make the directory readable and \
         writable for this process, or repair the disk", path.display()
    )]
    Directory {
        /// The issuance log's directory.
        path: PathBuf,
        /// An I/O error.
        source: io::Error,
    },
    /// The system could not create a thread.
    #[error("the system could not create a thread to write the issuance log: {0}")]
    Threads(io::Error),
}

/// The process that writes the records.
#[derive(Debug, Clone, Copy)]
pub struct WriterIdentity {
    pub node: NodeNumber,
    pub cluster_id: ClusterId,
    /// Distinguishes this process from all others of the node.
    pub process: u64,
    /// The boot of the machine that it runs in.
    pub boot: BootId,
}

/// The running recorder of a node.
#[derive(Debug)]
pub struct Records {
    recorder: Arc<Recorder>,
    ended: oneshot::Receiver<()>,
}

impl Records {
    pub fn recorder(&self) -> &Arc<Recorder> {
        &self.recorder
    }

    /// Takes no more records and waits until the rest are written, for a few seconds at most, since
    /// the disk may be full.
    pub async fn close(mut self) {
        self.recorder.close();
        let _ = (&mut self.ended).await;
    }
}

impl Drop for Records {
    fn drop(&mut self) {
        self.recorder.close();
    }
}

/// Continues the chain of a directory, on a thread of its own. `threads` is the number of minting
/// threads, each of which gets a queue. `signing_keys_of` returns the signing keys that an earlier
/// process of this node registered, or those of all its processes. `guard` is dropped when the
/// writing thread ends, for whatever reason.
///
/// # Errors
/// [`RecordsError`]. A disk that cannot be *written* is no error: the node then reports that its
/// records are behind, and keeps trying.
pub fn start(
    path: &Path,
    limits: &RecordLimits,
    threads: usize,
    author: WriterIdentity,
    signing_keys_of: &dyn Fn(Option<u64>) -> Vec<SigningKeyNumber>,
    guard: impl Send + 'static,
) -> Result<Records, RecordsError> {
    let wall = Arc::new(SystemClock::wall_ms);
    start_with_clock(path, limits, threads, author, signing_keys_of, wall, guard)
}

/// Like [`start`], with another wall clock.
pub(super) fn start_with_clock(
    path: &Path,
    limits: &RecordLimits,
    threads: usize,
    author: WriterIdentity,
    signing_keys_of: &dyn Fn(Option<u64>) -> Vec<SigningKeyNumber>,
    wall: WallClock,
    guard: impl Send + 'static,
) -> Result<Records, RecordsError> {
    let unreadable = |source| RecordsError::Directory {
        path: path.to_owned(),
        source,
    };
    let directory = Directory::open(path).map_err(unreadable)?;
    let mut kept = directory.segments().map_err(unreadable)?;
    let now_ms = wall();
    let next =
        recover(&directory, &kept, now_ms, author.boot, signing_keys_of).map_err(unreadable)?;
    set_end_times(&directory, &mut kept, &next);
    log_gap(&next);
    start_on_disk(
        directory,
        limits,
        threads,
        author,
        (next, kept),
        wall,
        guard,
    )
    .map_err(RecordsError::Threads)
}

/// Like [`start`], for any [`Disk`]. `found` is the result of recovery.
pub(super) fn start_on_disk<D: Disk + 'static>(
    disk: D,
    limits: &RecordLimits,
    threads: usize,
    author: WriterIdentity,
    found: (NextSegment, Vec<EndedSegment>),
    wall: WallClock,
    guard: impl Send + 'static,
) -> io::Result<Records> {
    let waiting = usize::try_from(limits.waiting).unwrap_or(usize::MAX);
    let recorder = Arc::new(Recorder::new(threads, waiting, SystemClock::boot()));
    let writer = Writer::new(recorder.clone(), disk, limits.clone(), author, found, wall)?;
    let (end, ended) = oneshot::channel();
    let thread = thread::Builder::new()
        .name("records".to_owned())
        .spawn(move || {
            let _guard = guard;
            writer.run();
            let _ = end.send(());
        })?;
    recorder.set_writer(thread.thread().clone());
    Ok(Records { recorder, ended })
}

fn log_gap(next: &NextSegment) {
    let Some(gap) = &next.gap else {
        return;
    };
    let signing_keys: Vec<String> = gap.signing_keys.iter().map(ToString::to_string).collect();
    let signing_keys = signing_keys.join(", ");
    let (from_ms, to_ms, torn_bytes) = (gap.from_ms, gap.to_ms, gap.torn_bytes);
    if gap.cause == Cause::Damage {
        error!(
            segment = next.number - 1, from_ms, to_ms, issuers = %signing_keys, torn_bytes,
            "the newest segment of the issuance log is damaged: keep the file, and run `chancery \
             records verify`"
        );
    } else if gap.cause == Cause::Absent {
        warn!(
            issuers = %signing_keys,
            "the issuance log is missing, although this node may have minted tokens before, so the \
             new log starts with a gap; if the old files are kept elsewhere, `chancery records \
             find` can still read them"
        );
    } else {
        warn!(
            from_ms, to_ms, issuers = %signing_keys, torn_bytes, at_most = gap.records,
            cause = gap.cause.as_str(),
            "the node did not close its issuance log when it last exited; its last records may be \
             missing, so a gap is recorded"
        );
    }
}
