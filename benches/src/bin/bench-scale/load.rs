//! The design load's mix, from SDK clients that choose their nodes themselves.
//!
//! Every call has a token of its own and a record. Services follow the revocation feed, and report
//! as the SDK's verifier does. They do not verify signatures, which no node would notice, and which
//! would make the load generator the limit.

use std::{
    cell::Cell,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use chancery_benches::WAIT_TIMEOUT;
use chancery_client::{
    CallReporting, Client, Config, Error, Idempotence, Identity, RetryPolicy, Verifier,
    VerifierConfig, meta,
    v1::{self, call_service_client::CallServiceClient},
};
use chancery_load::{Turn, offer};
use chancery_tests::{
    agent::{AUDIENCE, Agent, OWNER, add_owner, mint, mint_request, register, register_fleet},
    calls::{model_call, now_ms},
    cluster::Cluster,
    service::Service,
};
use futures::future::join_all;
use tokio::time::sleep;

/// The calls of one active agent at the design load: 10,000 an hour.
pub const AGENT_RATE: f64 = 10_000.0 / 3_600.0;
/// The design load has 10,000 active agents, and reaches 10 million registrations and as many
/// revocations within its 90 days of history. That is one of each for this many calls.
pub const CALLS_PER_WRITE: u64 = 10_000 * 10_000 * 24 * 90 / 10_000_000;
pub const AGENTS_PER_SERVICE: usize = 100;
/// How many ordinary call records fit in a report of 64 KiB. `REPORT_MODEL_CALLS` is the same limit
/// for records of model calls.
const REPORT_RECORDS: usize = 400;
const REPORT_MODEL_CALLS: usize = 250;
/// Limits new clients to `NEW_CLIENT_RATE / nodes` per second. A new client probes several nodes
/// and chooses one by round-trip time, and starting clients faster would distort those times.
const NEW_CLIENT_RATE: u32 = 300;

/// What the agents call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mix {
    OneService,
    /// Each agent calls eight audiences, and every tenth call goes to a model.
    Varied,
}

impl Mix {
    fn audiences(self) -> Vec<String> {
        let others = (2..=8).filter(|_| self == Self::Varied);
        let others = others.map(|number| format!("https://ledger.example/v{number}"));
        [AUDIENCE.to_owned()].into_iter().chain(others).collect()
    }
}

/// What the clients have done since the last [`Load::take`].
#[derive(Default)]
pub struct Tally {
    /// Of each successful mint.
    pub latencies: Vec<Duration>,
    pub records: u64,
    pub model_calls: u64,
    pub writes: u64,
    /// Mints, records and writes that failed despite the SDK's retries, or could not be sent.
    pub failed: u64,
    pub last_error: Option<String>,
}

struct Caller {
    id: String,
    client: Client,
    reporter: Arc<Reporter>,
    /// Reports model calls as an admin, standing in for a gateway.
    model_reporter: Option<Arc<Reporter>>,
}

struct Reporter {
    client: Client,
    records: Mutex<Vec<v1::DetailedCalls>>,
    _verifier: Option<Verifier>,
}

/// The clients of one cluster.
pub struct Load {
    mix: Mix,
    audiences: Vec<String>,
    operator: Client,
    callers: Mutex<Vec<Arc<Caller>>>,
    mints: AtomicU64,
    has_writes: AtomicBool,
    tally: Mutex<Tally>,
}

/// A client with default settings, whose seeds are the voters.
fn client(cluster: &Cluster, identity: Identity, number: usize) -> Client {
    let voters = cluster.nodes.iter().take(crate::testbed::VOTERS);
    let mut endpoints = Vec::from_iter(voters.map(|node| node.api()));
    let first = number % endpoints.len();
    endpoints.rotate_left(first);
    let config = Config {
        endpoints,
        root: cluster.root(),
        identity: Some(identity),
        retry: RetryPolicy::default(),
    };
    Client::new(config).unwrap().following_membership(None)
}

fn tool_call(agent: &str, token_id: String, audience: &str) -> v1::DetailedCalls {
    v1::DetailedCalls {
        token: Some(v1::CallToken {
            audience: audience.to_owned(),
            token_id,
            subject: agent.to_owned(),
            ..v1::CallToken::default()
        }),
        calls: vec![v1::DetailedCall {
            time_ms: now_ms(),
            count: 1,
            method: "tools/call".to_owned(),
            tool: "read_ledger".to_owned(),
            outcome: v1::CallOutcome::Accepted.into(),
            ..v1::DetailedCall::default()
        }],
    }
}

