//! The clients of the drill: an agent that mints and calls a service, a program under `agent run`
//! that calls an API through the gateways, and open streams.

use std::{
    future::ready,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use chancery_client::{Client, Expectations, IncomingCall, Presented, Verifier, VerifierConfig};
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint},
    gateway::{CONNECTION, Caller, Deployment, HOST, Program, next_chunk, read_to_end},
    service::Service,
    until::until,
};
use hyper::body::Incoming;
use tokio::{
    task::JoinHandle,
    time::{interval, timeout},
};

const CALL_INTERVAL: Duration = Duration::from_millis(40);
const TIMEOUT: Duration = Duration::from_secs(30);

/// What the clients have done.
#[derive(Default)]
pub struct Totals {
    /// The ids of the minted tokens, each of which was used for one call of the service.
    pub token_ids: Mutex<Vec<String>>,
    /// Calls through the gateways, including streams.
    pub api_calls: AtomicU64,
    is_over: AtomicBool,
}

pub struct Load {
    talker: Agent,
    program: Program,
    totals: Arc<Totals>,
    tasks: [JoinHandle<()>; 2],
}

impl Load {
    /// Starts the clients. The minting agent and the service are configured with only the first
    /// node.
    pub async fn start(deployment: &Deployment) -> Self {
        let cluster = &deployment.cluster;
        let agent = Agent::register(cluster, "billing").await.at(cluster, &[0]);
        let service = Service::register(cluster, "ledger").await.at(cluster, &[0]);
        let [agent, service] = [agent, service].map(|client| client.following_membership(None));
        let verifier = Verifier::follow(&service, VerifierConfig::default());
        verifier.ready(TIMEOUT).await.unwrap();
        let talker = deployment.agent("talker", &["connection:api GET /"]).await;
        let program = Program::of_agent(deployment, "talker");
        let totals = Arc::new(Totals::default());
        let tasks = [
            tokio::spawn(call_service(agent, verifier, totals.clone())),
            tokio::spawn(call_api(program.connect(HOST).await, totals.clone())),
        ];
        Self {
            talker,
            program,
            totals,
            tasks,
        }
    }

    /// Waits until both clients have made more calls, and panics if one has failed.
    pub async fn progressed(&self) {
        let totals = &self.totals;
        let count = || {
            (
                totals.token_ids.lock().unwrap().len(),
                totals.api_calls.load(Relaxed),
            )
        };
        let before = count();
        until("the clients had made more calls", || {
            let has_failed = self.tasks.iter().any(JoinHandle::is_finished);
            assert!(!has_failed, "a call failed\n{}", self.program.errors());
            let now = count();
            ready((now.0 > before.0 + 25 && now.1 > before.1 + 25).then_some(()))
        })
        .await;
    }

    pub async fn stop(self) -> Arc<Totals> {
        self.totals.is_over.store(true, Relaxed);
        for task in self.tasks {
            task.await.unwrap();
        }
        self.program.finish();
        self.totals
    }
}

async fn call_service(agent: Client, service: Verifier, totals: Arc<Totals>) {
    let expected = Expectations::of(AUDIENCE.parse().unwrap());
    let presented = Presented {
        certificate: Some(agent.identity().unwrap().certificate_thumbprint()),
        ..Presented::default()
    };
    let call = IncomingCall {
        method: "GET",
        ..IncomingCall::default()
    };
    let mut pace = interval(CALL_INTERVAL);
    while !totals.is_over.load(Relaxed) {
        pace.tick().await;
        let minted = mint(&agent).await.expect("a mint failed");
        let admitted = service.admit(&minted.token, &expected, &presented, &call);
        admitted.await.expect("the service refused a call");
        totals.token_ids.lock().unwrap().push(minted.token_id);
    }
    service.flush_calls().await;
}

async fn call_api(caller: Caller, totals: Arc<Totals>) {
    let mut pace = interval(CALL_INTERVAL);
    while !totals.is_over.load(Relaxed) {
        pace.tick().await;
        caller.get("/small").await.assert_ok();
        totals.api_calls.fetch_add(1, Relaxed);
    }
}

/// Open streams of server-sent events.
pub struct Streams(Vec<(Caller, Incoming)>);

impl Streams {
    /// Opens two SSE streams per gateway: one directly, and one through the `agent run` proxy.
    pub async fn open(deployment: &Deployment, load: &Load) -> Self {
        let mut streams = Vec::new();
        for gateway in 0..deployment.gateways.len() {
            let direct = deployment.caller(gateway, &load.talker, CONNECTION).await;
            for caller in [direct, load.program.connect(HOST).await] {
                let body = caller.open("/sse").await;
                load.totals.api_calls.fetch_add(1, Relaxed);
                streams.push((caller, body));
            }
        }
        Self(streams)
    }

    /// Sends an event, and receives it on every stream.
    pub async fn check(&mut self, deployment: &Deployment) {
        deployment.upstream.tick();
        for (_, body) in &mut self.0 {
            let event = timeout(TIMEOUT, next_chunk(body)).await;
            assert!(
                matches!(event, Ok(Ok(Some(_)))),
                "a stream was cut: {event:?}"
            );
        }
    }

    /// Ends the streamed responses, and checks that each completes normally.
    pub async fn finish(self, deployment: &Deployment) {
        deployment.upstream.finish();
        for (_caller, body) in self.0 {
            let rest = timeout(TIMEOUT, read_to_end(body)).await;
            assert!(matches!(rest, Ok(Ok(_))), "a stream was cut: {rest:?}");
        }
    }
}
