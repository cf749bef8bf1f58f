//! Answers the members that copy logs from this node, or wait for it to copy them.

use std::{
    io,
    sync::{Arc, OnceLock, Weak},
};

use chancery_consensus::{PeerContext, PeerHandler};
use chancery_credential::NodeNumber;
use chancery_wire::peer;
use tonic::Status;

use super::{FAILURE_TIMEOUT, Handover};

/// The peer handlers, which are registered before the node's [`Handover`] exists.
#[derive(Default)]
pub struct HandoverRequests(OnceLock<Weak<Handover>>);

impl HandoverRequests {
    /// Connects the peer handlers to `handover`. Until then they refuse requests as unavailable.
    pub fn serve(&self, handover: &Arc<Handover>) {
        self.0.get_or_init(|| Arc::downgrade(handover));
    }

    fn authorize(&self, context: PeerContext<'_>) -> Result<Arc<Handover>, Status> {
        let sender = context.read_state(|state| state.node(context.from).cloned());
        if sender.is_none_or(|record| record.barred || record.removed_at.is_some()) {
            return Err(Status::permission_denied(
                "the sender is revoked, or is not a member",
            ));
        }
        let handover = self.0.get().and_then(Weak::upgrade);
        handover.ok_or_else(|| Status::unavailable("the node is starting or stopping"))
    }
}

impl Handover {
    /// Reports which departed nodes' logs this node has copied: the receipt for `node` if given,
    /// and otherwise all receipts.
    pub(super) fn status(&self, node: Option<NodeNumber>) -> peer::GetHandoversResponse {
        let mut receipts = match node {
            Some(node) => self
                .store
                .receipt(node)
                .map(|it| (node, it))
                .into_iter()
                .collect(),
            None => self.store.receipts(),
        };
        receipts.extend(
            self.own_receipt
                .lock()
                .clone()
                .map(|receipt| (self.store.own, receipt)),
        );
        let receipts = receipts
            .into_iter()
            .map(|(node, it)| peer::HandoverReceipt {
                node: node.0,
                complete: it.complete,
                time_ms: it.time_ms,
                peer_key: it.peer_key,
                pooled: it.is_pooled,
            });
        let failure = self.failure.lock();
        let failure = failure.as_ref().filter(|(since, error)| {
            error.kind() == io::ErrorKind::StorageFull || since.elapsed() > FAILURE_TIMEOUT
        });
        peer::GetHandoversResponse {
            receipts: receipts.collect(),
            failure: failure.map(|(_, it)| it.to_string()).unwrap_or_default(),
        }
    }
}

#[tonic::async_trait]
impl PeerHandler<peer::GetHandoversRequest> for HandoverRequests {
    async fn handle(
        &self,
        context: PeerContext<'_>,
        request: peer::GetHandoversRequest,
    ) -> Result<peer::GetHandoversResponse, Status> {
        Ok(self
            .authorize(context)?
            .status(request.node.map(NodeNumber)))
    }
}

#[tonic::async_trait]
impl PeerHandler<peer::ListLogFilesRequest> for HandoverRequests {
    async fn handle(
        &self,
        context: PeerContext<'_>,
        request: peer::ListLogFilesRequest,
    ) -> Result<peer::ListLogFilesResponse, Status> {
        let handover = self.authorize(context)?;
        let files = handover.on_disk(move |store| store.list(NodeNumber(request.node)));
        let files = files.await.map_err(unreadable)?;
        Ok(peer::ListLogFilesResponse { files })
    }
}

#[tonic::async_trait]
impl PeerHandler<peer::ReadLogFileRequest> for HandoverRequests {
    async fn handle(
        &self,
        context: PeerContext<'_>,
        request: peer::ReadLogFileRequest,
    ) -> Result<peer::ReadLogFileResponse, Status> {
        let handover = self.authorize(context)?;
        let (node, file) = (NodeNumber(request.node), request.file.unwrap_or_default());
        let is_own_issuance_log = node == context.to && file.kind() != peer::log_file::Kind::Calls;
        if is_own_issuance_log && !request.allow_unfinished && handover.own_receipt.lock().is_none()
        {
            return Err(Status::failed_precondition(
                "the node's issuance log is not finished",
            ));
        }
        let chunk = handover.on_disk(move |store| store.read(node, &file, request.offset));
        let chunk = chunk.await.map_err(unreadable)?.into();
        Ok(peer::ReadLogFileResponse { chunk })
    }
}

fn unreadable(error: io::Error) -> Status {
    Status::unavailable(format!("the source cannot read its logs: {error}"))
}
