//! The group commit as a task on the simulation's single thread. Queued changes reach the disk
//! after one delay, and waiters are notified after another.

use std::{
    path::{Path, PathBuf},
    sync::{Arc, Weak},
};

use parking_lot::Mutex;

use super::{
    commit::{CommitShared, Sink},
    queue::{Change, Drained},
};
use crate::{
    Result,
    simulated::{self, Moment},
};

/// Writes queued changes until its [`CommitShared`] is closed.
pub(super) struct Writer {
    shared: Arc<CommitShared>,
    disk: Arc<Mutex<Disk>>,
}

/// The database, and the batch that is being written to it.
struct Disk {
    sink: Sink,
    writing: Option<Drained>,
}

impl Writer {
    #[allow(clippy::unnecessary_wraps, reason = "a thread may not be had")]
    pub(super) fn start(shared: Arc<CommitShared>, sink: Sink, path: &Path) -> Result<Self> {
        let writing = None;
        let disk = Arc::new(Mutex::new(Disk { sink, writing }));
        tokio::spawn(write(
            Arc::downgrade(&shared),
            disk.clone(),
            path.to_owned(),
        ));
        Ok(Self { shared, disk })
    }

    /// Writes all queued changes immediately.
    pub(super) fn end(&self) {
        let mut disk = self.disk.lock();
        while let Some(drained) = disk.writing.take().or_else(|| self.shared.take_now()) {
            let outcome = self.shared.written(&mut disk.sink, &drained);
            self.shared.report_outcome(drained, &outcome);
        }
    }
}

async fn write(shared: Weak<CommitShared>, disk: Arc<Mutex<Disk>>, path: PathBuf) {
    let root = path;
    loop {
        let Some(shared) = shared.upgrade() else {
            return;
        };
        let called = shared.called.clone();
        if let Some(drained) = shared.take_now() {
            disk.lock().writing = Some(drained);
            tokio::time::sleep(simulated::moment(&root)).await;
            let Some((drained, outcome)) = written(&shared, &disk) else {
                return;
            };
            // Leave a window in which the batch is durable but not yet acknowledged.
            tokio::time::sleep(simulated::moment(&root) / 4).await;
            if !drained.waiting.is_empty() {
                simulated::acknowledge(&root.join(super::DIRECTORY));
            }
            for waiting in &drained.waiting {
                match waiting.change {
                    Change::Vote(_) => simulated::record_event(&root, Moment::Vote),
                    Change::Purge { .. } => simulated::record_event(&root, Moment::Purge),
                    Change::Append { .. } | Change::Truncate { .. } => {}
                }
            }
            shared.report_outcome(drained, &outcome);
            continue;
        }
        if shared.is_closed() {
            return;
        }
        drop(shared);
        called.notified().await;
    }
}

/// Writes the in-flight batch, and returns it with the result; `None` if it was written already.
fn written(shared: &CommitShared, disk: &Mutex<Disk>) -> Option<(Drained, Result<()>)> {
    let mut disk = disk.lock();
    let drained = disk.writing.take()?;
    let outcome = shared.written(&mut disk.sink, &drained);
    Some((drained, outcome))
}
