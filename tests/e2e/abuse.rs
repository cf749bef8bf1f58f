//! Clients that connect and send nothing, or subscribe and do not read: they use a limited part of
//! a node's memory and files, and do not block other clients.
//!
//! `make drill NAME=soak` does the same with thousands of them, and measures the effect on other clients.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use chancery_client::{Client, meta, v1};
use chancery_tests::{
    agent::{AUDIENCE, Agent, OWNER, mint, register},
    cluster::Cluster,
    http,
    until::until,
};
use rustix::process::{Resource, getrlimit, setrlimit};
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
};
use tokio_rustls::{TlsConnector, client::TlsStream};
use v1::revocation_service_client::RevocationServiceClient;

/// The number of idle connections: more than the TLS handshakes that a node runs at once.
const IDLE: usize = 1_500;
/// The number of source addresses of the idle connections.
const ADDRESSES: usize = 10;
/// The limit on the node's memory growth from all abusive clients, in KiB: a tenth of their
/// unbounded cost.
const MEMORY_KIB: u64 = 128 * 1024;

/// Raises the limit of open files for this process, which holds the other ends of the connections.
fn raise_open_files() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    setrlimit(Resource::Nofile, limit).unwrap();
}

/// Opens a connection from one of several addresses.
async fn connect(cluster: &Cluster, number: usize) -> TcpStream {
    let node: SocketAddr = cluster.nodes[0].api().parse().unwrap();
    let host = u8::try_from(number % ADDRESSES).unwrap() + 1;
    let socket = TcpSocket::new_v4().unwrap();
    let from = Ipv4Addr::new(127, 1, 0, host);
    socket.bind(SocketAddr::new(from.into(), 0)).unwrap();
    socket.connect(node).await.unwrap()
}

/// Opens connections on which nothing is sent.
async fn connect_idle(cluster: &Cluster, count: usize) -> Vec<TcpStream> {
    let mut idle = Vec::new();
    for number in 0..count {
        idle.push(connect(cluster, number).await);
    }
    idle
}

fn metric(cluster: &Cluster, name: &str) -> f64 {
    let (_, text) = http::get(&cluster.nodes[0].admin(), "/metrics").unwrap();
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.map_or(0.0, |value| value.parse().unwrap())
}

fn rss_kib(cluster: &Cluster) -> u64 {
    cluster.nodes[0].memory_kib("VmRSS")
}

/// Registers a service, and returns its client.
async fn service(cluster: &Cluster) -> Client {
    let shop = Agent::unregistered("shop", OWNER);
    let request = v1::AddServiceRequest {
        meta: meta("a test").unwrap(),
        name: "shop".to_owned(),
        audiences: vec![AUDIENCE.to_owned()],
        public_keys: vec![shop.identity().public_key().to_vec()],
        ..Default::default()
    };
    cluster.operator().add_service(request).await.unwrap();
    shop.at(cluster, &[0])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn idle_clients_and_slow_subscribers_cost_little_and_do_not_block_others() {
    const WATCHERS: usize = 100;
    raise_open_files();
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "paying").await;
    let existing = agent.at(&cluster, &[0]);
    mint(&existing).await.unwrap();
    let shop = service(&cluster).await;
    let before = rss_kib(&cluster);

    let mut unread = Vec::new();
    for _ in 0..WATCHERS {
        let feed = until("there was a slot for its snapshot", || async {
            let mut client = RevocationServiceClient::new(shop.channel().unwrap());
            let begin = tokio_stream::once(v1::WatchRequest::default());
            client.watch(begin).await.ok()
        });
        unread.push(feed.await);
    }
    let idle = connect_idle(&cluster, IDLE).await;
    // A new agent must be able to connect and mint. Its registration sends nothing to the watchers.
    let newcomer = Agent::register(&cluster, "newcomer").await;
    mint(&newcomer.at(&cluster, &[0])).await.unwrap();
    mint(&existing).await.unwrap();
    until("the handshakes were within their limit", || async {
        (metric(&cluster, "chancery_handshakes") <= 1_024.0).then_some(())
    })
    .await;
    let watching = metric(&cluster, "chancery_subscribers");
    assert!(watching <= WATCHERS as f64, "{watching} subscribers");
    let grown = rss_kib(&cluster).saturating_sub(before);
    assert!(grown < MEMORY_KIB, "its memory grew by {grown} KiB");

    drop((idle, unread));
    until("all these connections were closed", || async {
        let left = ["chancery_handshakes", "chancery_subscribers"];
        let left = left.map(|name| metric(&cluster, name));
        (left == [0.0, 0.0]).then_some(())
    })
    .await;
}

