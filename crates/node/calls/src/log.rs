//! The handle of a running node's call log.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
};

use bytes::Bytes;
use parking_lot::RwLock;
use thiserror::Error;
use tokio::sync::{Semaphore, oneshot};

use crate::{
    CallLimits, Found, Query,
    index::{Index, Summary},
    search,
    writer::{Job, Writer},
};

/// The number of batches that can wait for the writer: 16 MiB of the largest reports.
const QUEUE: usize = 256;

/// Why a batch was not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum AppendError {
    /// The queue is full, or the log is closed.
    #[error("the call log is busy")]
    Busy,
    /// The disk is nearly full, and the rest is reserved for the issuance log and the Raft log.
    #[error("the disk is nearly full")]
    DiskFull,
    /// An I/O error occurred. The node logs the details.
    #[error("the call log cannot be written")]
    Failed,
    /// The bytes are not an encoded [`Batch`](crate::Batch).
    #[error("the batch is malformed")]
    Malformed,
}

/// The end of the synced part of a call log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    /// The segment's number.
    pub segment: u64,
    /// The segment's synced length in bytes.
    pub length: u64,
    /// The hash of the chain at that length.
    pub hash: [u8; 32],
}

impl Head {
    pub(crate) const fn of(segment: u64, summary: &Summary) -> Self {
        Self {
            segment,
            length: summary.bytes,
            hash: summary.head,
        }
    }
}

/// The segments, as the writer publishes them to searches.
#[derive(Default)]
pub(crate) struct Catalog {
    pub is_loaded: bool,
    pub closed: BTreeMap<u64, Summary>,
    pub open: Option<(u64, Index)>,
    /// The end of the last segment that this process has closed.
    pub last_closed: Option<Head>,
}

/// A node's call log. Its thread ends when it is closed or dropped.
pub struct CallLog {
    directory: PathBuf,
    pub(crate) catalog: Arc<RwLock<Catalog>>,
    jobs: mpsc::Sender<Job>,
    /// Limits only the queued batches, so that a full queue never prevents a sync.
    queue_slots: Arc<Semaphore>,
    /// How far `maintain` has synced the open segment.
    synced: RwLock<Option<Head>>,
}

impl CallLog {
    /// Starts the log's thread, which recovers the files in the background. Damaged files do not
    /// make this fail.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn open(directory: &Path, limits: &CallLimits, node: u64) -> io::Result<Self> {
        let catalog = Arc::<RwLock<Catalog>>::default();
        let writer = Writer::new(directory, limits, node, catalog.clone())?;
        let (jobs, queue) = mpsc::channel();
        let thread = std::thread::Builder::new().name("calls".to_owned());
        thread.spawn(move || writer.run(&queue))?;
        Ok(Self {
            directory: directory.to_owned(),
            catalog,
            jobs,
            queue_slots: Arc::new(Semaphore::new(QUEUE)),
            synced: RwLock::default(),
        })
    }

    /// Appends an encoded [`Batch`](crate::Batch). On success, searches find the batch, and it
    /// survives a crash of the process. It survives a power loss after the next
    /// [`maintain`](Self::maintain).
    ///
    /// # Errors
    /// Every [`AppendError`].
    pub async fn append(&self, batch: Bytes, received_ms: u64) -> Result<(), AppendError> {
        let slot = self
            .queue_slots
            .clone()
            .try_acquire_owned()
            .map_err(|_| AppendError::Busy)?;
        let job = |done| Job::Append(batch, received_ms, slot, done);
        self.submit(job).await.unwrap_or(Err(AppendError::Busy))
    }

    /// Syncs the log, and deletes what has expired at `now_ms`. Call it every second.
    pub async fn maintain(&self, now_ms: u64) {
        let open = self
            .submit(|done| Job::Maintain(now_ms, done))
            .await
            .flatten();
        let Some((file, head)) = open.filter(|(_, head)| *self.synced.read() != Some(*head)) else {
            return;
        };
        // On another thread, so that no batch waits for the sync.
        match tokio::task::spawn_blocking(move || file.sync_data()).await {
            Ok(Ok(())) => *self.synced.write() = Some(head),
            Ok(Err(error)) => {
                let _ = self.jobs.send(Job::SyncFailed(error));
            }
            Err(_) => {}
        }
    }

    /// The end of what this process has written and synced, if anything.
    #[must_use]
    pub fn head(&self) -> Option<Head> {
        let synced = *self.synced.read();
        let closed = self.catalog.read().last_closed;
        synced
            .into_iter()
            .chain(closed)
            .max_by_key(|it| (it.segment, it.length))
    }

    /// Writes the queued batches, syncs and indexes the open segment, and ends the thread.
    pub async fn close(&self) {
        self.submit(Job::Close).await;
    }

    async fn submit<T>(&self, job: impl FnOnce(oneshot::Sender<T>) -> Job) -> Option<T> {
        let (done, result) = oneshot::channel();
        self.jobs.send(job(done)).ok()?;
        result.await.ok()
    }

    /// Finds one page of calls. It blocks on the disk, and does a bounded amount of work.
    ///
    /// # Errors
    /// The log is not loaded, or the page needs more work than the bound.
    pub fn find(&self, query: &Query) -> io::Result<Found> {
        search::find(&self.directory, &self.catalog, query)
    }
}
