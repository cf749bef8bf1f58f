//! The index through which the log is on this node's disk.

use std::{
    fmt,
    future::{Future, poll_fn},
    pin::pin,
    task::Poll,
};

use tokio::sync::watch;

use crate::{Failure, Result};

/// The index through which entries are on this disk.
///
/// Other nodes can commit an entry before this node has flushed it. A node that applied such an
/// entry would lose it in a crash, and serve an older state after the restart. So only flushed
/// entries are applied.
///
/// Raised before the callbacks of a sync are called. Lowered as soon as a truncation is requested,
/// so that an entry that replaces a flushed one does not count as flushed before it is. Purged
/// entries count as flushed.
pub struct FlushedIndex {
    index: watch::Sender<Option<u64>>,
    failure: Failure,
}

impl FlushedIndex {
    pub(super) fn new(index: Option<u64>, failure: Failure) -> Self {
        Self {
            index: watch::Sender::new(index),
            failure,
        }
    }

    /// The highest log index that is durable on this disk; `None` if there is none.
    pub fn get(&self) -> Option<u64> {
        *self.index.borrow()
    }

    /// Waits until entries through `index` are on this disk.
    ///
    /// # Errors
    /// Storage has failed: the entries may never be flushed.
    pub async fn reach(&self, index: u64) -> Result<()> {
        let mut flushed = self.index.subscribe();
        let mut reached = pin!(flushed.wait_for(|flushed| *flushed >= Some(index)));
        let mut failed = pin!(self.failure.occurred());
        poll_fn(|context| match failed.as_mut().poll(context) {
            Poll::Ready(error) => Poll::Ready(Err(error)),
            Poll::Pending => reached.as_mut().poll(context).map(|_| Ok(())),
        })
        .await
    }

    pub(super) fn set(&self, index: Option<u64>) {
        self.index
            .send_if_modified(|flushed| std::mem::replace(flushed, index) != index);
    }

    pub(super) fn lower(&self, cut: u64) {
        self.set(self.get().min(cut.checked_sub(1)));
    }
}

impl fmt::Debug for FlushedIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("FlushedIndex").field(&self.get()).finish()
    }
}
