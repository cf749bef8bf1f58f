//! Measures what background work costs the mints of a node: `make bench NAME=bursts`.
//!
//! - `mirrors`: the voters' CPU time for a mint at a learner, against that of the learner;
//! - `fleet [REVOKED]`: 100 verifiers start together;
//! - `dependants [COUNT]`: a template is narrowed, and a provider and a template are removed.

#![allow(clippy::print_stdout)]

use std::{
    fs,
    time::{Duration, Instant},
};

use chancery_client::{Client, Identity, Verifier, VerifierConfig, meta, v1};
use chancery_credential::TokenId;
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint},
    chancery::succeed,
    cluster::{Cluster, ISSUER, long_retries},
    platform::{IdentityProvider, now_s},
    service::Service,
};
use futures::{StreamExt as _, future::join_all, stream};
use serde_json::json;
use tokio::time::{MissedTickBehavior, sleep};

const IDLE: Duration = Duration::from_secs(10);

/// Mints 500 times a second while `work` runs, and prints the latencies.
async fn measure(what: &str, client: &Client, work: impl Future<Output = ()>) {
    let (stop, mut stopped) = tokio::sync::oneshot::channel::<()>();
    let client = client.clone();
    // A thread of its own, so that `work` does not delay the measurement.
    let minting = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime.unwrap().block_on(async {
            let (mut ticks, mut latencies) =
                (tokio::time::interval(Duration::from_millis(2)), Vec::new());
            ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
            while stopped.try_recv().is_err() {
                ticks.tick().await;
                let began = Instant::now();
                mint(&client).await.unwrap();
                latencies.push(began.elapsed());
            }
            latencies
        })
    });
    let began = Instant::now();
    work.await;
    let took = began.elapsed();
    stop.send(()).unwrap();
    let mut latencies = tokio::task::spawn_blocking(|| minting.join().unwrap())
        .await
        .unwrap();
    latencies.sort_unstable();
    let at = |percent: usize| latencies[(latencies.len() - 1) * percent / 100];
    println!(
        "{what:24} {took:>8.1?}  mints: median {:.1?}, p99 {:.1?}, slowest {:.1?}",
        at(50),
        at(99),
        at(100)
    );
}

/// The CPU time that each node has used, in seconds.
fn cpu_seconds(cluster: &Cluster) -> Vec<f64> {
    let of_process = |pid: u32| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        let times = stat
            .rsplit_once(") ")
            .unwrap()
            .1
            .split(' ')
            .skip(11)
            .take(2);
        times
            .map(|ticks| ticks.parse::<f64>().unwrap() / 100.0)
            .sum()
    };
    (cluster.nodes.iter())
        .map(|node| of_process(node.pid().unwrap()))
        .collect()
}

async fn mirrors() {
    const MINTS: usize = 1_000_000;
    let mut cluster = Cluster::of(3).await;
    let learner = cluster.join().await;
    let mut clients = Vec::new();
    for number in 0..8 {
        let agent = Agent::register(&cluster, &format!("measured-{number}")).await;
        clients.push(agent.at(&cluster, &[learner]));
    }
    // Let the work that follows a join end, or it would count as the idle load.
    sleep(IDLE).await;
    let before = cpu_seconds(&cluster);
    sleep(IDLE).await;
    let (rested, began) = (cpu_seconds(&cluster), Instant::now());
    let mints = stream::iter(clients.iter().cycle().take(MINTS)).map(mint);
    mints
        .buffer_unordered(128)
        .for_each(async |minted| drop(minted.unwrap()))
        .await;
    sleep(Duration::from_secs(5)).await;
    let (after, periods) = (
        cpu_seconds(&cluster),
        began.elapsed().div_duration_f64(IDLE),
    );
    let micros = |node: usize| {
        let idle = (rested[node] - before[node]) * periods;
        (after[node] - rested[node] - idle) * 1e6 / MINTS as f64
    };
    let (minting, voters) = (micros(learner), (0..learner).map(micros).sum::<f64>());
    println!(
        "CPU time for a mint: {minting:.1} µs at its node, and {voters:.2} µs ({:.1} %) at three voters",
        voters / minting * 100.0
    );
}

