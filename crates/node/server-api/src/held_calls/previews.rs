//! The previews of pending calls. They contain request bodies, so only the node that received one keeps
//! it, in memory, and its peers ask for it when an approver does.

use std::{collections::BTreeMap, time::Duration};

use chancery_authority::{CallState, MAX_HELD_CALLS, State};
use chancery_consensus::{Consensus, PeerContext, PeerHandler};
use chancery_credential::Revision;
use chancery_wire::{peer, v1::PreviewState};
use futures::{StreamExt as _, stream::FuturesUnordered};
use parking_lot::Mutex;
use tonic::Status;

/// Longest preview, in bytes.
pub(super) const MAX_PREVIEW_BYTES: usize = 960 << 10;
/// The limit on the total size of the request previews that this node keeps for approvers. It
/// allows 8 KiB for each held call that a cluster can have. While the total exceeds the limit, the
/// longest preview is dropped.
const MAX_TOTAL_BYTES: usize = MAX_HELD_CALLS * (8 << 10);
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The text of a held call's request that is shown to an approver.
#[derive(Clone)]
pub(super) struct Preview {
    pub(super) state: PreviewState,
    pub(super) text: String,
}

impl Preview {
    pub(super) fn new(state: PreviewState, text: String) -> Self {
        let state = match state {
            PreviewState::Unspecified if text.contains(char::REPLACEMENT_CHARACTER) => {
                PreviewState::Unreadable
            }
            PreviewState::Unspecified => PreviewState::Whole,
            known => known,
        };
        Self { state, text }
    }
}

/// The previews that this node has received, by the numbers of their calls.
#[derive(Default)]
pub struct Previews(Mutex<BTreeMap<Revision, Preview>>);

impl Previews {
    /// Keeps a preview, and drops those of calls that are no longer pending. The first one stays, so an
    /// agent cannot change what an approver is reading.
    pub(super) fn keep(&self, consensus: &Consensus, number: Revision, preview: Preview) {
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
        while all.values().map(|it| it.text.len()).sum::<usize>() > MAX_TOTAL_BYTES
            && let Some((&longest, _)) = all.iter().max_by_key(|it| it.1.text.len())
        {
            all.remove(&longest);
        }
    }

    /// Finds a preview at this node or at any peer.
    pub(super) async fn find(&self, consensus: &Consensus, number: Revision) -> Option<Preview> {
        if let Some(preview) = self.0.lock().get(&number) {
            return Some(preview.clone());
        }
        let is_trusted = |node| {
            node != consensus.node()
                && consensus.read_state(|state| state.node(node).is_some_and(|it| !it.quarantined))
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
            if let Ok(peer::FindPreviewResponse {
                preview: Some(text),
                state,
            }) = answer
            {
                return Some(Preview::new(state.try_into().unwrap_or_default(), text));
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
        Ok(peer::FindPreviewResponse {
            state: preview.as_ref().map_or(0, |it| it.state.into()),
            preview: preview.map(|it| it.text),
        })
    }
}
