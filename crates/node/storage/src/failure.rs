//! A failure latch: once a write has failed, nothing is written again.

use std::{fmt, sync::Arc};

use tokio::sync::watch;

use crate::{Error, Result};

/// Whether storage has failed, for everything in one data directory.
///
/// After a failed write or sync the content of the disk is unknown: the kernel may already have
/// dropped the pages that it could not write, and a second sync would report success without them.
/// So after the first failure every later operation is refused with it, and the process must end. A
/// restart reads what is really on the disk. The switch is never cleared. Clones share it.
#[derive(Clone)]
pub struct Failure {
    why: Arc<watch::Sender<Option<Arc<str>>>>,
}

impl Failure {
    pub(crate) fn none() -> Self {
        Self {
            why: Arc::new(watch::Sender::new(None)),
        }
    }

    /// The failure, if there was one.
    pub fn get(&self) -> Option<Error> {
        self.why.borrow().clone().map(Error::Failed)
    }

    /// Waits for the failure. The owner of the process must end it then.
    pub async fn occurred(&self) -> Error {
        let mut why = self.why.subscribe();
        match why.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(why)) => Error::Failed(why.clone()),
            // `self` holds the sender, so the channel cannot be closed.
            Ok(None) | Err(_) => Error::Failed("the storage failure signal was dropped".into()),
        }
    }

    /// Declares failure: every later operation on the directory is refused. Only the first reason
    /// is kept.
    ///
    /// Callers also use this when they find that the stored data is wrong, for example by a state
    /// digest that differs.
    pub fn declare(&self, why: impl Into<Arc<str>>) {
        self.why.send_if_modified(|declared| {
            let first = declared.is_none();
            if first {
                let why = why.into();
                tracing::error!(reason = %why, "storage has failed");
                *declared = Some(why);
            }
            first
        });
    }

    pub(crate) fn check(&self) -> Result<()> {
        self.get().map_or(Ok(()), Err)
    }

    /// Returns `result`, and declares failure first when it is an error.
    pub(crate) fn watch<T>(&self, result: Result<T>) -> Result<T> {
        if let Err(error) = &result {
            self.declare(error.to_string());
        }
        result
    }
}

impl fmt::Debug for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Failure").field(&*self.why.borrow()).finish()
    }
}
