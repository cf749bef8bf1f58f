//! The changes that the log makes, in order, for the parts of this process that follow them:
//! signing keys, maintenance, open streams. The queue is bounded, and a change is sent after it can
//! be read.

use std::sync::Arc;

use chancery_authority::Event;
use chancery_credential::Revision;
use tokio::sync::{
    broadcast::{self, error::TryRecvError},
    watch,
};

/// One change of the state, sent to subscribers after it was published.
#[derive(Clone, Debug)]
pub enum Step {
    /// A command was applied.
    Applied {
        /// The last revision before this one that changed the view: a delta of the view continues
        /// from it.
        previous: Revision,
        /// The command's revision.
        revision: Revision,
        /// The state changes that the command made.
        events: Arc<[Event]>,
    },
    /// The state was replaced by a snapshot: read the current state again.
    Replaced {
        /// The revision of the snapshot.
        revision: Revision,
    },
}

/// This subscriber was too slow and missed steps, or there will be no more steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Missed {
    /// The subscriber missed this many steps. It must reload the state before it continues.
    #[error(
        "{0} changes from the Raft log were missed because they were read too slowly: read the \
         current state again"
    )]
    Lagged(u64),
    /// The node is stopping.
    #[error("this node is stopping")]
    Closed,
}

/// A subscription to state changes. Drop it to unsubscribe.
#[derive(Debug)]
pub struct Events {
    pub(crate) steps: broadcast::Receiver<Step>,
    /// Changes after each batch of steps. Waiting on `steps` could wake a thread for every command.
    pub(crate) sent: watch::Receiver<()>,
}

impl Events {
    /// The next step.
    ///
    /// # Errors
    /// [`Missed`]. After [`Missed::Lagged`] the next call returns a step again.
    pub async fn next(&mut self) -> Result<Step, Missed> {
        tokio::task::coop::consume_budget().await;
        loop {
            match self.steps.try_recv() {
                Ok(step) => return Ok(step),
                Err(TryRecvError::Lagged(steps)) => return Err(Missed::Lagged(steps)),
                Err(TryRecvError::Closed) => return Err(Missed::Closed),
                Err(TryRecvError::Empty) => {
                    self.sent.changed().await.map_err(|_| Missed::Closed)?
                }
            }
        }
    }
}
