//! Compares mints by many agents, each on its own connection, with empty requests to nginx on the
//! same number of connections.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use chancery_benches::{
    closed_loop::repeat,
    nginx,
    ratio::{Bound::AtMost, Ratio},
    raw,
    resident::raise_file_limit,
    sample::{Comparison, Meter, Sample},
};
use chancery_load::{Turn, offer};
use chancery_testing::free_port;
use chancery_tests::{
    agent::{Agent, OWNER, add_owner, mint_request, register_fleet},
    cluster::Cluster,
    gateway::Process,
    tls,
    until::until,
};
use futures::{StreamExt as _, future::join_all, stream};
use prost::Message as _;
use rustls::ClientConfig;

use crate::{
    OURS, SPAN, clusters,
    replay::{Connection, Request},
    turns,
};

const AGENTS: usize = 10_000;
const MINT: &str = "/chancery.v1.TokenService/Mint";
/// The call rates to measure, per second. `None` means full speed, with 64 calls in flight.
const RATES: [Option<u32>; 3] = [Some(3_500), Some(10_000), None];

/// Compares a fleet's mints with empty requests to nginx. The load runs on one thread, because
/// hand-offs between threads would double its cost.
#[tokio::main(flavor = "current_thread")]
pub async fn compare(results: &mut Comparison) -> Vec<Ratio> {
    let files = raise_file_limit();
    let clusters = clusters(1).await;
    let count = AGENTS.min((files - 100) / (clusters.len() + 1));
    println!("a fleet of {count} agents (the limit on open files is {files})");
    let agents = (0..count).map(|index| Agent::unregistered(&format!("a{index}"), OWNER));
    let agents: Vec<_> = agents.collect();
    let Some((_nginx, baseline)) = Fleet::of_nginx(&clusters[0].1, count).await else {
        println!("  the fleet is skipped: `nginx` is not on the PATH");
        return Vec::new();
    };
    let mut fleets = Vec::new();
    for (name, cluster) in &clusters {
        fleets.push((name.as_str(), Fleet::of_node(cluster, &agents).await));
        // A warm-up, which also answers the pings on the earlier fleets' connections.
        for (_, fleet) in &fleets {
            fleet.run(None).await;
        }
    }
    baseline.run(None).await;
    fleets.push(("nginx", baseline));
    let load = |rate| match rate {
        Some(rate) => format!("{count} agents, {rate} a second"),
        None => format!("{count} agents, full speed"),
    };
    for rate in RATES {
        for turn in turns(fleets.len()) {
            let (name, fleet) = &fleets[turn];
            results.add(&load(rate), name, fleet.run(rate).await);
        }
    }
    let signature = raw::ed25519_signature_us();
    println!("  a signature takes {signature:.1} µs");
    let rounds = results.pairs(&load(RATES[0]), [OURS, "nginx"]).into_iter();
    vec![Ratio::of(
        "fleet_cpu_per_nginx",
        "CPU time for a fleet's mint / (nginx's for an empty request + one signature)",
        AtMost(3.2),
        rounds.map(|(ours, nginx)| ours.cpu_us / (nginx.cpu_us + signature)),
    )]
}

struct Fleet {
    server: u32,
    request: Request,
    /// The idle connections, longest idle first.
    idle: Mutex<VecDeque<Box<Connection>>>,
}

impl Fleet {
    async fn of_node(cluster: &Cluster, agents: &[Agent]) -> Arc<Self> {
        let (operator, root, node) = (cluster.operator(), cluster.root(), &cluster.nodes[0]);
        add_owner(&operator, OWNER).await;
        for batch in agents.chunks(100) {
            let specs = batch.iter().map(Agent::spec).collect();
            register_fleet(&operator, specs).await.unwrap();
        }
        let clients =
            (agents.iter()).map(|it| tls::config(&root, Some(&it.identity()), &[tls::HTTP2]));
        let message = mint_request().encode_to_vec();
        Self::connect(node.pid().unwrap(), &node.api(), Some(message), clients).await
    }

    async fn of_nginx(beside: &Cluster, count: usize) -> Option<(Process, Arc<Self>)> {
        let address = format!("127.0.0.1:{}", free_port());
        let (certificate, key) = tls::self_signed(&["127.0.0.1"]);
        let (root, key) = (certificate.pem(), key.serialize_pem());
        let server = format!("server {{ listen {address} ssl http2; return 204; }}");
        let nginx = nginx::start(&beside.path(), &root, &key, &server)?;
        until("nginx listened", || async {
            tokio::net::TcpStream::connect(&address).await.ok()
        })
        .await;
        let clients = std::iter::repeat_n(tls::config(&root, None, &[tls::HTTP2]), count);
        let fleet = Self::connect(nginx.0.id(), &address, None, clients).await;
        Some((nginx, fleet))
    }

    async fn connect(
        server: u32,
        address: &str,
        message: Option<Vec<u8>>,
        clients: impl Iterator<Item = Arc<ClientConfig>>,
    ) -> Arc<Self> {
        let request = Request::new(address, MINT, message);
        let opening = stream::iter(clients).map(async |tls| {
            let mut connection = Connection::open(address, tls).await;
            assert!(connection.call(&request).await, "a first call was refused");
            connection
        });
        let idle = Mutex::new(opening.buffered(8).collect().await);
        Arc::new(Self {
            server,
            request,
            idle,
        })
    }

    /// Makes one call on the longest-idle connection, and retries with backoff if an overloaded
    /// server sheds it. Retries count toward latency and CPU time.
    async fn call(self: Arc<Self>) {
        let mut connection = self.idle.lock().unwrap().pop_front().unwrap();
        let mut backoff = Duration::from_millis(250);
        while !connection.call(&self.request).await {
            assert!(backoff.as_secs() < 10, "the server keeps refusing a call");
            tokio::time::sleep(backoff).await;
            backoff *= 2;
        }
        self.idle.lock().unwrap().push_back(connection);
    }

    async fn run(self: &Arc<Self>, rate: Option<u32>) -> Sample {
        let (meter, end) = (Meter::start(&[self.server]), Instant::now() + SPAN);
        meter.finish(match rate {
            Some(rate) => self.at_rate(rate, end).await,
            None => (join_all((0..64).map(|_| repeat(end, || self.clone().call()))).await).concat(),
        })
    }

    /// Sends `rate` calls per second until `end`. Returns their latencies, measured from each
    /// call's scheduled time.
    async fn at_rate(self: &Arc<Self>, rate: u32, end: Instant) -> Vec<Duration> {
        let (connections, mut latencies) = (self.idle.lock().unwrap().len(), Vec::new());
        let call = |turn: Turn| {
            let call = self.clone().call();
            async move {
                call.await;
                turn.due.elapsed()
            }
        };
        let is_over = || Instant::now() >= end;
        let offered = offer(rate, connections, is_over, call, |latency| {
            latencies.push(latency)
        })
        .await;
        if offered.skipped > 0 {
            println!("  overloaded: {} calls were not sent", offered.skipped);
        }
        latencies
    }
}
