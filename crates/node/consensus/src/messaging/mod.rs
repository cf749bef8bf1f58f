//! Requests between members that do not go through the log. This crate authenticates and carries
//! them; the crate that sends or handles one decides what it means.
//!
//! - [`PeerMessage`]: a kind of request, and the type of its response;
//! - [`Consensus::send`]: sends one to a member;
//! - [`PeerHandlers`]: the handlers that a node is started with, one for each kind.
//!
//! All kinds share one connection to each peer, which Raft does not use.

mod handlers;
mod message;

use std::time::Duration;

use chancery_authority::State;
use chancery_credential::NodeNumber;
use futures::{FutureExt as _, future::BoxFuture};
use thiserror::Error;
use tonic::{Request, Status};

pub use handlers::{PeerContext, PeerHandler, PeerHandlers};
pub use message::PeerMessage;

use crate::{consensus::Consensus, peers::dialer::Lane};

/// Why a peer gave no response. The text completes a sentence that names the peer.
#[derive(Debug, Error)]
pub enum SendError {
    /// This node knows no such member. Nothing was sent.
    #[error("the node is not a member of the cluster")]
    NotMember,
    /// The peer's address or key is invalid. Nothing was sent.
    #[error("{0}")]
    InvalidRecord(String),
    /// The timeout passed. The peer may have handled the message.
    #[error("the request timed out")]
    Timeout,
    /// The connection failed, or the peer returned an error.
    #[error("{}", .0.message())]
    Status(Status),
}

impl Consensus {
    /// The [core nodes](State::core_nodes) other than this one.
    #[must_use]
    pub fn other_core_nodes(&self) -> Vec<NodeNumber> {
        let mut nodes = self.read_state(State::core_nodes);
        nodes.retain(|node| *node != self.node());
        nodes
    }

    /// Sends a message to another member, with this node as its sender, and waits for the response.
    /// It is not retried.
    ///
    /// # Errors
    /// [`SendError`]. A peer that has no handler for the kind returns `UNIMPLEMENTED`, as does a
    /// release that predates it.
    pub fn send<M: PeerMessage>(
        &self,
        to: NodeNumber,
        mut message: M,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<M::Response, SendError>> {
        async move {
            let record = self.inner.proposer.book.record_of(to);
            let record = record.ok_or(SendError::NotMember)?;
            let client = self.inner.dialer.client(to, &record, Lane::Messages);
            let client = client.map_err(|error| SendError::InvalidRecord(error.to_string()))?;
            message.set_sender(self.inner.node);
            let mut request = Request::new(message);
            request.set_timeout(timeout);
            let response = tokio::time::timeout(timeout, M::call(client, request)).await;
            let response = response.map_err(|_| SendError::Timeout)?;
            Ok(response.map_err(SendError::Status)?.into_inner())
        }
        .boxed()
    }
}
