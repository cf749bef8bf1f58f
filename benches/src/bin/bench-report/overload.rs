//! Measures goodput and `chancery stop` latency at a node that is offered more than its capacity,
//! by SDK clients and by OAuth clients behind HAProxy.

use std::{
    fs,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use chancery_benches::{
    cpu_group::CpuGroup,
    open_loop::{OpenLoop, Rates},
    ratio::{
        Bound::{AtLeast, AtMost},
        Ratio,
    },
    resident::raise_file_limit,
};
use chancery_client::{Client, RetryPolicy};
use chancery_tests::{
    agent::{Agent, OWNER, add_owner, mint, register_fleet},
    balancer::Balancer,
    chancery,
    cluster::Cluster,
    https::KeepAlive,
    oauth::{AssertingClient, TOKEN_FORM},
    tls,
};
use futures::future::join_all;
use tokio::{sync::Semaphore, time::timeout};

const AGENTS: usize = 1_000;
const OAUTH_CLIENTS: usize = 500;
/// After this time, an OAuth client gives a request up and closes its connection.
const OAUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than a call's deadline, so that queues have reached their final length.
const WARM_UP: Duration = Duration::from_secs(12);
const MEASURED: Duration = Duration::from_secs(10);
const STOPS: u32 = 5;

pub async fn at_twice_the_capacity() -> Vec<Ratio> {
    // A mint costs a client more than it costs the node, so the node gets a fraction of one core.
    let Some((for_fleet, for_busy)) = quota_of(30).zip(quota_of(15)) else {
        println!("  overload is skipped: limiting a node's CPU time needs root");
        return Vec::new();
    };
    raise_file_limit();
    let (fleet, fleet_stop) = by_sdk(&for_fleet, AGENTS).await;
    let (busy, busy_stop) = by_sdk(&for_busy, 8).await;
    vec![
        Ratio::of(
            "overload_fleet_goodput",
            "tokens that 1,000 clients get at twice a node's capacity / that capacity",
            AtLeast(0.8),
            [fleet],
        ),
        Ratio::of(
            "overload_stream_goodput",
            "tokens that 8 busy clients get at twice a node's capacity / that capacity",
            AtLeast(0.8),
            [busy],
        ),
        Ratio::of(
            "overload_stop_seconds",
            "seconds of the slowest `chancery stop` at twice a node's capacity",
            AtMost(1.0),
            [fleet_stop.max(busy_stop).as_secs_f64()],
        ),
    ]
}

/// Creates a control group that is limited to `percent` of a core. The group has priority, so a
/// node in it can use its whole quota however busy the clients are.
fn quota_of(percent: u32) -> Option<CpuGroup> {
    CpuGroup::limited_to(percent)?.prioritized()
}

/// Uses `count` SDK clients to send a node twice as many mints as it can serve. Returns the rate of
/// successful mints divided by the node's capacity, and the duration of the slowest `chancery stop`
/// under that load.
async fn by_sdk(quota: &CpuGroup, count: usize) -> (f64, Duration) {
    println!("  {count} SDK clients");
    let cluster = Cluster::of(1).await;
    let clients = connect(&cluster, count).await;
    register_rogues(&cluster, 2).await;
    quota.add(cluster.nodes[0].pid().unwrap());
    let load = OpenLoop::new(|number| {
        let client = clients[number % count].clone();
        async move { mint(&client).await.is_ok() }
    });
    let capacity = load.capacity().await;
    exceed(&load, (2, capacity), cluster.path(), cluster.nodes[0].api()).await
}

/// Overloads a node with OAuth clients behind HAProxy, once with HAProxy's address in the node's
/// `shared_addresses` and once without.
pub async fn behind_haproxy() -> Vec<Ratio> {
    let Some(quota) = quota_of(30) else {
        println!("  overload is skipped: limiting a node's CPU time needs root");
        return Vec::new();
    };
    raise_file_limit();
    // Unless HAProxy's address is in the node setting `shared_addresses`, the node accepts only
    // 1,024 connections from it. So the second run gives each client two connections instead of
    // four.
    let (declared, out) = by_oauth(&quota, "[\"127.0.0.0/8\"]", 4).await;
    let (undeclared, out_too) = by_oauth(&quota, "[]", 2).await;
    let stops = declared.iter().chain(&undeclared).map(|it| it.1);
    let goodput =
        |name, meaning, (share, _): (f64, _)| Ratio::of(name, meaning, AtLeast(0.8), [share]);
    vec![
        goodput(
            "balancer_goodput_2x",
            "tokens that OAuth clients on 2,000 connections get at twice a node's capacity / that capacity",
            declared[0],
        ),
        goodput(
            "balancer_goodput_5x",
            "the same at five times the capacity",
            declared[1],
        ),
        goodput(
            "undeclared_balancer_goodput_2x",
            "the same at twice the capacity, on 1,000 connections and without `shared_addresses`",
            undeclared[0],
        ),
        goodput(
            "undeclared_balancer_goodput_5x",
            "the same at five times the capacity",
            undeclared[1],
        ),
        Ratio::of(
            "balancer_stop_seconds",
            "seconds of the slowest `chancery stop` through HAProxy under those loads",
            AtMost(1.0),
            stops.max().map(|it| it.as_secs_f64()),
        ),
        Ratio::of(
            "balancer_node_removals",
            "how often HAProxy took the node out of service",
            AtMost(0.0),
            [(out + out_too) as f64],
        ),
    ]
}

/// An OAuth client with a pool of HTTP/1.1 connections.
struct PooledClient {
    signer: AssertingClient,
    /// One permit for each connection that the pool may have.
    permits: Semaphore,
    idle: Mutex<Vec<KeepAlive>>,
}

/// Overloads a node behind HAProxy at two and at five times its capacity. Returns the result of
/// [`exceed`] for each load, and how often HAProxy took the node out of service.
///
/// Each client has up to `pool` connections, and fails a request when all are busy.
async fn by_oauth(
    quota: &CpuGroup,
    shared_addresses: &str,
    pool: usize,
) -> ([(f64, Duration); 2], usize) {
    println!("  {OAUTH_CLIENTS} OAuth clients, shared_addresses = {shared_addresses}");
    let mut cluster = Cluster::of(1).await;
    let file = cluster.nodes[0].configuration();
    let rest = fs::read_to_string(&file).unwrap();
    fs::write(
        file,
        format!("{rest}\nshared_addresses = {shared_addresses}\n"),
    )
    .unwrap();
    cluster.restart(0).await;
    let operator = cluster.operator();
    let register = async |number| PooledClient {
        signer: AssertingClient::register(&operator, &format!("a{number}")).await,
        permits: Semaphore::new(pool),
        idle: Mutex::default(),
    };
    let mut clients = Vec::new();
    for first in (0..OAUTH_CLIENTS).step_by(50) {
        clients.extend(
            join_all((first..first + 50).map(register))
                .await
                .into_iter()
                .map(Arc::new),
        );
    }
    register_rogues(&cluster, 2).await;
    register_rogues(&cluster, 5).await;
    let balancer = Balancer::haproxy(&cluster).await;
    let tls = tls::config(&balancer.root, None, &[]);
    quota.add(cluster.nodes[0].pid().unwrap());

    let load = OpenLoop::new(|number| {
        let (client, address, tls) = (
            clients[number % OAUTH_CLIENTS].clone(),
            balancer.address.clone(),
            tls.clone(),
        );
        let request = async move {
            let _permit = client.permits.try_acquire().ok()?;
            let idle = client.idle.lock().unwrap().pop();
            let mut connection = match idle {
                Some(connection) => connection,
                None => KeepAlive::connect(&address, &address, tls).await.ok()?,
            };
            let form = client.signer.sign(TOKEN_FORM);
            let (status, _) = connection
                .try_post(("/oauth/token", ""), &form)
                .await
                .ok()?;
            client
                .idle
                .lock()
                .unwrap()
                .extend(Some(connection).filter(|it| !it.is_closing));
            Some(status)
        };
        async { timeout(OAUTH_TIMEOUT, request).await == Ok(Some(200)) }
    });
    let capacity = load.capacity().await;
    let at = async |factor| {
        exceed(
            &load,
            (factor, capacity),
            cluster.path(),
            balancer.address.clone(),
        )
        .await
    };
    let (results, removals) = ([at(2).await, at(5).await], balancer.removals());
    removals.iter().for_each(|line| println!("    {line}"));
    (results, removals.len())
}

/// Sends `factor` times as many calls as the node can serve, and runs `chancery stop` at `endpoint`
/// under that load. Returns the rate of successful calls divided by `capacity`, and the duration of
/// the slowest `chancery stop`.
async fn exceed<F: Future<Output = bool> + Send + 'static>(
    load: &OpenLoop<impl Fn(usize) -> F>,
    (factor, capacity): (u32, f64),
    home: PathBuf,
    endpoint: String,
) -> (f64, Duration) {
    let rate = f64::from(factor) * capacity;
    load.offer(rate, WARM_UP).await;
    let stops = tokio::spawn(slowest_stop(home, endpoint, factor));
    let Rates { offered, served } = load.offer(rate, MEASURED).await;
    let stop = stops.await.unwrap();
    println!(
        "    capacity {capacity:.0}/s, offered {offered:.0}/s, got {served:.0}/s, slowest stop {stop:.2?}"
    );
    assert!(
        offered > 0.95 * rate,
        "this machine cannot generate the load"
    );
    (served / capacity, stop)
}

