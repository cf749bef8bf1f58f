//! Measures the cost of verifiers for a node: `cargo run --release --bin verifiers -- [verifiers]
//! [seconds]`.
//!
//! There is one node, and each verifier has a connection of its own. Prints how much CPU time and
//! memory the node uses for each verifier, idle and with ten revocations per second, and the
//! latency of the slowest revocation command.

#![allow(clippy::print_stdout)]

use std::{
    fs,
    time::{Duration, Instant},
};

use chancery_client::{Verifier, VerifierConfig, meta, v1};
use chancery_tests::{
    agent::{Agent, mint},
    cluster::Cluster,
    service::Service,
};

/// The number of verifiers of one service: fewer than the streams that a principal may have.
const PER_SERVICE: usize = 200;
/// Clock ticks of a second in /proc (sysconf(_SC_CLK_TCK) on Linux).
const TICKS: f64 = 100.0;

/// The resources that the node has used so far.
struct Usage {
    cpu: f64,
    at: Instant,
    rss_kib: f64,
}

fn usage(pid: u32) -> Usage {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let (_, rest) = stat.rsplit_once(") ").unwrap();
    let fields: Vec<&str> = rest.split(' ').collect();
    let ticks = |field: usize| -> f64 { fields.get(field).unwrap().parse().unwrap() };
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let rss = status.lines().find(|line| line.starts_with("VmRSS:"));
    let rss = rss.unwrap().split_whitespace().nth(1).unwrap();
    Usage {
        cpu: (ticks(11) + ticks(12)) / TICKS,
        at: Instant::now(),
        rss_kib: rss.parse().unwrap(),
    }
}

/// The process's average CPU use since `before`, where 1.0 is one full core.
fn load(before: &Usage, pid: u32) -> f64 {
    let now = usage(pid);
    (now.cpu - before.cpu) / (now.at - before.at).as_secs_f64()
}

#[tokio::main]
async fn main() {
    let mut arguments = std::env::args().skip(1);
    let mut number = |default| {
        let given = arguments.next();
        given.map_or(default, |given| given.parse().expect("a number"))
    };
    let (count, seconds) = (number(1_000), number(30));
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let all = rustix::process::Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    rustix::process::setrlimit(rustix::process::Resource::Nofile, all).unwrap();

    let cluster = Cluster::of(1).await;
    let pid = cluster.nodes.first().unwrap().pid().unwrap();
    let agent = Agent::register(&cluster, "measured").await;
    let minting = agent.at(&cluster, &[0]);
    let span = Duration::from_secs(seconds as u64);
    let alone = usage(pid);
    tokio::time::sleep(span).await;
    let idle = load(&alone, pid);

    let mut verifiers = Vec::new();
    let mut service = Service::register(&cluster, "shop-0").await;
    for number in 0..count {
        if number > 0 && number % PER_SERVICE == 0 {
            service = Service::register(&cluster, &format!("shop-{}", number / PER_SERVICE)).await;
        }
        let client = service.at(&cluster, &[0]);
        let verifier = Verifier::follow(&client, VerifierConfig::default());
        verifier.ready(Duration::from_secs(60)).await.unwrap();
        verifiers.push(verifier);
    }
    let before = usage(pid);
    tokio::time::sleep(span).await;
    let at_rest = load(&before, pid);
    let memory = (usage(pid).rss_kib - alone.rss_kib) / count as f64;

    let before = usage(pid);
    let mut revoked = 0;
    let mut slowest = Duration::ZERO;
    while before.at.elapsed() < span {
        let token = mint(&minting).await.unwrap();
        let request = v1::RevokeRequest {
            meta: meta("measuring").unwrap(),
            credential: Some(v1::revoke_request::Credential::Token(token.token)),
        };
        let asked = Instant::now();
        cluster.operator().revoke_token(request).await.unwrap();
        revoked += 1;
        slowest = slowest.max(asked.elapsed());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let busy = load(&before, pid);
    let stale = verifiers.iter().filter(|one| one.age().is_none()).count();
    let each = |load: f64| (load - idle) / count as f64 * 1e6;
    println!("verifiers               {count}, of which stale {stale}");
    println!("memory of each          {memory:.1} KiB");
    println!("processor, node alone   {:.2} % of one", idle * 100.0);
    println!(
        "processor, at rest      {:.2} % of one, {:.0} µs/s each",
        at_rest * 100.0,
        each(at_rest)
    );
    println!(
        "processor, {revoked} revocations in {seconds} s  {:.2} % of one, {:.0} µs/s each; slowest {slowest:?}",
        busy * 100.0,
        each(busy)
    );
}
