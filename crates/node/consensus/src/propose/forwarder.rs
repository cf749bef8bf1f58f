//! Forwards short, non-urgent commands in batches, because a call between nodes costs more than
//! such a command. Each is answered separately, as soon as the leader has its outcome.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use chancery_credential::NodeNumber;
use chancery_wire::peer as pb;
use futures::future::join_all;
use tokio::sync::{mpsc, oneshot};

use super::{AttemptError, groups::in_groups, hop::lost, unknown};
use crate::{
    clock::Clocks,
    outcome::ProposeError,
    peers::{dialer::PeerClient, limits::MAX_GROUP_COMMANDS},
};

/// The longest that a batch of commands waits for the previous batch's RPC to finish.
const LONGEST_WAIT: Duration = Duration::from_millis(1);
/// How long to wait for the gRPC trailers after the last response to a forwarded batch.
const TRAILERS_LIMIT: Duration = Duration::from_secs(1);

type Answer = oneshot::Sender<Result<pb::ProposeResponse, AttemptError>>;

/// Forwards commands to the leader in batches. Its queue is bounded by the callers' request quotas.
pub(crate) struct Forwarder(mpsc::UnboundedSender<Waiting>);

struct Waiting {
    leader: NodeNumber,
    client: PeerClient,
    command: pb::ProposeRequest,
    answer: Answer,
}

impl Forwarder {
    /// A forwarder, and the task that has to run for it.
    pub(crate) fn new(clocks: Arc<dyn Clocks>) -> (Self, impl Future<Output = ()>) {
        let (queue, commands) = mpsc::unbounded_channel();
        let now = move || clocks.boot();
        let task = in_groups(commands, MAX_GROUP_COMMANDS, LONGEST_WAIT, now, send);
        (Self(queue), task)
    }

    /// Queues a command for the next batch, and waits for the leader's response with no timeout.
    pub(super) async fn forward(
        &self,
        leader: NodeNumber,
        client: PeerClient,
        command: pb::ProposeRequest,
    ) -> Result<pb::ProposeResponse, AttemptError> {
        let (answer, answered) = oneshot::channel();
        let waiting = Waiting {
            leader,
            client,
            command,
            answer,
        };
        self.0.send(waiting).map_err(|_| ProposeError::Stopped)?;
        let unanswered = |_| Err(unknown(format_args!("node {leader} did not respond")));
        answered.await.unwrap_or_else(unanswered)
    }
}

/// Forwards a batch with one RPC per addressed leader, since the leader may have changed while the
/// batch was collected.
async fn send(group: Vec<Waiting>) {
    let mut calls = BTreeMap::new();
    for waiting in group.into_iter().filter(|it| !it.answer.is_closed()) {
        let call = calls.entry(waiting.leader).or_insert_with(|| Call {
            client: waiting.client,
            commands: Vec::new(),
            answers: Vec::new(),
        });
        call.commands.push(waiting.command);
        call.answers.push(Some(waiting.answer));
    }
    join_all(calls.into_iter().map(|(leader, call)| call.make(leader))).await;
}

struct Call {
    client: PeerClient,
    commands: Vec<pb::ProposeRequest>,
    /// The response channel of each command, by position; `None` once it is answered.
    answers: Vec<Option<Answer>>,
}

impl Call {
    async fn make(self, leader: NodeNumber) {
        let Self {
            mut client,
            commands,
            mut answers,
        } = self;
        let call = client.propose_group(pb::ProposeGroupRequest { commands });
        let mut responses = match while_awaited(&mut answers, call).await {
            Some(Ok(responses)) => responses.into_inner(),
            Some(Err(status)) => {
                for answer in answers.into_iter().flatten() {
                    let _ = answer.send(Err(lost(leader, &status)));
                }
                return;
            }
            None => return,
        };
        // The leader has started on the batch. If the stream ends now, the outcomes of the
        // unanswered commands are unknown.
        while let Some(Ok(Some(next))) = while_awaited(&mut answers, responses.message()).await {
            let answer = answers
                .get_mut(next.position as usize)
                .and_then(Option::take);
            if let (Some(answer), Some(response)) = (answer, next.response) {
                let _ = answer.send(Ok(response));
            }
            if answers.iter().all(Option::is_none) {
                // A stream that is dropped before its trailers is reset, and h2 closes a connection
                // with many resets.
                let _ = tokio::time::timeout(TRAILERS_LIMIT, responses.message()).await;
                return;
            }
        }
    }
}

/// The result of `work`; `None` once no caller waits any more, so that the call ends and the leader
/// drops the commands that it has not appended yet.
async fn while_awaited<T>(
    answers: &mut [Option<Answer>],
    work: impl Future<Output = T>,
) -> Option<T> {
    let abandoned = async {
        for answer in answers.iter_mut().flatten() {
            answer.closed().await;
        }
    };
    tokio::select! {
        biased;
        done = work => Some(done),
        () = abandoned => None,
    }
}