/// Registers agents for the benchmark to suspend, so that it can time `chancery stop` under
/// overload. Their names include the overload `factor`, so each load level has its own agents.
async fn register_rogues(cluster: &Cluster, factor: u32) {
    for number in 0..STOPS {
        Agent::register(cluster, &format!("rogue{factor}-{number}")).await;
    }
}

async fn connect(cluster: &Cluster, count: usize) -> Vec<Client> {
    let agents = (0..count).map(|index| Agent::unregistered(&format!("a{index}"), OWNER));
    let (agents, operator) = (Vec::from_iter(agents), cluster.operator());
    add_owner(&operator, OWNER).await;
    let mut clients = Vec::new();
    for batch in agents.chunks(100) {
        let specs = batch.iter().map(Agent::spec).collect();
        register_fleet(&operator, specs).await.unwrap();
        for agent in batch {
            let client = cluster.client(&[0], Some(agent.identity()), RetryPolicy::default());
            let client = client.following_membership(None);
            mint(&client).await.unwrap();
            clients.push(client);
        }
    }
    clients
}

/// Runs `chancery stop` several times, and returns the longest duration, including process startup
/// and the TLS handshake.
async fn slowest_stop(home: PathBuf, endpoint: String, factor: u32) -> Duration {
    let (from, mut slowest) = (Instant::now(), Duration::ZERO);
    for number in 0..STOPS {
        tokio::time::sleep_until((from + MEASURED / STOPS * number).into()).await;
        let (home, endpoint, agent) = (
            home.clone(),
            endpoint.clone(),
            format!("rogue{factor}-{number}"),
        );
        let stop = tokio::task::spawn_blocking(move || {
            let began = Instant::now();
            let stopped = chancery::json(
                &home,
                &[
                    "stop",
                    &agent,
                    "--profile",
                    "profile",
                    "--endpoint",
                    &endpoint,
                ],
            );
            assert!(stopped.to_string().contains("\"enforced\""), "{stopped}");
            began.elapsed()
        });
        slowest = slowest.max(stop.await.unwrap());
    }
    slowest
}