impl Load {
    pub async fn new(cluster: &Cluster, mix: Mix) -> Arc<Self> {
        add_owner(&cluster.operator(), OWNER).await;
        Arc::new(Self {
            mix,
            audiences: mix.audiences(),
            operator: client(cluster, cluster.operator_identity(), 0),
            callers: Mutex::default(),
            // Starting halfway makes a short run's share of writes right on average.
            mints: AtomicU64::new(CALLS_PER_WRITE / 2),
            has_writes: AtomicBool::new(true),
            tally: Mutex::default(),
        })
    }

    /// Stops the registrations and suspensions that accompany the calls.
    pub fn stop_writes(&self) {
        self.has_writes.store(false, Ordering::Relaxed);
    }

    pub fn agents(&self) -> usize {
        self.callers.lock().unwrap().len()
    }

    /// Registers and connects agents and their services, and waits until they have chosen nodes.
    pub async fn grow(self: &Arc<Self>, cluster: &Cluster, count: usize) {
        let numbers = Vec::from_iter(self.agents()..self.agents() + count);
        let mut pace = tokio::time::interval(
            Duration::from_secs(cluster.nodes.len() as u64) / NEW_CLIENT_RATE,
        );
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        for numbers in numbers.chunks(AGENTS_PER_SERVICE) {
            let reporter = self.add_service(cluster, numbers[0]).await;
            let admin = || client(cluster, cluster.operator_identity(), numbers[0]);
            let model_reporter =
                (self.mix == Mix::Varied).then(|| self.start_reporter(admin(), None));
            let agent = |number| Agent::unregistered(&format!("a{number}"), OWNER);
            let agents = Vec::from_iter(numbers.iter().map(agent));
            let specs = agents.iter().map(Agent::spec).collect();
            register_fleet(&cluster.operator(), specs).await.unwrap();
            for (agent, number) in agents.into_iter().zip(numbers) {
                pace.tick().await;
                let client = client(cluster, agent.identity(), *number);
                mint(&client).await.unwrap();
                self.callers.lock().unwrap().push(Arc::new(Caller {
                    id: agent.id,
                    client,
                    reporter: reporter.clone(),
                    model_reporter: model_reporter.clone(),
                }));
            }
        }
        sleep(Duration::from_secs(3)).await;
    }

    async fn add_service(self: &Arc<Self>, cluster: &Cluster, first: usize) -> Arc<Reporter> {
        let number = first / AGENTS_PER_SERVICE;
        let name = format!("service-{first}");
        let service = Service::register_for(cluster, &name, self.audiences.clone()).await;
        let client = client(cluster, service.identity(), number);
        let verifier = Verifier::follow(&client, VerifierConfig::default());
        verifier.set_call_reporting(CallReporting::Counted);
        verifier.ready(WAIT_TIMEOUT).await.unwrap();
        self.start_reporter(client, Some(verifier))
    }

    fn start_reporter(
        self: &Arc<Self>,
        client: Client,
        verifier: Option<Verifier>,
    ) -> Arc<Reporter> {
        let reporter = Arc::new(Reporter {
            client,
            records: Mutex::default(),
            _verifier: verifier,
        });
        tokio::spawn(self.clone().report(reporter.clone()));
        reporter
    }

    /// Sends a service's records every second, one report at a time, and a heartbeat every fourth.
    async fn report(self: Arc<Self>, reporter: Arc<Reporter>) {
        let mut report = v1::RecordCallsRequest::default();
        (report.process, report.is_open) = (fastrand::u64(..), true);
        for round in 0..u64::MAX {
            // The jitter keeps services from reporting together after they were frozen.
            sleep(Duration::from_millis(fastrand::u64(750..1_250))).await;
            let records = std::mem::take(&mut *reporter.records.lock().unwrap());
            let heartbeat = round.is_multiple_of(4).then_some(&[][..]);
            let has_details = (records.first()).is_some_and(|it| it.calls[0].details.is_some());
            let size = if has_details {
                REPORT_MODEL_CALLS
            } else {
                REPORT_RECORDS
            };
            for batch in records.chunks(size).chain(heartbeat) {
                (report.sequence, report.time_ms) = (report.sequence + 1, now_ms());
                report.tokens = batch.to_vec();
                let send = |attempt| {
                    let report = report.clone();
                    async move { CallServiceClient::new(attempt).record_calls(report).await }
                };
                match reporter.client.call(Idempotence::Repeatable, send).await {
                    Ok(stored) if stored.copies > 0 => {
                        self.tally.lock().unwrap().records += batch.len() as u64;
                    }
                    Ok(_) => self.fail(batch.len(), &"no node stored a report"),
                    Err(error) => self.fail(batch.len(), &error),
                }
            }
        }
    }

