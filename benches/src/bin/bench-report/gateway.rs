//! What the gateway costs, beside nginx as a plain TLS reverse proxy.
//!
//! `CHANCERY_PEER_PROXY` may name an executable that starts another credential proxy, to measure it
//! in the same rounds. It gets the variables `UPSTREAM` (`host:port`), `UPSTREAM_CA` (a file) and
//! `SECRET`. Once the proxy listens, it prints the lines `HTTPS_PROXY=URL` and `SSL_CERT_FILE=PATH`
//! and an empty line. Its own process must be the proxy, which is killed at the end.

use std::{
    env, fs,
    net::{Ipv4Addr, SocketAddr},
    process::Command,
    time::{Duration, Instant},
};

use chancery_benches::{
    nginx,
    ratio::{Bound::AtMost, Ratio, median},
    resident::{cpu_time, peak_resident_bytes, raise_file_limit, resident_bytes},
};
use chancery_testing::free_port;
use chancery_tests::{
    agent::Agent,
    gateway::{Answer, Caller, Deployment, Process, Program, SECRET, next_chunk, text_body},
    until::until,
};
use futures::future::join_all;
use tokio::net::TcpStream;

pub const ROUNDS: usize = 7;
pub const CONNECTIONS: usize = 16;
const REQUESTS: usize = 16_000;
/// The number of sequential requests over which latency is measured.
const TIMED_REQUESTS: usize = 1_000;
const STREAMS: usize = 1_000;
const MIB: usize = 1 << 20;
/// The upstream host name that offers only HTTP/1.1, because nginx does not use HTTP/2 upstream.
pub const HTTP1: &str = "http1.test";
pub const HTTP2: &str = "api.test";

/// A measured path to the upstream server, direct or through a proxy, with its HTTP/1.1 clients.
struct Route {
    name: &'static str,
    /// The process whose CPU time counts.
    pid: u32,
    callers: Vec<Caller>,
}

/// The cost of a request in one round, in microseconds.
#[derive(Clone, Copy)]
struct Cost {
    cpu: f64,
    latency: f64,
}

impl Route {
    async fn open(name: &'static str, pid: u32, connect: impl AsyncFn() -> Caller) -> Self {
        let callers = join_all((0..CONNECTIONS).map(|_| connect())).await;
        let route = Self { name, pid, callers };
        route.load(REQUESTS / 10).await;
        route
    }

    async fn load(&self, requests: usize) {
        let each = self.callers.iter().map(|caller| async move {
            for _ in 0..requests / CONNECTIONS {
                caller.get("/small").await.assert_ok();
            }
        });
        join_all(each).await;
    }

    async fn measure(&self) -> Cost {
        let pid = self.pid.to_string();
        let before = cpu_time(&pid);
        self.load(REQUESTS).await;
        // The gateway's last report of calls is part of the cost.
        tokio::time::sleep(Duration::from_millis(1_200)).await;
        let cpu = (cpu_time(&pid) - before).as_secs_f64() * 1e6 / REQUESTS as f64;
        let mut latencies = Vec::new();
        for caller in self.callers.iter().cycle().take(TIMED_REQUESTS) {
            let start = Instant::now();
            caller.get("/small").await.assert_ok();
            latencies.push(start.elapsed().as_secs_f64() * 1e6);
        }
        let latency = median(latencies);
        println!(
            "  {}: {cpu:.1} µs of CPU, {latency:.0} µs median latency",
            self.name
        );
        Cost { cpu, latency }
    }
}

