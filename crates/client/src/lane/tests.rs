//! Tests concurrent mints against a mock node, whose behaviour each request selects by its
//! audience.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use chancery_wire::v1::{
    ExchangeRequest, MintRequest, MintResponse, MintStreamRequest, MintStreamResponse,
    NonceRequest, NonceResponse, RedeemRequest, Refusal, VerifyRequest, VerifyResponse,
    mint_stream_response::Outcome,
    token_service_server::{TokenService, TokenServiceServer},
};
use futures::{Stream, StreamExt, future::join_all};
use tokio::{
    runtime::{Builder, Runtime},
    sync::{Notify, Semaphore},
};
use tonic::{Code, Request, Response, Status, Streaming, service::Routes};

use super::{LONGEST_PAUSE, Lane, STREAK, Streak};
use crate::{RetryPolicy, clock::SystemClock, error::reason_of, fake_node::FakeNode};

/// The audience for which the mock refuses a streamed mint. `END` ends the stream instead, and
/// `SWAP` gets a wrong sequence number.
const REFUSE: &str = "refuse";
const END: &str = "end";
const SWAP: &str = "swap";

#[derive(Clone)]
struct MockTokens {
    alone: Arc<AtomicUsize>,
    streams: Arc<AtomicUsize>,
    /// Permits for responses on streams, with which a test can hold responses back.
    answers: Arc<Semaphore>,
    takes_streams: bool,
    /// Notified when a stream is gone.
    closed: Arc<Notify>,
}

struct NotifyOnDrop(Arc<Notify>);

impl Drop for NotifyOnDrop {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

impl MockTokens {
    /// A node that answers at once, and a lane to it.
    fn ready(takes_streams: bool) -> (Self, Arc<Lane>) {
        Self::answering(Semaphore::MAX_PERMITS, takes_streams)
    }

    fn answering(answers: usize, takes_streams: bool) -> (Self, Arc<Lane>) {
        let node = Self {
            alone: Arc::default(),
            streams: Arc::default(),
            answers: Arc::new(Semaphore::new(answers)),
            takes_streams,
            closed: Arc::default(),
        };
        let routes = Routes::new(TokenServiceServer::new(node.clone()));
        let channel = FakeNode::serve(routes).channel();
        (node, Arc::new(Lane::over(channel, Arc::default())))
    }

    fn opened(&self) -> usize {
        self.streams.load(Ordering::Relaxed)
    }

    fn alone(&self) -> usize {
        self.alone.load(Ordering::Relaxed)
    }

    async fn answer(&self, message: MintStreamRequest) -> Result<MintStreamResponse, Status> {
        let MintStreamRequest {
            sequence, request, ..
        } = message;
        let audience = request.unwrap_or_default().audience;
        let permit = self.answers.acquire().await;
        permit.unwrap().forget();
        let refusal = || Refusal {
            code: Code::PermissionDenied.into(),
            reason: "SCOPE_NOT_GRANTED".to_owned(),
            ..Refusal::default()
        };
        let outcome = match audience.as_str() {
            END => return Err(Status::unavailable("going")),
            REFUSE => Outcome::Refusal(refusal()),
            _ => Outcome::Response(minted(&audience)),
        };
        Ok(MintStreamResponse {
            sequence: sequence + u64::from(audience == SWAP),
            outcome: Some(outcome),
            ..MintStreamResponse::default()
        })
    }
}

fn minted(audience: &str) -> MintResponse {
    MintResponse {
        token_id: audience.to_owned(),
        ..MintResponse::default()
    }
}

#[tonic::async_trait]
impl TokenService for MockTokens {
    async fn mint(&self, request: Request<MintRequest>) -> Result<Response<MintResponse>, Status> {
        self.alone.fetch_add(1, Ordering::Relaxed);
        Ok(Response::new(minted(&request.get_ref().audience)))
    }

    type MintStreamStream = Pin<Box<dyn Stream<Item = Result<MintStreamResponse, Status>> + Send>>;

    async fn mint_stream(
        &self,
        request: Request<Streaming<MintStreamRequest>>,
    ) -> Result<Response<Self::MintStreamStream>, Status> {
        self.streams.fetch_add(1, Ordering::Relaxed);
        if !self.takes_streams {
            return Err(Status::resource_exhausted("enough streams"));
        }
        let node = self.clone();
        let open = NotifyOnDrop(self.closed.clone());
        let answers = request.into_inner().then(move |message| {
            let _open = &open;
            let node = node.clone();
            async move { node.answer(message?).await }
        });
        Ok(Response::new(Box::pin(answers)))
    }

    async fn exchange(
        &self,
        _: Request<ExchangeRequest>,
    ) -> Result<Response<MintResponse>, Status> {
        Err(Status::unimplemented("not mocked"))
    }

    async fn nonce(&self, _: Request<NonceRequest>) -> Result<Response<NonceResponse>, Status> {
        Err(Status::unimplemented("not mocked"))
    }