    fn fail(&self, count: usize, why: &dyn std::fmt::Display) {
        if count > 0 {
            let mut tally = self.tally.lock().unwrap();
            tally.failed += count as u64;
            tally.last_error = Some(why.to_string());
        }
    }

    /// Makes one call of an agent. Its latency counts from `due`.
    async fn call(self: &Arc<Self>, caller: &Caller, due: Instant) {
        let audience = fastrand::choice(&self.audiences).unwrap();
        let request = v1::MintRequest {
            audience: audience.clone(),
            ..mint_request()
        };
        let minted = match caller.client.mint(request).await {
            Ok(minted) => minted,
            Err(error) => return self.fail(1, &error),
        };
        self.tally.lock().unwrap().latencies.push(due.elapsed());
        let number = self.mints.fetch_add(1, Ordering::Relaxed);
        let (reporter, record) = match &caller.model_reporter {
            Some(reporter) if number.is_multiple_of(10) => {
                self.tally.lock().unwrap().model_calls += 1;
                (reporter, model_call(&caller.id, &minted.token_id))
            }
            _ => (
                &caller.reporter,
                tool_call(&caller.id, minted.token_id, audience),
            ),
        };
        reporter.records.lock().unwrap().push(record);
        if number.is_multiple_of(CALLS_PER_WRITE) && self.has_writes.load(Ordering::Relaxed) {
            let load = self.clone();
            tokio::spawn(async move {
                match load.register_and_suspend(number).await {
                    Ok(()) => load.tally.lock().unwrap().writes += 2,
                    Err(error) => load.fail(1, &error),
                }
            });
        }
    }

    /// The suspension waits until it is enforced on every node, which is the default.
    async fn register_and_suspend(&self, number: u64) -> Result<(), Error> {
        let agent = Agent::unregistered(&format!("passing{number}"), OWNER);
        register(&self.operator, agent.spec()).await?;
        let request = v1::SuspendRequest {
            meta: meta("a benchmark")?,
            subject: Some(v1::Subject {
                subject: Some(v1::subject::Subject::Agent(agent.id)),
            }),
        };
        self.operator.suspend(request).await.map(drop)
    }

    /// Runs `work` while every agent keeps `in_flight` mints in flight.
    pub async fn saturating<T>(
        self: &Arc<Self>,
        in_flight: usize,
        work: impl Future<Output = T>,
    ) -> T {
        let is_over = Arc::new(AtomicBool::new(false));
        let callers = self.callers.lock().unwrap().clone();
        let callers = std::iter::repeat_n(callers, in_flight).flatten();
        let tasks = Vec::from_iter(callers.map(|caller| {
            let (load, is_over) = (self.clone(), is_over.clone());
            tokio::spawn(async move {
                while !is_over.load(Ordering::Relaxed) {
                    load.call(&caller, Instant::now()).await;
                }
            })
        }));
        let outcome = work.await;
        is_over.store(true, Ordering::Relaxed);
        join_all(tasks).await;
        outcome
    }

    /// Runs `work` while the agents take turns to make `rate` calls a second in total.
    pub async fn paced<T>(self: &Arc<Self>, rate: f64, work: impl Future<Output = T>) -> T {
        let (callers, is_over) = (self.callers.lock().unwrap().clone(), Cell::new(false));
        let call = |turn: Turn| {
            let (load, caller) = (self.clone(), callers[turn.number % callers.len()].clone());
            async move { load.call(&caller, turn.due).await }
        };
        // The SDK's deadline bounds the calls in flight.
        let rate = (rate as u32).max(1);
        let offering = offer(rate, usize::MAX, || is_over.get(), call, drop);
        let working = async {
            let outcome = work.await;
            is_over.set(true);
            outcome
        };
        tokio::join!(offering, working).1
    }

    /// Whether at least `count` mints have succeeded since the last [`Self::take`].
    pub fn has_minted(&self, count: usize) -> bool {
        self.tally.lock().unwrap().latencies.len() >= count
    }

    /// Whether the cluster has stored a call record for every token minted since the last
    /// [`Self::take`]. Also true after any failure, because the counts may then never match.
    pub fn has_recorded_all(&self) -> bool {
        let tally = self.tally.lock().unwrap();
        tally.records >= tally.latencies.len() as u64 || tally.failed > 0
    }

    pub fn take(&self) -> Tally {
        std::mem::take(&mut self.tally.lock().unwrap())
    }

    /// How many attempts of mints the SDK has repeated so far.
    pub fn retries(&self) -> u64 {
        let callers = self.callers.lock().unwrap();
        (callers.iter().map(|it| it.client.statistics().retries)).sum()
    }
}
