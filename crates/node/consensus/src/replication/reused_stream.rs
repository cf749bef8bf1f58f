//! Single appends to a peer, such as heartbeats, on one stream.

use futures::{StreamExt as _, channel::mpsc};
use openraft::{
    base::BoxStream,
    errors::RPCError,
    raft::{AppendEntriesRequest, AppendResult},
};

use crate::{peer_record::PeerRecord, raft::Types};

/// A stream that is reused for consecutive single appends, because opening a stream costs more than
/// the append. It is reused only after its last response has arrived, so that a late response is
/// never attributed to a later append.
pub(super) struct ReusedStream {
    /// The peer's addresses and key at the time when this stream was opened.
    pub(super) record: PeerRecord,
    pub(super) requests: mpsc::UnboundedSender<AppendEntriesRequest<Types>>,
    pub(super) answers: BoxStream<'static, Result<AppendResult<Types>, RPCError<Types>>>,
}

impl ReusedStream {
    /// Sends an append and waits for its response; `None` if the stream has ended.
    pub(super) async fn append(
        &mut self,
        request: AppendEntriesRequest<Types>,
    ) -> Option<Result<AppendResult<Types>, RPCError<Types>>> {
        self.requests.unbounded_send(request).ok()?;
        self.answer().await
    }

    /// The answer to the append that was sent last; `None` if the stream has ended.
    pub(super) async fn answer(&mut self) -> Option<Result<AppendResult<Types>, RPCError<Types>>> {
        self.answers.next().await
    }
}