    async fn redeem(&self, _: Request<RedeemRequest>) -> Result<Response<VerifyResponse>, Status> {
        Err(Status::unimplemented("not mocked"))
    }

    async fn verify(&self, _: Request<VerifyRequest>) -> Result<Response<VerifyResponse>, Status> {
        Err(Status::unimplemented("not mocked"))
    }
}

fn request_for(audience: &str) -> MintRequest {
    MintRequest {
        audience: audience.to_owned(),
        ..MintRequest::default()
    }
}

/// Mints a token. Returns the audience that the mock echoed, or the error status.
async fn mint(lane: &Lane, audience: &str) -> Result<String, Status> {
    let answer = lane.mint(request_for(audience), None, false).await;
    answer.map(|response| response.token_id)
}

/// Spawns a mint, and returns once it is waiting for its response.
async fn begin(
    lane: &Arc<Lane>,
    audience: &'static str,
) -> tokio::task::JoinHandle<Result<String, Status>> {
    let lane = lane.clone();
    let begun = tokio::spawn(async move { mint(&lane, audience).await });
    tokio::task::yield_now().await;
    begun
}

#[tokio::test]
async fn a_single_mint_opens_no_stream() {
    let (node, lane) = MockTokens::ready(true);
    for _ in 0..3 {
        assert_eq!(mint(&lane, "a").await.unwrap(), "a");
    }
    assert_eq!((node.alone(), node.opened()), (3, 0));
}

#[tokio::test]
async fn the_mints_of_many_tasks_share_a_few_streams_and_each_gets_its_own_answer() {
    let (node, lane) = MockTokens::ready(true);
    for _ in 0..3 {
        let audiences: Vec<String> = (0..2_000).map(|number| number.to_string()).collect();
        let mints = audiences.iter().map(|audience| mint(&lane, audience));
        let minted: Vec<String> = join_all(mints)
            .await
            .into_iter()
            .map(Result::unwrap)
            .collect();
        assert_eq!(minted, audiences);
    }
    assert!(
        (1..=4).contains(&node.opened()),
        "{} streams",
        node.opened()
    );
    assert_eq!(node.alone(), 1, "the very first, which had no company");
}

#[tokio::test]
async fn a_refusal_fails_only_its_own_request_and_keeps_the_stream_open() {
    let (node, lane) = MockTokens::ready(true);
    let audiences = ["a", "b", REFUSE, "c", REFUSE, "d"];
    for _ in 0..3 {
        let answers = join_all(audiences.map(|audience| mint(&lane, audience))).await;
        for (audience, answer) in audiences.iter().zip(answers).skip(1) {
            match answer {
                Ok(token) => assert_eq!(token, *audience),
                Err(status) => {
                    assert_eq!((*audience, status.code()), (REFUSE, Code::PermissionDenied));
                    assert_eq!(reason_of(&status).as_deref(), Some("SCOPE_NOT_GRANTED"));
                }
            }
        }
    }
    assert_eq!(node.opened(), 1);
}

#[tokio::test]
async fn a_cancelled_mint_does_not_affect_others_on_the_stream() {
    let (node, lane) = MockTokens::answering(0, true);
    // A first request in flight, so that all others share a stream.
    let mut waiting = vec![("first", begin(&lane, "first").await)];
    for audience in ["a", "b", "c", "d"] {
        waiting.push((audience, begin(&lane, audience).await));
    }
    for (audience, task) in &waiting {
        if ["a", "c"].contains(audience) {
            task.abort();
        }
    }
    node.answers.add_permits(10_000);
    for (audience, task) in waiting {
        match task.await {
            Ok(answer) => assert_eq!(answer.unwrap(), audience),
            Err(gone) => assert!(gone.is_cancelled() && ["a", "c"].contains(&audience)),
        }
    }
    // Requests that were given up occupy no slot: more than a window of others is still answered.
    let mints = (0..1_000).map(|_| mint(&lane, "again"));
    assert!(join_all(mints).await.iter().all(Result::is_ok));
    assert!(node.opened() <= 4, "{} streams", node.opened());
}

#[tokio::test]
async fn a_broken_stream_fails_its_pending_mints_and_is_reopened() {
    let (node, lane) = MockTokens::ready(true);
    let audiences = ["a", "b", END, "c"];
    let answers = join_all(audiences.map(|audience| mint(&lane, audience))).await;
    let codes: Vec<Code> = answers
        .iter()
        .map(|answer| answer.as_ref().map_or_else(Status::code, |_| Code::Ok))
        .collect();
    // Pending mints fail as `Unavailable`, which a full client would retry at another node.
    let lost = Code::Unavailable;
    assert_eq!(codes, [Code::Ok, Code::Ok, lost, lost]);
    let answers = join_all(["d", "e"].map(|audience| mint(&lane, audience))).await;
    assert!(answers.iter().all(Result::is_ok));
    assert_eq!(node.opened(), 2);
}

#[tokio::test]
async fn out_of_order_stream_responses_are_rejected() {
    let (_, lane) = MockTokens::ready(true);
    let audiences = ["a", SWAP, "b"];
    let answers = join_all(audiences.map(|audience| mint(&lane, audience))).await;
    assert_eq!(answers[0].as_ref().unwrap(), "a");
    for answer in &answers[1..] {
        let status = answer.as_ref().unwrap_err();
        assert!(status.message().contains("out of order"), "{status}");
    }
}

#[tokio::test]
async fn mints_fall_back_to_unary_calls_when_streams_are_refused() {
    let (node, lane) = MockTokens::ready(false);
    for _ in 0..2 {
        let answers = join_all((0..50).map(|_| mint(&lane, "a"))).await;
        assert!(answers.iter().all(Result::is_ok));
    }
    assert_eq!(node.alone(), 100);
    assert_eq!(
        node.opened(),
        1,
        "and it is not asked for one again and again"
    );
}

#[tokio::test]
async fn a_stream_that_the_client_gives_up_is_closed_at_the_node() {
    let (node, lane) = MockTokens::ready(true);
    assert!(lane.mint(request_for(SWAP), None, true).await.is_err());
    let closed = tokio::time::timeout(Duration::from_secs(60), node.closed.notified());
    closed.await.expect("the stream stayed open");
}

/// Mints one token at a time until the lane has asked for `streams` streams in total.
async fn mint_until_opened(node: &MockTokens, lane: &Lane, streams: usize) {
    for _ in 0..100 {
        assert_eq!(mint(lane, "a").await.unwrap(), "a");
        if node.opened() == streams {
            return;
        }
    }
    panic!("frequent mints opened no stream");
}

#[tokio::test]
async fn frequent_mints_move_to_a_stream_and_return_to_it_after_a_loss() {
    let (node, lane) = MockTokens::ready(true);
    mint_until_opened(&node, &lane, 1).await;
    let unary = node.alone();
    let refused = mint(&lane, REFUSE).await.unwrap_err();
    assert_eq!(reason_of(&refused).as_deref(), Some("SCOPE_NOT_GRANTED"));
    assert_eq!(
        mint(&lane, END).await.unwrap_err().code(),
        Code::Unavailable
    );
    assert_eq!(mint(&lane, "retry").await.unwrap(), "retry");
    assert_eq!((node.alone(), node.opened()), (unary + 1, 1));
    mint_until_opened(&node, &lane, 2).await;
}

#[tokio::test]
async fn frequent_mints_stay_unary_at_a_node_that_refuses_streams() {
    let (node, lane) = MockTokens::ready(false);
    mint_until_opened(&node, &lane, 1).await;
    for _ in 0..3 * STREAK {
        assert_eq!(mint(&lane, "a").await.unwrap(), "a");
    }
    assert_eq!(node.opened(), 1);
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

#[tokio::test]
async fn a_stream_works_while_the_runtime_of_its_first_caller_is_idle() {
    let (node, lane) = MockTokens::ready(true);
    let shared = lane.clone();
    let opening = tokio::task::spawn_blocking(move || {
        let other = runtime();
        other
            .block_on(shared.mint(request_for("a"), None, true))
            .unwrap();
        other
    });
    let idle = opening.await.unwrap();
    let minted = tokio::time::timeout(Duration::from_secs(30), mint(&lane, "b")).await;
    idle.shutdown_background();
    assert_eq!(minted.expect("the stream is stuck").unwrap(), "b");
    assert_eq!((node.alone(), node.opened()), (0, 1));
}

#[test]
fn a_mint_fails_after_the_runtime_of_its_channel_has_shut_down() {
    let (_, lane) = runtime().block_on(async { MockTokens::ready(true) });
    let minted = runtime().block_on(lane.mint(request_for("a"), None, true));
    assert!(minted.is_err());
}

/// The mock, like release `9d3fb3d`, knows no restrictions and reads only `audience`.
#[tokio::test]
async fn a_restricted_mint_never_looks_unrestricted_to_an_older_node() {
    let routes = Routes::new(TokenServiceServer::new(MockTokens::ready(true).0));
    let client = FakeNode::serve(routes).client(RetryPolicy::default());
    for min_revision in ["", "own"] {
        let request = MintRequest {
            may_act: "helper".to_owned(),
            min_revision: min_revision.to_owned(),
            ..request_for("a")
        };
        assert_eq!(client.mint(request.clone()).await.unwrap().token_id, "");
        assert_eq!(client.prefetch(request).await.unwrap().token_id, "");
    }
}

#[test]
fn a_pause_or_a_failure_ends_a_streak() {
    let (mut streak, now) = (Streak::default(), SystemClock::boot());
    streak.record(true, now);
    streak.record(true, now);
    assert_eq!(streak.length(now), 2);
    let later = now.plus(LONGEST_PAUSE);
    streak.record(true, later);
    assert_eq!(streak.length(later), 1);
    streak.record(false, later);
    assert_eq!(streak.length(later), 0);
}
