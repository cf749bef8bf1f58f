//! The responses of a check stream. Batches that arrive together are checked under one scheduler
//! permit and sent together. No finished response waits for a slower one.
//!
//! ```text
//!  batches that arrived together ─► check  ─┬─ none is left, or one has to wait ─► sent
//!                                     ▲     │
//!                                     └─────┘ while the permit lasts
//! ```
//!
//! A few checks that need not wait are made on the task of their connection, because passing them
//! between tasks would cost more than making them.
//!
//! Unread responses are limited to two flushes, each of one large batch, or of as many small batches
//! as one permit covers.

use std::{sync::Arc, vec};

use chancery_machine::SystemClock;
use chancery_server_listener::{
    caller::{Caller, QuotaKey, record_duration},
    scheduler::PermitBudget,
    spawn_abort_on_drop::spawn_abort_on_drop,
};
use chancery_wire::v1::{self, check_stream_response::Outcome};
use futures::{
    FutureExt, Stream, StreamExt,
    future::Either,
    stream::{self, BoxStream},
};
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

use super::{batch, checker::Checker};
use crate::stream_refusal::refusal;

type Answer = Result<v1::CheckStreamResponse, Status>;

const CHECK_STREAM: &str = "/chancery.v1.RevocationService/CheckStream";

/// The maximum number of batches that are taken from the stream at once.
const READY_BATCHES: usize = 32;

/// The most work that is done on the connection's task: 32 checks by claims, or two tokens.
const SMALL_GROUP: usize = PermitBudget::PIECES / 2;

type Requests = Vec<Result<chancery_wire::EncodedCheckStreamRequest, Status>>;

/// Answers the requests in order and one at a time, so that a stream keeps at most one thread busy.
pub(crate) fn answers(
    checker: Arc<Checker>,
    caller: Caller,
    requests: Streaming<chancery_wire::EncodedCheckStreamRequest>,
) -> impl Stream<Item = Answer> + Send {
    let caller = Arc::new(caller);
    let groups = requests.ready_chunks(READY_BATCHES);
    groups.flat_map(move |together| answer_group(&checker, &caller, together))
}

/// Answers batches that arrived together.
fn answer_group(
    checker: &Arc<Checker>,
    caller: &Arc<Caller>,
    mut together: Requests,
) -> Either<stream::Iter<vec::IntoIter<Answer>>, BoxStream<'static, Answer>> {
    let mut pace = StreamPacer {
        answered: Vec::with_capacity(together.len()),
        task: None,
    };
    let is_small = together.iter().flatten().map(batch::pieces).sum::<usize>() <= SMALL_GROUP;
    if is_small && let Some(_pass) = checker.scheduler.try_take(1) {
        let attempt = answer_all(checker, caller, &together, &mut pace);
        if attempt.now_or_never().is_some() {
            return Either::Left(stream::iter(pace.answered));
        }
        together.drain(..pace.answered.len());
    }
    // A response body is polled only while it can be sent, so work that waits gets its own task.
    // Otherwise an unread stream could keep a permit.
    let (out, sent) = mpsc::channel(1);
    let budget = checker.scheduler.series(QuotaKey::of(&caller.identity));
    pace.task = Some(Task { budget, out });
    let (checker, caller) = (checker.clone(), caller.clone());
    let work = spawn_abort_on_drop(async move {
        answer_all(&checker, &caller, &together, &mut pace).await;
        pace.pause().await;
    });
    let sent = stream::unfold((sent, work), |(mut sent, work)| async move {
        if let Some(answers) = sent.recv().await {
            return Some((stream::iter(answers), (sent, work)));
        }
        // The work has ended. If it panicked, the panic is passed on here.
        work.await;
        None
    });
    Either::Right(sent.flatten().boxed())
}

/// A request has no effect until it is answered, so it may be abandoned and begun again.
async fn answer_all(
    checker: &Checker,
    caller: &Caller,
    together: &Requests,
    pace: &mut StreamPacer,
) {
    for request in together {
        let began = SystemClock::boot();
        let answer = match request {
            Ok(request) => answer(checker, caller, request, pace).await,
            Err(status) => Err(status.clone()),
        };
        record_duration(
            CHECK_STREAM,
            SystemClock::boot().since(began).unwrap_or_default(),
            1,
        );
        let ends_stream = answer.is_err();
        pace.answered.push(answer);
        if ends_stream {
            break;
        }
    }
}

/// Checks one batch. A refused batch gets a refusal message and the stream continues. Fails, which
/// ends the stream, if the caller is no longer authorized.
async fn answer(
    checker: &Checker,
    caller: &Caller,
    message: &chancery_wire::EncodedCheckStreamRequest,
    pace: &mut StreamPacer,
) -> Answer {
    caller.check_still_authorized()?;
    let outcome = match batch::check_batch(checker, caller, message, pace).await {
        Ok(checked) => Outcome::Batch(checked),
        Err(status) => {
            caller.count_refusal(&status);
            Outcome::Refusal(refusal(&status))
        }
    };
    Ok(v1::CheckStreamResponse {
        sequence: message.sequence,
        outcome: Some(outcome),
    })
}

/// Decides when a stream works and when it waits, and holds the responses that are not sent yet.
pub(super) struct StreamPacer {
    answered: Vec<Answer>,
    /// `None` on the connection's task, where one pass covers all the work.
    task: Option<Task>,
}

/// What work on a task of its own needs in order to wait.
struct Task {
    budget: PermitBudget,
    out: mpsc::Sender<Vec<Answer>>,
}

impl StreamPacer {
    /// Acquires a permit for `pieces` work units ([`PermitBudget`]), waiting if necessary.
    pub(super) async fn acquire_permit(&mut self, pieces: usize) {
        if (self.task.as_ref()).is_some_and(|task| !task.budget.is_enough(pieces)) {
            self.pause().await;
        }
        if let Some(task) = &mut self.task {
            task.budget.acquire(pieces).await;
        }
    }

    /// Releases the permit and sends the finished responses. Call it before waiting for anything
    /// else. It waits while the caller is not reading. On the connection's task it never returns, and
    /// the request is begun again on a task of its own.
    pub(super) async fn pause(&mut self) {
        let Some(task) = &mut self.task else {
            return std::future::pending().await;
        };
        task.budget.pause();
        if !self.answered.is_empty() {
            // Without a reader this task is aborted anyway.
            let _ = task.out.send(std::mem::take(&mut self.answered)).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use chancery_server_listener::scheduler::FairScheduler;

    /// Otherwise a finished response would wait as long as those after it.
    #[tokio::test]
    async fn finished_responses_are_flushed_before_waiting() {
        let scheduler = FairScheduler::new(1);
        let (out, mut sent) = mpsc::channel(1);
        let budget = scheduler.series(QuotaKey::UnknownKeys);
        let mut pace = StreamPacer {
            answered: Vec::new(),
            task: Some(Task { budget, out }),
        };
        pace.acquire_permit(1).await;
        pace.answered.push(Ok(v1::CheckStreamResponse::default()));
        pace.acquire_permit(1).await;
        assert!(sent.try_recv().is_err(), "its turn still lasts");
        pace.acquire_permit(PermitBudget::PIECES).await;
        assert_eq!(sent.try_recv().unwrap().len(), 1, "it waits for a turn");
        pace.answered.push(Ok(v1::CheckStreamResponse::default()));
        pace.pause().await;
        assert_eq!(sent.try_recv().unwrap().len(), 1);
        pace.acquire_permit(1).await;
    }
}
