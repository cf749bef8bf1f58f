//! Answers the members that copy logs from this node, or wait for it to copy them.

use std::{
    cmp::Ordering,
    io,
    sync::{Arc, OnceLock, Weak},
};

use chancery_consensus::{PeerContext, PeerHandler};
use chancery_credential::NodeNumber;
use chancery_records::MirrorEnd;
use chancery_wire::peer;
use tonic::Status;

use super::{FAILURE_TIMEOUT, Handover, LogStore, store::CHUNK_BYTES};

/// The most receipts in a response: about 1 MiB.
const PAGE_RECEIPTS: usize = 10_000;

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
        if sender.is_none_or(|record| record.quarantined || record.removed_at.is_some()) {
            return Err(Status::permission_denied(
                "the sender is revoked, or is not a member",
            ));
        }
        let handover = self.0.get().and_then(Weak::upgrade);
        handover.ok_or_else(|| Status::unavailable("the node is starting or stopping"))
    }
}

impl Handover {
    /// Reports which departed nodes' logs this node has copied.
    pub(super) fn status(&self, request: &peer::GetHandoversRequest) -> peer::GetHandoversResponse {
        let wanted = match request.node {
            Some(node) => node..=node,
            None => request.first_node..=u64::MAX,
        };
        let mut receipts = self.store.receipts_of(wanted, PAGE_RECEIPTS + 1);
        let next = receipts.split_off(receipts.len().min(PAGE_RECEIPTS));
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
            next_node: next.first().map(|(node, _)| node.0),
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
        Ok(self.authorize(context)?.status(&request))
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
        let chunk = handover.on_disk(move |store| store.read(node, &file, request.offset));
        let chunk = chunk.await.map_err(unreadable)?.into();
        Ok(peer::ReadLogFileResponse { chunk })
    }
}

#[tonic::async_trait]
impl PeerHandler<peer::TailLogRequest> for HandoverRequests {
    async fn handle(
        &self,
        context: PeerContext<'_>,
        request: peer::TailLogRequest,
    ) -> Result<peer::TailLogResponse, Status> {
        let handover = self.authorize(context)?;
        // A power loss can change the bytes that are not synced, so a mirror must not have them.
        let Some(synced) = handover.recorder.get().and_then(|recorder| recorder.head()) else {
            return Ok(peer::TailLogResponse::default());
        };
        let end = MirrorEnd {
            segment: request.segment,
            length: request.length,
            last_bytes: request.last_bytes.into(),
        };
        let chunk = match end.segment.cmp(&synced.segment) {
            // The segment has been created, and its first sync is still to come.
            Ordering::Greater if end.length == 0 && end.segment - 1 == synced.segment => {
                Some(Vec::new())
            }
            Ordering::Greater => None,
            order => {
                let limit = if order.is_eq() {
                    synced.length
                } else {
                    u64::MAX
                };
                let read =
                    move |store: &LogStore| end.read_next(&store.records, limit, CHUNK_BYTES);
                handover.on_disk(read).await.map_err(unreadable)?
            }
        };
        Ok(peer::TailLogResponse {
            differs: chunk.is_none(),
            has_more: chunk
                .as_ref()
                .is_some_and(|it| it.len() as u64 == CHUNK_BYTES),
            newest: synced.segment,
            chunk: chunk.unwrap_or_default().into(),
        })
    }
}

fn unreadable(error: io::Error) -> Status {
    Status::unavailable(format!("the source cannot read its logs: {error}"))
}
