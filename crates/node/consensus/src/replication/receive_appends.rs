//! Passes a leader's appends to Raft, and answers heartbeats without waiting for the disk.
//!
//! openraft answers a heartbeat only when all earlier entries are synced. On slow disks, every
//! write would therefore cost the leader its lease, and then its leadership.

use std::{sync::Arc, time::Duration};

use futures::{Stream, StreamExt as _, stream};
use openraft::{
    errors::{Fatal, RaftError},
    raft::{AppendEntriesRequest, AppendResult},
};

use crate::{
    election_backoff::ElectionBackoff,
    raft::{Raft, Types},
};

/// How long to wait for openraft's own heartbeat response before trying to respond without it.
const GRACE: Duration = Duration::from_millis(20);

type Request = AppendEntriesRequest<Types>;
type Response = Result<AppendResult<Types>, Fatal<Types>>;

/// Passes appends to Raft and yields the responses in order, up to the first failure. Heartbeats
/// are handled one by one; from the first append with entries, openraft pipelines the rest.
pub(crate) fn respond(
    raft: Raft,
    backoff: Arc<ElectionBackoff>,
    requests: impl Stream<Item = Request> + Send + 'static,
) -> impl Stream<Item = Response> + Send {
    let parts = stream::unfold(
        Some((raft, backoff, requests.boxed())),
        |state| async move {
            let (raft, backoff, mut requests) = state?;
            let request = requests.next().await?;
            if !request.entries.is_empty() {
                let rest = raft.stream_append(stream::iter([request]).chain(requests));
                return Some((rest.boxed().left_stream(), None));
            }
            let response = heartbeat(&raft, &backoff, request).await;
            let next = matches!(response, Ok(Ok(_))).then_some((raft, backoff, requests));
            Some((stream::iter([response]).right_stream(), next))
        },
    );
    parts.flatten()
}

/// Answers a heartbeat. If openraft is slow to respond, accepts it anyway, provided that the
/// leader's vote is current, the log is durable through `prev_log_id` and the disk is not too slow.
async fn heartbeat(raft: &Raft, backoff: &ElectionBackoff, request: Request) -> Response {
    let (vote, previous) = (request.vote, request.prev_log_id);
    let is_acceptable = async {
        tokio::time::sleep(GRACE).await;
        // A disk that could not store a suspension in time must not help to renew read leases.
        if backoff.is_disk_too_slow() {
            return false;
        }
        let is_current = raft.with_raft_state(move |state| *state.vote_ref() == vote);
        // What was flushed under this leader's vote is a prefix of this leader's log.
        matches!(is_current.await, Ok(true))
            && (raft.watch_log_progress().get())
                .is_some_and(|flushed| flushed.vote == vote && flushed.last_log_id >= previous)
    };
    tokio::select! {
        biased;
        response = raft.append_entries(request) => response.map_err(|RaftError::Fatal(fatal)| fatal),
        true = is_acceptable => Ok(Ok(previous)),
    }
}
