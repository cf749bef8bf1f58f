//! Serves `MintStream`.

use std::sync::Arc;

use chancery_server_listener::{
    caller::{Caller, QuotaKey},
    scheduler::Permit,
    spawn_abort_on_drop::spawn_abort_on_drop,
};
use chancery_server_replica::parse;
use chancery_wire::v1::{self, mint_stream_response::Outcome};
use futures::{
    Stream, StreamExt as _,
    future::{BoxFuture, Either, Ready, join_all, ready},
    stream,
};
use tonic::{Status, Streaming};

use super::{
    Tokens, counted, parse_request,
    request_batch::{RequestBatch, request_batches},
    requester,
    streamed_mints::{Answer, Observation},
};
use crate::stream_refusal::refusal;

/// The maximum number of a stream's requests that share one scheduler permit: under half a
/// millisecond of work. Their responses are sent together.
const REQUESTS_PER_PERMIT: usize = 16;
/// Request batches of one stream that are read ahead of their responses.
const READ_AHEAD: usize = 2;

type Answering = Either<Ready<Vec<Answer>>, BoxFuture<'static, Vec<Answer>>>;

/// The responses to a batch, which may have to wait until their records are synced.
struct SignedBatch {
    answers: Vec<Answer>,
    /// The positions of the tokens that are in a status list.
    listed: Vec<usize>,
}

impl Tokens {
    /// Answers a stream's requests in their order.
    pub(super) fn serve_stream(
        self,
        caller: Caller,
        requests: Streaming<v1::MintStreamRequest>,
    ) -> impl Stream<Item = Answer> + Send {
        let (caller, context) = (Arc::new(caller), self.0.clone());
        requests
            .ready_chunks(REQUESTS_PER_PERMIT)
            .flat_map(move |requests| {
                let waits = |message: &v1::MintStreamRequest| {
                    (message.request.as_ref())
                        .is_some_and(|request| !context.replica.has_applied(&request.min_revision))
                };
                stream::iter(request_batches(requests, waits))
            })
            .map(move |batch| self.serve_batch(&caller, batch))
            .buffered(READ_AHEAD)
            .flat_map(stream::iter)
    }

    /// Signs a batch here if it gets a pass. Other batches wait on a task of their own, so that an
    /// unread stream cannot keep a permit. So does a full batch: more requests are behind it, which
    /// another thread can sign meanwhile.
    fn serve_batch(
        &self,
        caller: &Arc<Caller>,
        batch: RequestBatch<v1::MintStreamRequest>,
    ) -> Answering {
        let RequestBatch { requests, waits } = batch;
        let observation = Observation::begin(&caller.identity, &requests);
        let is_brief = requests.len() < REQUESTS_PER_PERMIT && !waits;
        if is_brief && let Some(permit) = self.0.scheduler.try_take(requests.len()) {
            let signed = self.sign_batch(caller, requests, Vec::new(), permit);
            if signed.listed.is_empty() {
                return Either::Left(ready(observation.end(signed.answers)));
            }
            let tokens = self.clone();
            return spawned(async move { observation.end(tokens.once_synced(signed).await) });
        }
        let (tokens, caller) = (self.clone(), caller.clone());
        spawned(async move {
            // Wait for the requested revisions first, so that no permit is held while waiting.
            let states = if waits {
                join_all(requests.iter().map(|request| tokens.state_for(request))).await
            } else {
                Vec::new()
            };
            let holder = QuotaKey::of(&caller.identity);
            let permit = tokens.0.scheduler.take_batch(holder, requests.len()).await;
            let signed = tokens.sign_batch(&caller, requests, states, permit);
            observation.end(tokens.once_synced(signed).await)
        })
    }

    /// Answers requests that arrived together. A refusal answers only its request. The stream, and
    /// with it the responses, ends when the caller is no longer authorized, or when a message
    /// cannot be read. `states` is empty if no request had to wait.
    fn sign_batch(
        &self,
        caller: &Caller,
        requests: Vec<Result<v1::MintStreamRequest, Status>>,
        states: Vec<Result<(), Status>>,
        _permit: Permit,
    ) -> SignedBatch {
        let mut states = states.into_iter();
        let mut answers = Vec::with_capacity(requests.len());
        let mut listed = Vec::new();
        for request in requests {
            let state = states.next().unwrap_or(Ok(()));
            let mut is_listed = false;
            let answer =
                request.and_then(|request| self.answer_one(caller, request, state, &mut is_listed));
            let ends_stream = answer.is_err();
            if is_listed {
                listed.push(answers.len());
            }
            answers.push(answer);
            if ends_stream {
                break;
            }
        }
        SignedBatch { answers, listed }
    }

    /// Waits until the records of listed tokens are synced, and refuses those tokens if that fails.
    async fn once_synced(&self, signed: SignedBatch) -> Vec<Answer> {
        let SignedBatch {
            mut answers,
            listed,
        } = signed;
        if !listed.is_empty()
            && let Err(error) = self.0.minter.synced().await
        {
            let refused = refusal(&self.mint_refusal(&error));
            for at in listed {
                if let Some(Ok(answer)) = answers.get_mut(at) {
                    answer.outcome = Some(Outcome::Refusal(refused.clone()));
                }
            }
        }
        answers
    }

    async fn state_for(
        &self,
        request: &Result<v1::MintStreamRequest, Status>,
    ) -> Result<(), Status> {
        match request.as_ref().ok().and_then(|it| it.request.as_ref()) {
            Some(request) => {
                self.0
                    .replica
                    .wait_for_min_revision(&request.min_revision)
                    .await
            }
            None => Ok(()),
        }
    }

    /// Mints for one request of a stream. `state` is the result of waiting for its `min_revision`.
    /// Sets `is_listed` if the token is in a status list, so that its record must be synced first.
    fn answer_one(
        &self,
        caller: &Caller,
        message: v1::MintStreamRequest,
        state: Result<(), Status>,
        is_listed: &mut bool,
    ) -> Result<v1::MintStreamResponse, Status> {
        // Several messages can arrive in one frame, and the caller layer authorizes frames.
        caller.check_still_authorized()?;
        let mint = |request: v1::MintRequest| {
            let requester = requester(caller, &request.agent)?;
            let requested = parse_request(&self.0.replica, &request)?;
            state?;
            let minted = self.sign(requester, &requested, None)?;
            *is_listed = minted.is_listed;
            Ok(minted.response)
        };
        let admitted = caller.hear();
        let request = admitted.and_then(|()| parse::required("request", message.request));
        let outcome = match request.and_then(|request| counted(mint(request))) {
            Ok(response) => Outcome::Response(response),
            Err(status) => {
                caller.count_refusal(&status);
                Outcome::Refusal(refusal(&status))
            }
        };
        Ok(v1::MintStreamResponse {
            sequence: message.sequence,
            outcome: Some(outcome),
            members_version: None,
        })
    }
}

fn spawned(work: impl Future<Output = Vec<Answer>> + Send + 'static) -> Answering {
    Either::Right(Box::pin(spawn_abort_on_drop(work)))
}