/// The node's limit of open files.
const FILES: usize = 700;

/// The node reserves file descriptors for its databases, and unauthenticated clients get only a
/// share of the rest.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_node_with_a_low_open_file_limit_serves_registered_clients_in_a_connection_flood() {
    raise_open_files();
    let mut cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "paying").await;
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let script = format!("ulimit -n {FILES} && exec \"$@\"");
    cluster.nodes[0].place().enter = ["sh", "-c", &script, "sh"].map(str::to_owned).to_vec();
    cluster.start(0).await;

    let idle = connect_idle(&cluster, IDLE).await;
    // Flood the node with connections that ignore its request to close. This is the worst case for
    // eviction, because each connection stays open until the node drops it by force.
    let unknown = connect_unknown(&cluster, FILES, "h2").await;
    for number in 0..20 {
        mint(&agent.at(&cluster, &[0])).await.unwrap();
        let other = Agent::unregistered(&format!("other/{number}"), OWNER);
        register(&cluster.operator(), other.spec()).await.unwrap();
    }
    let name = "chancery_connections_refused_total{reason=\"system\"}";
    let without = metric(&cluster, name);
    assert!(without == 0.0, "it ran out of files {without} times");
    let name = "chancery_connections_refused_total{reason=\"crowded\"}";
    let refused = metric(&cluster, name) + metric(&cluster, "chancery_connections_evicted_total");
    assert!(refused > 0.0, "unknown clients got more than their part");
    drop((idle, unknown));
}

/// Opens TLS connections for the ALPN `protocol`, without a client certificate, and sends no
/// request on them.
async fn connect_unknown(
    cluster: &Cluster,
    count: usize,
    protocol: &str,
) -> Vec<Option<TlsStream<TcpStream>>> {
    let mut roots = RootCertStore::empty();
    let root = CertificateDer::from_pem_slice(cluster.root().as_bytes()).unwrap();
    roots.add(root).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![protocol.into()];
    let connector = TlsConnector::from(Arc::new(config));
    let name = ServerName::from(IpAddr::from(cluster.nodes[0].address));
    let mut connections = Vec::new();
    for number in 0..count {
        let tcp = connect(cluster, number).await;
        connections.push(connector.connect(name.clone(), tcp).await.ok());
    }
    connections
}

/// The limit on node memory per client that never finishes its POST body, in KiB.
const EACH_KIB: u64 = 64;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn ten_thousand_unfinished_posts_use_bounded_memory_and_block_no_other_client() {
    const CLIENTS: usize = 10_000;
    raise_open_files();
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "paying").await;
    let before = rss_kib(&cluster);
    let begin = format!(
        "POST /oauth/token HTTP/1.1\r\nhost: {}\r\ncontent-length: 100\r\n\
         content-type: application/x-www-form-urlencoded\r\n\r\ngrant_type=",
        cluster.nodes[0].api()
    );
    let connected = connect_unknown(&cluster, CLIENTS, "http/1.1").await;
    let mut slow: Vec<TlsStream<TcpStream>> = connected.into_iter().flatten().collect();
    assert!(slow.len() > CLIENTS / 2, "{} of them came in", slow.len());
    for client in &mut slow {
        // The node may already have closed the connection.
        let _ = client.write_all(begin.as_bytes()).await;
        let _ = client.flush().await;
    }
    // New connections and new registrations must still work.
    let newcomer = Agent::register(&cluster, "newcomer").await;
    for agent in [&agent, &newcomer] {
        mint(&agent.at(&cluster, &[0])).await.unwrap();
    }
    let grown = rss_kib(&cluster).saturating_sub(before);
    let most = EACH_KIB * slow.len() as u64;
    assert!(grown < most, "{} clients cost {grown} KiB", slow.len());
    for client in &mut slow {
        let mut answer = Vec::new();
        let _ = client.read_to_end(&mut answer).await;
        let answer = String::from_utf8_lossy(&answer);
        let told = ["HTTP/1.1 429 ", "HTTP/1.1 504 "];
        let is_told = answer.is_empty() || told.iter().any(|status| answer.starts_with(status));
        assert!(is_told, "{answer}");
    }
}