async fn fleet(revoked: usize) {
    let cluster = Cluster::of(1).await;
    let client = Agent::register(&cluster, "measured")
        .await
        .at(&cluster, &[0]);
    let minted: TokenId = mint(&client).await.unwrap().token_id.parse().unwrap();
    let operator = cluster.operator();
    let revoke = |_| {
        let id = TokenId::new(minted.issuer(), std::array::from_fn(|_| fastrand::u8(..)));
        let mut meta = meta("measuring").unwrap().unwrap();
        meta.set_wait(v1::Wait::Committed);
        operator
            .revoke_token(v1::RevokeRequest {
                meta: Some(meta),
                credential: Some(v1::revoke_request::Credential::TokenId(id.to_string())),
            })
            .into_future()
    };
    let revocations = stream::iter(0..revoked).map(revoke).buffer_unordered(128);
    revocations
        .for_each(async |answer| drop(answer.unwrap()))
        .await;
    let service = Service::register(&cluster, "shop").await;
    measure("idle", &client, sleep(IDLE)).await;
    // Real verifiers have machines of their own, so these must not take the node's CPU time.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .on_thread_start(|| rustix::process::setpriority_process(None, 19).unwrap())
        .enable_all()
        .build()
        .unwrap();
    let starts = (0..100).map(|_| {
        let client = service.at(&cluster, &[0]);
        runtime.spawn(async move {
            let verifier = Verifier::follow(&client, VerifierConfig::default());
            verifier.ready(Duration::from_secs(120)).await.unwrap();
            verifier
        })
    });
    let all_ready = async { assert!(join_all(starts).await.iter().all(Result::is_ok)) };
    measure("100 verifiers start", &client, all_ready).await;
    runtime.shutdown_background();
}

async fn dependants(count: usize) {
    let (provider, cluster) = (IdentityProvider::start().await, Cluster::of(1).await);
    let operate = async |line: String| {
        let (home, line) = (cluster.path(), line + "|--profile|profile");
        let running = move || succeed(&home, &Vec::from_iter(line.split('|')));
        tokio::task::spawn_blocking(running).await.unwrap();
    };
    fs::write(cluster.path().join("provider.pem"), &provider.root).unwrap();
    operate(format!("allow|ci|{AUDIENCE} ledger:read ledger:write")).await;
    let rule = "ci/{sub} team=ci like=ci";
    operate(format!(
        "platform|put|jobs|--issuer|{}|--roots|provider.pem|--rule|{rule}",
        provider.url
    ))
    .await;
    let enrol = async |number: usize| {
        let claims = json!({
            "iss": provider.url, "aud": ISSUER, "sub": number.to_string(), "team": "ci", "exp": now_s() + 3_000,
        });
        let process = cluster.client(&[0], Some(Identity::generate().unwrap()), long_retries());
        process
            .enrol_by_platform(&provider.sign(&claims), "")
            .await
            .unwrap();
    };
    stream::iter(0..count)
        .map(enrol)
        .buffer_unordered(32)
        .count()
        .await;
    let client = Agent::register(&cluster, "measured")
        .await
        .at(&cluster, &[0]);
    measure("idle", &client, sleep(IDLE)).await;
    for (what, line) in [
        (
            "narrow the template",
            format!("disallow|ci|{AUDIENCE} ledger:write"),
        ),
        (
            "remove the provider",
            "platform|remove|jobs|--reason|measuring".to_owned(),
        ),
        (
            "remove the template",
            "agent|remove|ci|--reason|measuring".to_owned(),
        ),
    ] {
        // The rows of the dependants are deleted after the command has returned.
        measure(what, &client, async {
            let began = Instant::now();
            operate(line).await;
            println!("enforced after {:.1?}", began.elapsed());
            sleep(IDLE).await;
        })
        .await;
    }
}

#[tokio::main]
async fn main() {
    let mut arguments = std::env::args().skip(1);
    let part = arguments.next();
    let count = (arguments.next()).map_or(100_000, |given| given.parse().expect("a number"));
    match part.as_deref() {
        Some("mirrors") => mirrors().await,
        Some("fleet") => fleet(count).await,
        Some("dependants") => dependants(count).await,
        _ => panic!("name a part: mirrors, fleet or dependants"),
    }
}
