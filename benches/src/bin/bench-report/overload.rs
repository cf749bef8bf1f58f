//! Measures goodput and `chancery stop` latency at a node that is offered twice its capacity.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use chancery_benches::{
    closed_loop::repeat,
    cpu_group::CpuGroup,
    ratio::{
        Bound::{AtLeast, AtMost},
        Ratio,
    },
    resident::raise_file_limit,
};
use chancery_client::{Client, RetryPolicy};
use chancery_load::{Turn, offer};
use chancery_tests::{
    agent::{Agent, OWNER, add_owner, mint, register_fleet},
    chancery,
    cluster::Cluster,
};
use futures::future::join_all;

const AGENTS: usize = 1_000;
/// Longer than a call's deadline, so that queues have reached their final length.
const WARM_UP: Duration = Duration::from_secs(12);
const MEASURED: Duration = Duration::from_secs(10);
const STOPS: u32 = 5;

pub async fn at_twice_the_capacity() -> Vec<Ratio> {
    // A mint costs a client more than it costs the node, so the node gets a fraction of one core.
    let Some((for_fleet, for_busy)) = CpuGroup::limited_to(30).zip(CpuGroup::limited_to(15)) else {
        println!("  overload is skipped: limiting a node's CPU time needs root");
        return Vec::new();
    };
    raise_file_limit();
    let (fleet, fleet_stop) = measure(&for_fleet, AGENTS, 24).await;
    let (busy, busy_stop) = measure(&for_busy, 8, 512).await;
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

/// Offers a node twice its capacity. Returns goodput divided by capacity, and the duration of the
/// slowest `chancery stop`. Capacity is the clients' mint rate with `in_flight` concurrent mints.
async fn measure(quota: &CpuGroup, count: usize, in_flight: usize) -> (f64, Duration) {
    let cluster = Cluster::of(1).await;
    let clients = connect(&cluster, count).await;
    for number in 0..STOPS {
        Agent::register(&cluster, &format!("rogue{number}")).await;
    }
    quota.add(cluster.nodes[0].pid().unwrap());

    let turn = std::cell::Cell::new(0);
    let next = || async {
        let client = &clients[turn.replace(turn.get() + 1) % count];
        mint(client).await.unwrap();
    };
    let mint_until = |end| join_all((0..in_flight).map(move |_| repeat(end, next)));
    mint_until(Instant::now() + WARM_UP / 2).await;
    let began = Instant::now();
    let minted = mint_until(began + MEASURED).await;
    let capacity = minted.concat().len() as f64 / began.elapsed().as_secs_f64();

    let from = Instant::now() + WARM_UP;
    let window = from..from + MEASURED;
    let stops = tokio::spawn(slowest_stop(cluster.path(), from));
    let call = |turn: Turn| {
        let client = clients[turn.number % count].clone();
        async move { mint(&client).await.ok().map(|_| Instant::now()) }
    };
    let mut tokens = 0;
    let answered =
        |at: Option<Instant>| tokens += u32::from(at.is_some_and(|at| window.contains(&at)));
    let is_over = || Instant::now() >= window.end;
    let offered = offer((2.0 * capacity) as u32, usize::MAX, is_over, call, answered).await;
    let offered = offered.sent as f64 / (WARM_UP + MEASURED).as_secs_f64();
    let goodput = f64::from(tokens) / MEASURED.as_secs_f64();
    let retries: u64 = clients.iter().map(|it| it.statistics().retries).sum();
    let stop = stops.await.unwrap();
    println!(
        "  {count} clients: capacity {capacity:.0}/s, offered {offered:.0}/s, got {goodput:.0}/s, \
         {retries} retries, slowest stop {stop:.2?}"
    );
    assert!(
        offered > 1.9 * capacity,
        "this machine cannot generate the load"
    );
    (goodput / capacity, stop)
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
async fn slowest_stop(home: PathBuf, from: Instant) -> Duration {
    let mut slowest = Duration::ZERO;
    for number in 0..STOPS {
        tokio::time::sleep_until((from + MEASURED / STOPS * number).into()).await;
        let (home, agent) = (home.clone(), format!("rogue{number}"));
        let stop = tokio::task::spawn_blocking(move || {
            let began = Instant::now();
            let stopped = chancery::json(&home, &["stop", &agent, "--profile", "profile"]);
            assert!(stopped.to_string().contains("\"enforced\""), "{stopped}");
            began.elapsed()
        });
        slowest = slowest.max(stop.await.unwrap());
    }
    slowest
}