/// CPU time, latency and memory of the gateway.
pub async fn gateway() -> Vec<Ratio> {
    println!("the gateway");
    raise_file_limit();
    let limits = ["--max-streams-per-agent=4096", "--max-connections=4096"];
    let mut deployment = Deployment::start(&limits).await;
    let agent = deployment.agent("a", &["connection:api ANY /"]).await;
    let mut ratios = per_request(&deployment, &agent).await;
    ratios.extend([
        Ratio::of(
            "gateway_idle_stream_kib",
            "KiB of the gateway's memory for an idle SSE stream, with HTTP/2 on both sides",
            AtMost(64.0),
            [idle_stream_kib(&mut deployment, &agent, HTTP2).await],
        ),
        Ratio::of(
            "gateway_idle_http1_stream_kib",
            "the same with HTTP/1.1, and so two TLS connections for each stream",
            AtMost(64.0),
            [idle_stream_kib(&mut deployment, &agent, HTTP1).await],
        ),
        Ratio::of(
            "gateway_large_body_mib",
            "MiB by which the peak memory of the gateway and the proxy grows from bodies of 16 MiB \
             to bodies of 1 GiB",
            AtMost(16.0),
            [large_body_mib(&deployment).await],
        ),
    ]);
    ratios
}

async fn per_request(deployment: &Deployment, agent: &Agent) -> Vec<Ratio> {
    let (upstream, gateway) = (&deployment.upstream, deployment.gateways[0].pid().unwrap());
    let tls = async |address: SocketAddr| {
        let tcp = until("it listened", || async {
            TcpStream::connect(address).await.ok()
        });
        Caller::over_tls(tcp.await, HTTP1, &upstream.root)
            .await
            .unwrap()
    };
    let front = (Ipv4Addr::LOCALHOST, free_port()).into();
    let nginx = start_nginx(deployment, front, "");
    let program = Program::of_agent(deployment, "a");
    let peer = env::var_os("CHANCERY_PEER_PROXY").filter(|path| !path.is_empty());
    let peer_host = format!("localhost:{}", upstream.address.port());
    let peer = peer.map(|path| {
        let mut command = Command::new(path);
        command.env("UPSTREAM", &peer_host).env("SECRET", SECRET);
        let ca = deployment.cluster.path().join("upstream-ca.pem");
        Program::start(command.env("UPSTREAM_CA", ca))
    });

    let (identity, token) = (agent.identity(), deployment.token(agent, "api").await);
    let prefix = format!("/api/{HTTP1}");
    let alone = async || {
        Caller::connect_http1(&deployment.gateways[0], Some(&identity), &token, &prefix).await
    };
    let mut routes = vec![
        Route::open("direct", std::process::id(), async || {
            tls(upstream.address).await
        })
        .await,
        Route::open("nginx", nginx.0.id(), async || tls(front).await).await,
        Route::open("gateway", gateway, alone).await,
        Route::open("whole path", gateway, async || program.connect(HTTP2).await).await,
    ];
    if let Some(peer) = &peer {
        routes.push(Route::open("peer", peer.pid(), async || peer.connect(&peer_host).await).await);
    }
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let mut costs = Vec::new();
        for route in &routes {
            costs.push(route.measure().await);
        }
        rounds.push(costs);
    }
    program.finish();

    let [direct, nginx, alone, whole, other] = [0, 1, 2, 3, 4];
    let cpu = |of: usize, per: usize| {
        rounds
            .iter()
            .map(move |round| round[of].cpu / round[per].cpu)
    };
    let added = rounds
        .iter()
        .map(|round| (round[whole].latency - round[direct].latency) / 1e3);
    let mut ratios = vec![
        Ratio::of(
            "gateway_cpu_per_nginx",
            "gateway's CPU time for a small request / nginx's, with HTTP/1.1 and TLS on both sides",
            AtMost(2.0),
            cpu(alone, nginx),
        ),
        Ratio::of(
            "gateway_http2_cpu_per_nginx",
            "the same when the gateway is called by `agent run` and uses HTTP/2 on both sides",
            AtMost(2.0),
            cpu(whole, nginx),
        ),
        Ratio::of(
            "gateway_added_latency_ms",
            "milliseconds that the proxy of `agent run` and the gateway add to the median request",
            AtMost(1.0),
            added,
        ),
    ];
    ratios.extend(peer.map(|_| {
        let meaning = "gateway's CPU time for a small request / that of `CHANCERY_PEER_PROXY`";
        Ratio::of(
            "gateway_cpu_per_peer",
            meaning,
            AtMost(1.0),
            cpu(whole, other),
        )
    }));
    ratios
}

