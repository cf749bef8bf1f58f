//! Finds out about members that were added while this node was down. The current leader may be one
//! of them: its key is in no membership that this node holds, so this node refuses the very entries
//! that would add it. Any peer that this node does know can report the current membership.

use std::{sync::Arc, time::Duration};

use chancery_credential::NodeNumber;
use chancery_revocation::BootTime;
use chancery_wire::peer as pb;
use futures::{StreamExt, stream};
use tokio::sync::watch;

use super::{
    book::PeerBook,
    dialer::{Dialer, Lane},
};
use crate::{codec::raft as codec, peer_record::PeerRecord, raft::StoredMembership};

/// How long this node is without a new read lease before it asks its peers for the membership.
const ASK_AFTER: Duration = Duration::from_secs(1);
/// The timeout for a peer's answer. It is long enough to open a connection at a round-trip time of
/// 800 ms.
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
const ASKED_AT_ONCE: usize = 64;

/// Asks the known peers for the membership while this node cannot obtain a read lease.
pub(crate) struct Introduction {
    pub(crate) own: NodeNumber,
    pub(crate) book: Arc<PeerBook>,
    pub(crate) dialer: Arc<Dialer>,
    /// Changes with each read lease.
    pub(crate) proved: watch::Receiver<Option<BootTime>>,
}

impl Introduction {
    /// Asks peers for the membership after each second without a new read lease, and discards their
    /// reports once a lease arrives.
    pub(crate) async fn run(mut self) {
        loop {
            match tokio::time::timeout(ASK_AFTER, self.proved.changed()).await {
                Ok(Ok(())) => self.book.forget_reported(),
                Ok(Err(_)) => return,
                Err(_) => self.ask_all().await,
            }
        }
    }

    /// Asks the known peers for the membership, concurrently.
    ///
    /// Members go first, because the other peers are known only from another node's report, and may
    /// be fake entries that would delay the requests. Pool replicas are skipped, because every
    /// replica would otherwise connect to every other replica during an election.
    async fn ask_all(&self) {
        let others = self.book.all().into_iter();
        let others =
            others.filter(|(number, _)| *number != self.own && !self.book.is_pooled(*number));
        let asking = others.map(|(number, record)| async move {
            let asking = self.ask(number, &record);
            let answer = tokio::time::timeout(ANSWER_LIMIT, asking).await;
            if let Ok(Some(membership)) = answer {
                self.record(number, &membership);
            }
        });
        let mut asked = stream::iter(asking).buffer_unordered(ASKED_AT_ONCE);
        while asked.next().await.is_some() {}
    }

    fn record(&self, from: NodeNumber, membership: &StoredMembership) {
        if self.book.introduce(from, membership) {
            let at = membership.log_id().map(|log_id| log_id.index);
            tracing::info!(%from, ?at, "a peer reported new members that this node did not know yet");
        }
    }

    async fn ask(&self, number: NodeNumber, record: &PeerRecord) -> Option<StoredMembership> {
        let mut client = self.dialer.client(number, record, Lane::Control).ok()?;
        let request = pb::IntroduceRequest { from: self.own.0 };
        let answer = client.introduce(request).await.inspect_err(|status| {
            // The peer no longer accepts this node. The next handshake shows whether this node was
            // removed.
            if status.code() == tonic::Code::PermissionDenied {
                self.dialer.disconnect(number, Lane::Control);
            }
        });
        let answer = answer.ok()?.into_inner();
        codec::read_stored_membership(answer.membership).ok()
    }
}
