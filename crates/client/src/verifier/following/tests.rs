//! A verifier that follows nodes over streams: they answer, fall silent, and come back.

use std::{
    pin::Pin,
    sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
};

use chancery_credential::{Claims, ClusterId, ConsistencyToken, Revision};
use futures::{Stream, StreamExt, stream};
use parking_lot::Mutex;
use tonic::{Request, Response, Status, Streaming, service::Routes};

use crate::{
    endpoints::Endpoints,
    fake_node::FakeNode,
    retry::RetryPolicy,
    verifier::{
        fixture::{AUDIENCE, claims, token},
        *,
    },
};
use chancery_wire::v1::{
    self,
    revocation_service_server::{RevocationService, RevocationServiceServer},
    watch_response::Event,
};

/// How long a test waits for a condition. It is generous, for busy machines.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A mock node's revocation feed, in which signing key 1 was added at revision 5.
#[derive(Default)]
struct MockFeed {
    revision: AtomicU64,
    /// The revision at which the gateway connections last changed.
    connections: AtomicU64,
    is_silent: AtomicBool,
    /// Whether pongs report a state that is one second old, as from a partitioned node.
    is_cut_off: AtomicBool,
    answered: AtomicUsize,
    /// The revision that the verifier acknowledged in the last ping that the mock answered.
    reported: AtomicU64,
    /// The `since` cursor of the most recent subscription.
    since: Mutex<String>,
}

impl MockFeed {
    fn at(revision: u64) -> Arc<Self> {
        let node = Self::default();
        node.revision.store(revision, Ordering::SeqCst);
        Arc::new(node)
    }

    fn state(&self) -> (u64, String) {
        let revision = self.revision.load(Ordering::SeqCst);
        let cluster_id = ClusterId {
            generation: 1,
            random: 7,
        };
        let token = ConsistencyToken {
            lineage: cluster_id,
            revision: Revision(revision),
        };
        (revision, token.to_string())
    }

    /// The terms, then a snapshot, or an empty delta for a verifier that has a view.
    fn beginning(&self, since: &str) -> Vec<Event> {
        *self.since.lock() = since.to_owned();
        let (revision, consistency_token) = self.state();
        let terms = Event::Terms(v1::Terms {
            service: None,
            max_age_ms: 5_000,
            rho_percent: 10,
            leeway_s: 2,
            ttl_cap_s: 900,
            issuer: claims().iss,
            trust_domain: "example.org".to_owned(),
            consistency_token: consistency_token.clone(),
        });
        let sent = match since.parse::<ConsistencyToken>() {
            Ok(since) => Event::Delta(v1::ViewDelta {
                previous: since.revision.0,
                revision,
                changes: Vec::new(),
                consistency_token,
            }),
            Err(_) => Event::Snapshot(v1::ViewSnapshot {
                changes: vec![fixture::opened(1)],
                last: true,
                revision,
                consistency_token,
            }),
        };
        vec![terms, sent]
    }

    fn answer(&self, ping: v1::Ping) -> Option<Event> {
        if self.is_silent.load(Ordering::SeqCst) {
            return None;
        }
        self.reported.store(ping.revision, Ordering::SeqCst);
        self.answered.fetch_add(1, Ordering::SeqCst);
        let is_cut_off = self.is_cut_off.load(Ordering::SeqCst);
        Some(Event::Pong(v1::Pong {
            sent: ping.sent,
            revision: self.state().0,
            age_us: if is_cut_off { 1_000_000 } else { 1_000 },
            max_age_ms: 5_000,
        }))
    }
}

struct Service(Arc<MockFeed>);

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl RevocationService for Service {
    async fn revoke(
        &self,
        _: Request<v1::RevokeRequest>,
    ) -> Result<Response<v1::RevokeResponse>, Status> {
        Err(Status::unimplemented("a fake"))
    }

    async fn revoke_held(
        &self,
        _: Request<v1::RevokeHeldRequest>,
    ) -> Result<Response<v1::RevokeHeldResponse>, Status> {
        Err(Status::unimplemented("a fake"))
    }

    async fn await_enforced(
        &self,
        _: Request<v1::AwaitEnforcedRequest>,
    ) -> Result<Response<v1::AwaitEnforcedResponse>, Status> {
        Err(Status::unimplemented("a fake"))
    }

    async fn check(
        &self,
        _: Request<v1::CheckRequest>,
    ) -> Result<Response<v1::CheckResponse>, Status> {
        Err(Status::unimplemented("a fake"))
    }

    type CheckStreamStream = Answers<v1::CheckStreamResponse>;

    async fn check_stream(
        &self,
        _: Request<Streaming<chancery_wire::EncodedCheckStreamRequest>>,
    ) -> Result<Response<Self::CheckStreamStream>, Status> {
        Err(Status::unimplemented("a fake"))
    }

    async fn list_changes(
        &self,
        _: Request<v1::ListChangesRequest>,
    ) -> Result<Response<v1::ListChangesResponse>, Status> {
        Err(Status::unimplemented("a fake"))
    }

    type WatchStream = Answers<v1::WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<v1::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let mut requests = request.into_inner();
        let first = requests.message().await?.unwrap();
        let node = self.0.clone();
        let beginning = stream::iter(node.beginning(&first.since));
        let answers = requests.filter_map(move |request| {
            let ping = request.ok().and_then(|request| request.ping);
            std::future::ready(ping.and_then(|ping| node.answer(ping)))
        });
        let sent = beginning.chain(answers).chain(stream::pending());
        let node = self.0.clone();
        Ok(Response::new(Box::pin(sent.map(move |event| {
            let connections = node.connections.load(Ordering::SeqCst);
            Ok(v1::WatchResponse {
                event: Some(event),
                policy: Some(v1::PolicyRevisions {
                    throttles: 0,
                    connections,
                }),
                members_version: None,
            })
        }))))
    }
}

