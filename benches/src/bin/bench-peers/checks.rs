//! Revocation checks over the network, beside key look-ups in Redis.

use chancery_benches::{load::sample, ratio::Ratio, redis::Redis, sample::Comparison};

use crate::{ROUNDS, SPAN, clusters};

/// The name of a load, its command, and the number of look-ups that Redis gets at once.
const LOADS: [(&str, &str, u32); 2] = [
    ("Checks", "check --facts --connections 50 --in-flight 1", 1),
    (
        "Checks, 16 a message",
        "check --facts --batch 16 --in-flight 8",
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
    for _ in 0..ROUNDS {
        for (load, command, pipelined) in LOADS {
            for (name, cluster) in &clusters {
                results.add(load, name, sample(cluster, command, SPAN));
            }
            results.add(load, "Redis", redis.exists(pipelined));
        }
    }
    Vec::new()
}
