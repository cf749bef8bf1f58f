//! Syncs files on a thread of its own, so that a slow sync does not delay writing.

use std::{
    io,
    sync::{
        Arc,
        mpsc::{Receiver, SyncSender, TryRecvError, sync_channel},
    },
    thread::{self, Thread},
};

use super::disk::SegmentFile;

/// A file to sync, and how much of it is written.
struct Job {
    file: Arc<dyn SegmentFile>,
    up_to: u64,
    /// The writer thread, which is woken when the sync has finished.
    writer: Thread,
}

/// The result of a sync: the byte offset up to which the file is durable.
type Done = io::Result<u64>;

/// A thread that syncs one file at a time.
pub(super) struct Syncer {
    jobs: SyncSender<Job>,
    done: Receiver<Done>,
    busy: bool,
}

impl Syncer {
    /// Starts the thread that syncs files.
    ///
    /// # Errors
    /// When the system cannot create a thread.
    pub(super) fn start() -> io::Result<Self> {
        let (jobs, to_do) = sync_channel::<Job>(1);
        let (results, done) = sync_channel(1);
        thread::Builder::new()
            .name("records-sync".to_owned())
            .spawn(move || {
                for Job {
                    file,
                    up_to,
                    writer,
                } in to_do
                {
                    if results.send(file.sync().map(|()| up_to)).is_err() {
                        return;
                    }
                    writer.unpark();
                }
            })?;
        Ok(Self {
            jobs,
            done,
            busy: false,
        })
    }

    pub(super) const fn is_busy(&self) -> bool {
        self.busy
    }

    /// Begins to sync what `file` has now. Does nothing while another sync is running.
    pub(super) fn begin(&mut self, file: &Arc<dyn SegmentFile>, up_to: u64) {
        if !self.busy {
            let job = Job {
                file: file.clone(),
                up_to,
                writer: thread::current(),
            };
            self.busy = self.jobs.try_send(job).is_ok();
        }
    }

    /// The result of the sync, if it has ended.
    pub(super) fn poll(&mut self) -> Option<Done> {
        let done = match self.done.try_recv() {
            Ok(done) => done,
            Err(TryRecvError::Empty) => return None,
            Err(TryRecvError::Disconnected) => thread_ended(),
        };
        self.busy = false;
        Some(done)
    }

    /// Waits for the sync to end; `None` when none is running.
    pub(super) fn wait(&mut self) -> Option<Done> {
        if !self.busy {
            return None;
        }
        self.busy = false;
        Some(self.done.recv().unwrap_or_else(|_| thread_ended()))
    }
}

fn thread_ended() -> Done {
    Err(io::Error::other(
        "the thread that syncs the issuance log has exited",
    ))
}
