//! Records what the load and the observers see.

use std::{
    ops::ControlFlow,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
};

use chancery_client::{Attempt, Client, Error, Idempotence, v1};
use chancery_credential::ConsistencyToken;
use tonic::{Response, Status};

use crate::history::{History, Moment, Operation, OperationKind, Outcome, Report, Responder, Seen};

/// A history that is being recorded, and whether the load should continue.
#[derive(Debug, Default)]
pub struct Recorder {
    history: Mutex<History>,
    sessions: AtomicU32,
    over: AtomicBool,
}

impl Recorder {
    /// A recorder whose sessions count from `first`.
    #[must_use]
    pub fn beginning_at(first: u32) -> Self {
        Self {
            sessions: AtomicU32::new(first),
            ..Self::default()
        }
    }

    /// The number of a new session.
    pub fn session(&self) -> u32 {
        self.sessions.fetch_add(1, Ordering::Relaxed)
    }

    /// Records an operation.
    pub fn note(&self, operation: Operation) {
        self.history.lock().unwrap().operations.push(operation);
    }

    /// Records the status of a node.
    pub fn report(&self, report: Report) {
        self.history.lock().unwrap().reports.push(report);
    }

    /// Records that the set of nodes that work properly has changed.
    pub fn disturbed(&self) {
        let mut history = self.history.lock().unwrap();
        history.disturbances.push(Moment::now());
    }

    /// Ends the load.
    pub fn end(&self) {
        self.over.store(true, Ordering::Relaxed);
    }

    /// Whether the load has ended.
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    /// The number of registrations, revocations and suspensions acknowledged so far.
    pub fn acknowledged(&self) -> usize {
        let history = self.history.lock().unwrap();
        let operations = history.operations.iter();
        operations
            .filter(|operation| {
                matches!(
                    operation.deed,
                    OperationKind::Registered { outcome, .. } | OperationKind::Ended { outcome, .. }
                        if outcome.revision().is_some()
                )
            })
            .count()
    }

    /// Takes everything recorded so far.
    pub fn take(&self) -> History {
        std::mem::take(&mut *self.history.lock().unwrap())
    }
}

/// A client that measures the times of its attempts.
pub struct Session {
    /// The session's number.
    pub number: u32,
    /// The node or nodes that it calls.
    pub place: Responder,
    client: Client,
}

/// A call with its times.
pub struct TimedCall<T> {
    /// When the call began.
    pub begun: Moment,
    /// When the last attempt was sent.
    pub asked: Moment,
    /// When the call ended.
    pub ended: Moment,
    /// The response or the error.
    pub answer: Result<T, Error>,
}

/// When a call began, and when its last attempt was sent.
struct AttemptTimes {
    begun: Moment,
    asked: Mutex<Moment>,
}

impl AttemptTimes {
    fn begin() -> Self {
        let begun = Moment::now();
        Self {
            begun,
            asked: Mutex::new(begun),
        }
    }

    /// Records the time of an attempt.
    fn note<Fut>(&self, attempt: Fut) -> Fut {
        *self.asked.lock().unwrap() = Moment::now();
        attempt
    }

    fn ended_with<T>(self, answer: Result<T, Error>) -> TimedCall<T> {
        TimedCall {
            begun: self.begun,
            asked: self.asked.into_inner().unwrap(),
            ended: Moment::now(),
            answer,
        }
    }
}

impl Session {
    /// A session over a client of its own.
    #[must_use]
    pub fn new(recorder: &Recorder, place: Responder, client: Client) -> Self {
        Self {
            number: recorder.session(),
            place,
            client,
        }
    }

    /// Makes a call, with the SDK's failover and retries.
    pub async fn call<T, F, Fut>(&self, attempt: F) -> TimedCall<T>
    where
        F: Fn(Attempt) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let tries = AttemptTimes::begin();
        let attempt = |channel| tries.note(attempt(channel));
        let answer = self.client.call(Idempotence::Repeatable, attempt).await;
        tries.ended_with(answer)
    }

    /// Retries a call as the SDK retries suspensions: until it gets a response or the load ends.
    pub async fn call_until_answered<T, F, Fut>(
        &self,
        recorder: &Recorder,
        attempt: F,
    ) -> TimedCall<T>
    where
        F: Fn(Attempt) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let tries = AttemptTimes::begin();
        let attempt = |channel| tries.note(attempt(channel));
        let retry_until_over = |_: &Error| {
            if recorder.is_over() {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        let answer = self
            .client
            .call_until_answered(Idempotence::Repeatable, attempt, retry_until_over)
            .await;
        tries.ended_with(answer)
    }

    /// Converts a call to a history operation. A command's start time is that of its first attempt;
    /// any other request's is that of its last.
    #[must_use]
    pub fn operation<T>(
        &self,
        tried: &TimedCall<T>,
        seen: Option<Seen>,
        deed: OperationKind,
    ) -> Operation {
        let is_command = matches!(
            deed,
            OperationKind::Registered { .. }
                | OperationKind::Ended { .. }
                | OperationKind::Resumed { .. }
        );
        let begun = if is_command { tried.begun } else { tried.asked };
        let ended = match &tried.answer {
            Ok(_) | Err(Error::Refused(_)) => Some(tried.ended),
            Err(_) => None,
        };
        Operation {
            session: self.number,
            place: self.place,
            begun,
            asked: tried.asked,
            ended,
            seen,
            deed,
        }
    }
}

/// The revision that a consistency token names.
#[must_use]
pub fn revision(consistency_token: &str) -> Option<u64> {
    let token = consistency_token.parse::<ConsistencyToken>().ok()?;
    Some(token.revision.0)
}

/// Classifies a command's result. Errors for which the SDK guarantees that nothing changed count as
/// refusals, so the history checks test that guarantee.
#[must_use]
pub fn outcome<T>(
    answer: &Result<T, Error>,
    committed: impl FnOnce(&T) -> Option<v1::Committed>,
) -> Outcome {
    match answer {
        Ok(answer) => committed(answer).map_or(Outcome::Unknown, |commit| enforcement(&commit)),
        Err(Error::Refused(_) | Error::Unavailable { .. }) => Outcome::Refused,
        Err(_) => Outcome::Unknown,
    }
}

fn enforcement(committed: &v1::Committed) -> Outcome {
    let Some(revision) = revision(&committed.consistency_token) else {
        return Outcome::Unknown;
    };
    let state = committed.enforcement.as_ref().map(v1::Enforcement::state);
    match state {
        Some(v1::EnforcementState::Enforced) => {
            let verifiers = committed
                .enforcement
                .as_ref()
                .is_some_and(|enforcement| enforcement.verifiers);
            if verifiers {
                Outcome::EnforcedInVerifiers(revision)
            } else {
                Outcome::Enforced(revision)
            }
        }
        Some(v1::EnforcementState::Committed) => Outcome::Committed(revision),
        Some(v1::EnforcementState::Unknown) | None => Outcome::Unknown,
    }
}
