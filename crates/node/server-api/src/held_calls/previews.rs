//! The previews of pending calls. They contain request bodies, so only the node that received one keeps
//! it, in memory, and its peers ask for it when an approver does.

use std::{collections::BTreeMap, time::Duration};

use chancery_authority::{CallState, State};
use chancery_consensus::{Consensus, PeerContext, PeerHandler};
use chancery_credential::Revision;
use chancery_wire::peer;
use futures::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use tonic::Status;

/// Longest preview, in bytes.
pub(super) const MAX_PREVIEW_BYTES: usize = 16 << 10;
/// Beyond this many, the oldest preview is dropped.
const MAX_PREVIEWS: usize = 4_096;
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The previews that this node has received, by the numbers of their calls.
#[derive(Default)]
pub struct Previews(Mutex<BTreeMap<Revision, String>>);

impl Previews {
    /// Keeps a preview, and drops those of calls that are no longer pending. The first one stays, so an
    /// agent cannot change what an approver is reading.
    pub(super) fn keep(&self, consensus: &Consensus, number: Revision, preview: String) {
        let mut all = self.0.lock();
        if all.contains_key(&number) {
            return;
        }
        all.insert(number, preview);
        let is_pending = |state: &State, number| {
            state
                .held_call(number)
                .is_some_and(|it| it.state == CallState::Pending)
        };
        consensus.read_state(|state| all.retain(|number, _| is_pending(state, *number)));
        if all.len() > MAX_PREVIEWS {
            all.pop_first();
        }
    }

    /// Finds a preview at this node or at any peer.
    pub(super) async fn find(&self, consensus: &Consensus, number: Revision) -> Option<String> {
        if let Some(preview) = self.0.lock().get(&number) {
            return Some(preview.clone());
        }
        let is_trusted = |node| {
            node != consensus.node()
                && consensus.read_state(|state| state.node(node).is_some_and(|it| !it.barred))
        };
        let peers = consensus
            .status()
            .members
            .into_iter()
            .map(|it| it.number)
            .filter(|it| is_trusted(*it));
        let request = peer::FindPreviewRequest {
            from: 0,
            number: number.0,
        };
        let mut answers: FuturesUnordered<_> = peers
            .map(|peer| consensus.send(peer, request, PEER_TIMEOUT))
            .collect();
        while let Some(answer) = answers.next().await {
            if let Some(preview) = answer.ok().and_then(|it| it.preview) {
                return Some(preview);
            }
        }
        None
    }
}

#[tonic::async_trait]
impl PeerHandler<peer::FindPreviewRequest> for Previews {
    async fn handle(
        &self,
        _: PeerContext<'_>,
        request: peer::FindPreviewRequest,
    ) -> Result<peer::FindPreviewResponse, Status> {
        let preview = self.0.lock().get(&Revision(request.number)).cloned();
        Ok(peer::FindPreviewResponse { preview })
    }
}