/// Serves the mock feed in memory, and returns a gRPC channel to it.
fn channel(node: &Arc<MockFeed>) -> tonic::transport::Channel {
    let service = RevocationServiceServer::new(Service(node.clone()));
    FakeNode::serve(Routes::new(service)).channel()
}

fn verifier(nodes: &[Arc<MockFeed>]) -> Verifier {
    verifier_with(nodes, Arc::new(SystemClock))
}

fn verifier_with(nodes: &[Arc<MockFeed>], clock: SharedClock) -> Verifier {
    let channels = nodes.iter().map(channel).collect();
    let endpoints = Arc::new(Endpoints::over(channels));
    let config = VerifierConfig {
        catch_up: WAIT_TIMEOUT,
        clock,
        ..VerifierConfig::default()
    };
    Verifier::follow_over(endpoints, RetryPolicy::default(), config, None)
}

async fn until(what: &str, condition: impl Fn() -> bool) {
    let looking = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let outcome = tokio::time::timeout(WAIT_TIMEOUT, looking).await;
    assert!(outcome.is_ok(), "it never happened that {what}");
}

/// A token that was minted just now, at this revision.
fn minted_at(revision: u64) -> String {
    let now = SystemClock.now().wall;
    token(&Claims {
        iat: now - 1,
        exp: now + 200,
        rev: Revision(revision),
        ..claims()
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscribed_verifier_validates_tokens_locally() {
    let node = MockFeed::at(20);
    let verifier = verifier(std::slice::from_ref(&node));
    verifier.ready(WAIT_TIMEOUT).await.unwrap();
    let ledger = Expectations::of(AUDIENCE.parse().unwrap());
    let accepted = verifier
        .verify(&minted_at(20), &ledger, &Proof::default())
        .await;
    assert_eq!(accepted.unwrap().standing().revision, Revision(20));

    // The token is newer than the view: the verifier pings, and the response comes from the node's
    // newest state.
    node.revision.store(30, Ordering::SeqCst);
    let accepted = verifier
        .verify(&minted_at(25), &ledger, &Proof::default())
        .await;
    assert_eq!(accepted.unwrap().standing().revision, Revision(30));
    let beyond = verifier
        .verify(&minted_at(31), &ledger, &Proof::default())
        .await;
    assert!(matches!(beyond, Err(Rejected::Refused(_))), "{beyond:?}");
    let standing = verifier.standing().unwrap();
    assert_eq!(standing.revision, Revision(30));
    assert_eq!(verifier.broken_feeds(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verifying_a_newer_token_waits_until_the_followed_node_catches_up() {
    let node = MockFeed::at(20);
    let verifier = verifier(std::slice::from_ref(&node));
    verifier.ready(WAIT_TIMEOUT).await.unwrap();
    node.is_cut_off.store(true, Ordering::SeqCst);
    let answered = || node.answered.load(Ordering::SeqCst);
    let before = answered();
    let verifying = tokio::spawn(async move {
        let ledger = Expectations::of(AUDIENCE.parse().unwrap());
        let accepted = verifier
            .verify(&minted_at(25), &ledger, &Proof::default())
            .await;
        accepted.map(|accepted| accepted.standing().revision)
    });
    until("it pinged again and again", || answered() > before + 3).await;
    node.revision.store(25, Ordering::SeqCst);
    node.is_cut_off.store(false, Ordering::SeqCst);
    assert_eq!(verifying.await.unwrap().unwrap(), Revision(25));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closing_verifier_signs_off_only_after_its_last_hold_is_dropped() {
    let node = MockFeed::at(20);
    let verifier = verifier(std::slice::from_ref(&node));
    verifier.ready(WAIT_TIMEOUT).await.unwrap();
    let ledger = Expectations::of(AUDIENCE.parse().unwrap());
    let accepted = verifier.verify_now(&minted_at(20), &ledger, &Proof::default());
    let hold = verifier.hold(&accepted.unwrap()).unwrap();
    // Unlike `close`, this has no timeout that a slow machine could reach.
    verifier.0.shared.close();
    node.revision.store(30, Ordering::SeqCst);
    let answered = || node.answered.load(Ordering::SeqCst);
    let before = answered();
    until("it pinged twice", || answered() >= before + 2).await;
    assert_eq!(node.reported.load(Ordering::SeqCst), 20);
    drop(hold);
    let said_goodbye = &verifier.0.shared.said_goodbye;
    until("it said goodbye", || *said_goodbye.borrow()).await;
    assert_eq!(node.reported.load(Ordering::SeqCst), u64::MAX);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_revision_regresses_is_abandoned_and_counted_as_broken() {
    let nodes = [MockFeed::at(20), MockFeed::at(20)];
    let verifier = verifier(&nodes);
    verifier.ready(WAIT_TIMEOUT).await.unwrap();
    let [goes_back, other] = &nodes;
    goes_back.revision.store(19, Ordering::SeqCst);
    until("the other was asked", || {
        other.answered.load(Ordering::SeqCst) > 0
    })
    .await;
    assert_eq!(verifier.broken_feeds(), 1);
    until("it was fresh", || verifier.standing().is_some()).await;
    assert_eq!(verifier.standing().unwrap().revision, Revision(20));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verifier_fails_over_from_a_silent_node() {
    let nodes = [MockFeed::at(20), MockFeed::at(20)];
    let verifier = verifier(&nodes);
    verifier.ready(WAIT_TIMEOUT).await.unwrap();
    let [silent, other] = &nodes;
    assert_eq!(other.answered.load(Ordering::SeqCst), 0);
    silent.is_silent.store(true, Ordering::SeqCst);
    until("the other was asked", || {
        other.answered.load(Ordering::SeqCst) > 0
    })
    .await;
    assert_eq!(
        *other.since.lock(),
        other.state().1,
        "it continues from its view"
    );
    assert!(verifier.age().is_some());

    // Neither node answers: the view becomes stale by itself, although the connections last.
    other.is_silent.store(true, Ordering::SeqCst);
    until("it accepted nothing", || verifier.age().is_none()).await;
    silent.is_silent.store(false, Ordering::SeqCst);
    until("it was back", || verifier.age().is_some()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verifier_that_lacks_a_policy_does_not_acknowledge_it_and_goes_stale() {
    let node = MockFeed::at(20);
    let verifier = verifier(std::slice::from_ref(&node));
    let gate = verifier.connections_gate();
    gate.set_applied(node.state().1.parse().ok());
    gate.set_enforced(true);
    verifier.ready(WAIT_TIMEOUT).await.unwrap();
    node.connections.store(25, Ordering::SeqCst);
    node.revision.store(25, Ordering::SeqCst);
    until("it was stale", || verifier.age().is_none()).await;
    let reported = || node.reported.load(Ordering::SeqCst);
    assert_eq!(reported(), 20);
    gate.set_applied(node.state().1.parse().ok());
    until("it acknowledged the change", || reported() == 25).await;
}

/// A test clock that can simulate a frozen process. The first field is the clock's start time on
/// Tokio's paused clock. The second is the number of seconds to add for simulated freezes.
struct PausingClock(tokio::time::Instant, AtomicU64);

impl Clock for PausingClock {
    fn now(&self) -> Now {
        let frozen = Duration::from_secs(100 + self.1.load(Ordering::SeqCst));
        Now {
            boot: crate::BootTime(0).plus(self.0.elapsed() + frozen),
            wall: SystemClock.now().wall,
        }
    }
}

#[tokio::test(start_paused = true)]
#[expect(clippy::disallowed_methods, reason = "the test's time is Tokio's")]
async fn verify_waits_for_a_fresh_view_after_the_process_was_frozen_but_not_in_an_outage() {
    let clock = Arc::new(PausingClock(tokio::time::Instant::now(), AtomicU64::new(0)));
    let node = MockFeed::at(20);
    let verifier = verifier_with(std::slice::from_ref(&node), clock.clone());
    verifier.ready(WAIT_TIMEOUT).await.unwrap();
    let (token, ledger) = (minted_at(20), Expectations::of(AUDIENCE.parse().unwrap()));
    let verify = async || {
        let began = clock.0.elapsed();
        let outcome = verifier.verify(&token, &ledger, &Proof::default()).await;
        let revision = outcome.map(|accepted| accepted.standing().revision.0);
        (revision, (clock.0.elapsed() - began).as_secs())
    };
    node.revision.store(30, Ordering::SeqCst);
    clock.1.fetch_add(10, Ordering::SeqCst);
    assert_eq!(verify().await, (Ok(30), 0), "not by the stale view");

    node.is_silent.store(true, Ordering::SeqCst);
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(verify().await, (Err(Rejected::Stale), 0));
    clock.1.fetch_add(10, Ordering::SeqCst);
    let (outcome, waited) = verify().await;
    assert!(outcome.is_err() && (1..=3).contains(&waited), "{waited}");
    assert_eq!(verify().await, (Err(Rejected::Stale), 0));
}
