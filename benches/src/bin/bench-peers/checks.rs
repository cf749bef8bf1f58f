//! Compares revocation checks over the network with the minimal server, and with key look-ups in
//! Redis.

use std::sync::Arc;

use chancery_benches::{
    check_caller::{CheckCaller, CheckForm},
    closed_loop,
    minimal::Minimal,
    ratio::{Bound::AtMost, Ratio},
    redis::Redis,
    sample::{Comparison, Sample},
};
use chancery_client::Client;
use chancery_tests::{
    agent::{Agent, mint},
    node::LaunchOptions,
};

use crate::{MINIMAL, OURS, SPAN, clusters, turns};

const UNARY: &str = "Unary checks";
const STREAMED: &str = "Checks, 1 a message";
const BATCHED: &str = "Checks, 16 a message";
const REDIS: &str = "Redis";
/// Each load's name, its form, and the checks in a request, which is also Redis's pipeline depth.
const LOADS: [(&str, CheckForm, u32); 3] = [
    (UNARY, CheckForm::Unary, 1),
    (STREAMED, CheckForm::Streamed(1), 1),
    (BATCHED, CheckForm::Streamed(16), 16),
];
/// Each connection has one request in flight.
const CONNECTIONS: usize = 8;

#[tokio::main]
pub async fn compare(results: &mut Comparison) -> Vec<Ratio> {
    let redis = Redis::start().await;
    if redis.is_none() {
        println!("  Redis is skipped: `redis-server` is not on the PATH");
    }
    let (clusters, minimal) = (clusters(1).await, Minimal::start(&LaunchOptions::default()));
    let mut agents = Vec::new();
    for (_, cluster) in &clusters {
        agents.push(Agent::register(cluster, "billing").await.at(cluster, &[0]));
    }
    for (load, form, checks) in LOADS {
        for turn in turns(clusters.len() + 1 + usize::from(redis.is_some())) {
            let token = mint(agents.get(turn).unwrap_or(&agents[0]))
                .await
                .unwrap()
                .token;
            let (name, sample) = if let Some((name, cluster)) = clusters.get(turn) {
                let node = cluster.nodes[0].pid().unwrap();
                (
                    name.as_str(),
                    measure(node, || cluster.operator(), &token, form).await,
                )
            } else if turn == clusters.len() {
                (
                    MINIMAL,
                    measure(minimal.process(), || minimal.client(), &token, form).await,
                )
            } else {
                results.add(load, REDIS, redis.as_ref().unwrap().exists(checks));
                continue;
            };
            results.add(load, name, sample.batched(checks));
        }
    }
    let ratios = [
        (
            "check_cpu_per_minimal",
            "a node's CPU time for a unary check / the minimal server's",
            1.35,
            UNARY,
            MINIMAL,
        ),
        (
            "streamed_check_cpu_per_minimal",
            "the same for a streamed check",
            1.15,
            STREAMED,
            MINIMAL,
        ),
        (
            "check_batch_cpu_per_redis",
            "CPU time for streamed checks, 16 to a message / Redis's for as many look-ups, both with TLS",
            0.8,
            BATCHED,
            REDIS,
        ),
    ];
    let ratios = ratios
        .into_iter()
        .filter_map(|(name, meaning, bound, load, other)| {
            let pairs = results.pairs(load, [OURS, other]);
            let rounds = pairs.iter().map(|(ours, other)| ours.cpu_us / other.cpu_us);
            (!pairs.is_empty()).then(|| Ratio::of(name, meaning, AtMost(bound), rounds))
        });
    ratios.collect()
}

async fn measure(
    server: u32,
    new_client: impl Fn() -> Client,
    token: &str,
    form: CheckForm,
) -> Sample {
    let mut callers = Vec::new();
    for _ in 0..CONNECTIONS {
        callers.push(Arc::new(
            CheckCaller::connect(&new_client(), token, form).await,
        ));
    }
    let check = |caller: Arc<CheckCaller>| async move { caller.check().await };
    closed_loop::load(&[server], &callers, 1, SPAN, check).await
}