/// One process that keeps its connections, verifies the upstream, adds a key and logs nothing.
pub fn start_nginx(deployment: &Deployment, address: SocketAddr, directives: &str) -> Process {
    let (home, upstream) = (deployment.cluster.path(), &deployment.upstream);
    let server = upstream.address;
    let servers = format!(
        r#"upstream api {{
            server {server}; keepalive 64; keepalive_requests 100000000; keepalive_timeout 1h;
        }}
        server {{
            listen {address} ssl; {directives}
            location / {{
                proxy_pass https://api; proxy_http_version 1.1; proxy_set_header Connection "";
                proxy_set_header Authorization "Bearer {SECRET}";
                proxy_ssl_protocols TLSv1.3; proxy_ssl_server_name on; proxy_ssl_name {HTTP1};
                proxy_ssl_verify on; proxy_ssl_trusted_certificate upstream-ca.pem;
            }}
        }}"#
    );
    nginx::start(&home, &upstream.certificate, &upstream.key, &servers)
        .expect("nginx is needed: run `make setup NAME=interop`")
}

/// The gateway's memory per idle SSE stream, in KiB. Restarts the gateway first, so that it has no
/// freed memory to reuse.
async fn idle_stream_kib(deployment: &mut Deployment, agent: &Agent, host: &str) -> f64 {
    let flags = deployment.flags();
    deployment.gateways[0].kill();
    deployment.gateways[0].start(&flags).await;
    let (gateway, prefix) = (&deployment.gateways[0], format!("/api/{host}"));
    let (identity, token) = (agent.identity(), deployment.token(agent, "api").await);
    let shared = Caller::connect(gateway, Some(&identity), &token, &prefix).await;
    let (pid, mut streams, mut memory) =
        (gateway.pid().unwrap().to_string(), Vec::new(), Vec::new());
    // The first batch of streams absorbs the one-time allocations.
    for count in [STREAMS / 10, STREAMS] {
        for _ in 0..count {
            let caller = match host {
                HTTP1 => Caller::connect_http1(gateway, Some(&identity), &token, &prefix).await,
                _ => shared.clone(),
            };
            streams.push((caller.open("/sse").await, caller));
        }
        memory.push(resident_bytes(&pid));
    }
    (memory[1] - memory[0]) / 1_024.0 / STREAMS as f64
}

async fn large_body_mib(deployment: &Deployment) -> f64 {
    let program = Program::of_agent(deployment, "a");
    let caller = program.connect(HTTP2).await;
    let processes = [deployment.gateways[0].pid().unwrap(), program.pid()];
    let processes = processes.map(|pid| pid.to_string());
    for pid in &processes {
        // Resets the peak (proc_pid_clear_refs(5)).
        fs::write(format!("/proc/{pid}/clear_refs"), "5").unwrap();
    }
    let mut peaks = Vec::new();
    for mebibytes in [16, 1_024] {
        let (start, bytes) = (Instant::now(), mebibytes * MIB);
        let (chunks, response) = caller.upload("/upload");
        let block = axum::body::Bytes::from(vec![b'x'; MIB]);
        for _ in 0..mebibytes {
            chunks.send(block.clone()).await.unwrap();
        }
        drop(chunks);
        let uploaded = Answer::read(response.await.unwrap().unwrap()).await;
        assert_eq!(uploaded.body, bytes.to_string());
        let request = caller.request("GET", &format!("/download?bytes={bytes}"));
        let response = caller.send(request.body(text_body("")).unwrap()).await;
        let (mut body, mut downloaded) = (response.unwrap().into_body(), 0);
        while let Some(chunk) = next_chunk(&mut body).await.unwrap() {
            downloaded += chunk.len();
        }
        assert_eq!(downloaded, bytes);
        let peak = processes
            .each_ref()
            .map(|pid| peak_resident_bytes(pid) / MIB as f64);
        let took = start.elapsed();
        println!(
            "  {mebibytes} MiB up and down in {took:.1?}; peak MiB of gateway and proxy: {peak:.1?}"
        );
        peaks.push(peak.iter().sum::<f64>());
    }
    program.finish();
    peaks[1] - peaks[0]
}
