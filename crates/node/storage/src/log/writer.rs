//! The thread of the group commit.

use std::{
    path::Path,
    sync::Arc,
    thread::{self, JoinHandle},
};

use parking_lot::Mutex;

use super::commit::{self, CommitShared, Sink};
use crate::{Error, Result};

/// Runs the group-commit thread until its [`CommitShared`] is closed.
pub(super) struct Writer(Mutex<Option<JoinHandle<()>>>);

impl Writer {
    pub(super) fn start(shared: Arc<CommitShared>, sink: Sink, path: &Path) -> Result<Self> {
        let thread = thread::Builder::new()
            .name("log-commit".into())
            .spawn(move || commit::run(&shared, sink))
            .map_err(Error::io(path, "start the group-commit thread"))?;
        Ok(Self(Mutex::new(Some(thread))))
    }

    /// Waits until all queued changes are written. [`CommitShared::close`] must have been called.
    pub(super) fn end(&self) {
        let Some(thread) = self.0.lock().take() else {
            return;
        };
        // The last handle may be dropped in a callback, and the thread cannot wait for itself.
        if thread.thread().id() != thread::current().id() && thread.join().is_err() {
            tracing::error!("the group-commit thread panicked");
        }
    }
}
