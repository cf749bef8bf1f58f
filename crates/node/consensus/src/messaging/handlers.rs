//! The receiving side: handlers, and what they know about a message.

use std::{
    any::{Any, TypeId},
    collections::BTreeMap,
    sync::Arc,
};

use chancery_authority::State;
use chancery_credential::NodeNumber;
use chancery_revocation::View;
use tonic::Status;

use super::PeerMessage;
use crate::{clock::Clocks, published::Published};

/// Handles one kind of message. It runs on the runtime of Raft, so it must not block.
#[tonic::async_trait]
pub trait PeerHandler<M: PeerMessage>: Send + Sync + 'static {
    /// Responds to a message whose sender has proved its current peer key.
    ///
    /// # Errors
    /// The status that the sender gets.
    async fn handle(&self, context: PeerContext<'_>, message: M) -> Result<M::Response, Status>;
}

/// The handlers of a node. They are registered before it starts, since peers can call from then on.
#[derive(Default)]
pub struct PeerHandlers {
    /// For each message type `M`, an `Arc<dyn PeerHandler<M>>`.
    by_kind: BTreeMap<TypeId, Box<dyn Any + Send + Sync>>,
}

impl PeerHandlers {
    /// Registers the handler for messages of type `M`, in place of any earlier one.
    #[must_use]
    pub fn with<M: PeerMessage>(mut self, handler: Arc<impl PeerHandler<M>>) -> Self {
        let handler: Arc<dyn PeerHandler<M>> = handler;
        self.by_kind.insert(TypeId::of::<M>(), Box::new(handler));
        self
    }

    pub(crate) fn get<M: PeerMessage>(&self) -> Option<&Arc<dyn PeerHandler<M>>> {
        self.by_kind.get(&TypeId::of::<M>())?.downcast_ref()
    }
}

/// A message's sender and receiver, and access to the receiver's state.
#[derive(Clone, Copy)]
pub struct PeerContext<'a> {
    /// The authenticated sender.
    pub from: NodeNumber,
    /// This node.
    pub to: NodeNumber,
    pub(crate) published: &'a Published,
    pub(crate) clocks: &'a dyn Clocks,
}

impl<'a> PeerContext<'a> {
    /// See [`Consensus::view`](crate::Consensus::view).
    #[must_use]
    pub const fn view(&self) -> &'a Arc<View> {
        &self.published.view
    }

    /// See [`Consensus::read_state`](crate::Consensus::read_state).
    pub fn read_state<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.published.state.read())
    }

    /// Checks that this node holds a read lease that has not expired.
    ///
    /// # Errors
    /// `UNAVAILABLE`, for example because this node was paused or is partitioned.
    pub fn require_read_lease(&self) -> Result<(), Status> {
        let now = self.clocks.boot();
        let is_valid = self.view().freshness().is_some_and(|lease| {
            let age = now.since(lease.as_of);
            age.is_some_and(|age| age < lease.bound)
        });
        if is_valid {
            Ok(())
        } else {
            Err(Status::unavailable("the node's state may be stale"))
        }
    }
}
