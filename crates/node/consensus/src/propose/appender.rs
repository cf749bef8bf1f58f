//! Hands the leader's commands to Raft: non-urgent commands in batches, and the others immediately.
//!
//! A round of Raft costs each node a sync, messages and wake-ups, whether it carries one entry or
//! fifty, and openraft begins a round for whatever it has been given.

use std::{sync::Arc, time::Duration};

use futures::StreamExt as _;
use openraft::{errors::ClientWriteError, raft::WriteOption};
use tokio::sync::{mpsc, oneshot};

use super::{AttemptError, groups::in_groups, unknown};
use crate::{
    clock::Clocks,
    command::EncodedCommand,
    outcome::{Outcome, ProposeError},
    raft::Raft,
    reply::Reply,
};

/// The maximum batch size: as many commands as the [budget](crate::precedence::Budget) allows in
/// flight.
const MAX_BATCH: usize = 256;
/// The longest that a batch of commands waits for the previous batch to commit.
const LONGEST_WAIT: Duration = Duration::from_millis(5);

/// Appends the leader's commands to the Raft log.
pub(crate) struct Appender {
    raft: Raft,
    /// Non-urgent commands that wait to be batched. The in-flight budget bounds their number.
    queue: mpsc::UnboundedSender<(EncodedCommand, Waiter)>,
}

struct Waiter {
    guards: Box<dyn Send>,
    answer: oneshot::Sender<Result<Outcome, AttemptError>>,
}

impl Appender {
    /// An appender, and the task that has to run for it.
    pub(crate) fn new(raft: Raft, clocks: Arc<dyn Clocks>) -> (Self, impl Future<Output = ()>) {
        let (queue, commands) = mpsc::unbounded_channel();
        let appender = Self {
            raft: raft.clone(),
            queue,
        };
        let now = move || clocks.boot();
        let work = move |group| write(raft.clone(), group);
        (
            appender,
            in_groups(commands, MAX_BATCH, LONGEST_WAIT, now, work),
        )
    }

    /// Appends a command, and returns its outcome. `guards` are kept for as long as the command is
    /// in flight, even when its caller no longer waits.
    pub(super) async fn append(
        &self,
        command: EncodedCommand,
        is_urgent: bool,
        guards: impl Send + 'static,
    ) -> Result<Outcome, AttemptError> {
        let (answer, answered) = oneshot::channel();
        let guards = Box::new(guards);
        let waiting = (command, Waiter { guards, answer });
        if is_urgent {
            tokio::spawn(write(self.raft.clone(), vec![waiting]));
        } else if self.queue.send(waiting).is_err() {
            return Err(ProposeError::Stopped.into());
        }
        let answer = answered.await;
        answer.unwrap_or_else(|_| Err(unknown("Raft has stopped on the leader")))
    }
}

/// Writes a batch of commands to Raft, and sends each outcome to its waiter. If Raft stops, the
/// remaining waiters are dropped.
async fn write(raft: Raft, group: Vec<(EncodedCommand, Waiter)>) {
    let (commands, waiters): (Vec<_>, Vec<_>) = group.into_iter().unzip();
    let Ok(mut results) = raft
        .client_write_many(commands, WriteOption::default())
        .await
    else {
        return;
    };
    for Waiter { guards, answer } in waiters {
        let Some(Ok(result)) = results.next().await else {
            return;
        };
        drop(guards);
        let _ = answer.send(match result.map(|written| written.response) {
            Ok(Reply::Outcome(outcome)) => Ok(outcome),
            Ok(Reply::Advanced) => Err(unknown("Raft returned the result of a different entry")),
            Err(ClientWriteError::ForwardToLeader(elsewhere)) => {
                Err(AttemptError::Retry(elsewhere.to_string()))
            }
            Err(error) => Err(unknown(error)),
        });
    }
}
