//! Compares revocation checks over the network with key look-ups in Redis.

use chancery_benches::{load::sample, ratio::Ratio, redis::Redis, sample::Comparison};

use crate::{SPAN, clusters, turns};

/// Each load's name, its `chancery bench` arguments, and the pipeline depth for Redis.
const LOADS: [(&str, &str, u32); 2] = [
    ("Checks", "check --facts --connections 8 --in-flight 1", 1),
    (
        "Checks, 16 a message",
        "check --facts --connections 8 --in-flight 1 --batch 16",
        16,
    ),
];

#[tokio::main]
pub async fn compare(results: &mut Comparison) -> Vec<Ratio> {
    let Some(redis) = Redis::start().await else {
        println!("  checks are skipped: `redis-server` is not on the PATH");
        return Vec::new();
    };
    let clusters = clusters(1).await;
    for (load, command, pipelined) in LOADS {
        for turn in turns(clusters.len() + 1) {
            match clusters.get(turn) {
                Some((name, cluster)) => results.add(load, name, sample(cluster, command, SPAN)),
                None => results.add(load, "Redis", redis.exists(pipelined)),
            }
        }
    }
    Vec::new()
}
