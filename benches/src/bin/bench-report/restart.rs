//! How long a node with a large registry takes from its start to its first mint.

use std::time::{Duration, Instant};

use chancery_benches::{
    crowded::Crowded,
    ratio::{Bound::AtMost, Ratio},
};
use chancery_client::RetryPolicy;
use chancery_tests::{
    agent::{Agent, mint},
    chancery::Build,
    cluster::{Cluster, short_retries},
    network::Network,
    released,
    until::until_promptly,
};

use crate::ROUNDS;

const AGENTS: u32 = 1_000_000;

/// Compares the time from restart to first mint of this build and the latest release, which
/// alternate on the same data.
pub async fn restart() -> Option<Ratio> {
    let released = released::latest()?;
    println!("restarts with {AGENTS} agents");
    let cluster = Cluster::create_with(released.clone(), Network::loopback(), &[], |_| {}).await;
    let mut cluster = Crowded::fill(cluster, AGENTS).await.cluster;
    let agent = Agent::register(&cluster, "first").await;
    let mut seconds = async |build: Build| {
        cluster.nodes[0].stop();
        cluster.nodes[0].build = build;
        let began = Instant::now();
        cluster.spawn(0);
        // Short attempts with new clients, so that no backoff is measured.
        until_promptly("it minted", || async {
            let client = cluster.client(
                &[0],
                Some(agent.identity()),
                RetryPolicy {
                    deadline: Duration::from_millis(50),
                    ..short_retries()
                },
            );
            mint(&client).await.ok()
        })
        .await;
        began.elapsed().as_secs_f64()
    };
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let (ours, theirs) = (
            seconds(Build::this()).await,
            seconds(released.clone()).await,
        );
        println!("  {ours:.2} s, and {theirs:.2} s with the released build");
        rounds.push(ours / theirs);
    }
    Some(Ratio::of(
        "restart_per_released",
        "time from a restart to the first mint, with a million agents / that of the latest release",
        AtMost(1.1),
        rounds,
    ))
}
