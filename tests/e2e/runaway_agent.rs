//! An agent mints at a hundred times its usual rate while the leader fails. It is detected and
//! throttled, and other agents are unaffected.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Instant,
};

use chancery_client::{Client, Error};
use chancery_tests::{
    agent::{Agent, mint, mint_request},
    chancery::{json, succeed},
    cluster::Cluster,
    network::Network,
    node::Node,
    seeded_activity,
    until::until,
};
use serde_json::Value;

const NEIGHBOURS: usize = 5;

/// Seeds a node with three weeks of activity for the agents.
fn remember(node: &mut Node) {
    let neighbours = (0..NEIGHBOURS).map(|number| format!("neighbour-{number}"));
    let names = neighbours.chain(["wild".to_owned()]);
    seeded_activity::remember(
        node,
        &names
            .map(|name| seeded_activity::known(&name, 600))
            .collect::<Vec<_>>(),
        0,
    );
}

/// Spawns a task that mints until `stop` is set. Returns its live token count and throttled flag.
fn keep_minting(client: Client, stop: Arc<AtomicBool>) -> (Arc<AtomicU64>, Arc<AtomicBool>) {
    let (minted, is_throttled) = (
        Arc::new(AtomicU64::new(0)),
        Arc::new(AtomicBool::new(false)),
    );
    let counted = (Arc::clone(&minted), Arc::clone(&is_throttled));
    tokio::spawn(async move {
        while !stop.load(Ordering::Relaxed) {
            let Ok(mut stream) = client.mint_stream().await else {
                continue;
            };
            while !stop.load(Ordering::Relaxed) && stream.send(mint_request()).await.is_ok() {
                match stream.receive().await {
                    Ok((_, Ok(_))) => _ = minted.fetch_add(1, Ordering::Relaxed),
                    Ok((_, Err(refusal))) if refusal.reason == "RATE_LIMITED" => {
                        is_throttled.store(true, Ordering::Relaxed);
                        tokio::task::yield_now().await;
                    }
                    _ => break,
                }
            }
        }
    });
    counted
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_runaway_agent_is_throttled_during_failover_without_affecting_others() {
    let settings = ["--jwks-max-age", "1s"];
    let mut cluster = Cluster::create_on(Network::loopback(), &settings, remember).await;
    for _ in 1..3 {
        let joined = cluster.join_as(remember).await;
        cluster.promote(joined).await;
    }
    let throttle_on_alert = |value| ["settings", "set", "--slow-on-alert", value];
    let profile = ["--profile", "profile"];
    succeed(
        &cluster.path(),
        &[&throttle_on_alert("true")[..], &profile].concat(),
    );
    let wild = Agent::register(&cluster, "wild").await;
    let mut neighbours = Vec::new();
    for number in 0..NEIGHBOURS {
        let neighbour = Agent::register(&cluster, &format!("neighbour-{number}")).await;
        neighbours.push(neighbour.at(&cluster, &[0, 1, 2]));
    }

    let stop = Arc::new(AtomicBool::new(false));
    let begun = Instant::now();
    let minting: Vec<_> = (0..3)
        .map(|at| keep_minting(wild.at(&cluster, &[at]), Arc::clone(&stop)))
        .collect();
    let leader = cluster.leader(&[0, 1, 2]).await;
    cluster.nodes[leader].kill();
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();

    let quiet = async {
        for neighbour in &neighbours {
            mint(neighbour).await?;
        }
        Ok::<_, Error>(())
    };
    quiet.await.unwrap();
    let endpoint = cluster.nodes[others[0]].api();
    let list = ["findings", "--profile", "profile", "--endpoint", &endpoint];
    let found = until("it was found", || async {
        let findings = json(&cluster.path(), &list);
        // Wait for an alert. On a slow machine, the agent's burst can span two five-minute windows,
        // and cause a mere notice first.
        let is_alert = |finding: &Value| finding["level"] == "alert";
        let has_alert = findings.as_array().unwrap().iter().any(is_alert);
        has_alert.then_some(findings)
    })
    .await;
    println!("found after {:?}", begun.elapsed());
    assert_eq!(found.as_array().unwrap().len(), 1, "{found}");
    assert_eq!(found[0]["agent"], wild.id, "{found}");
    let is_throttled = || async {
        let throttled = others
            .iter()
            .all(|at| minting[*at].1.load(Ordering::Relaxed));
        throttled.then_some(())
    };
    until("it was slowed at both nodes", is_throttled).await;
    println!("slowed after {:?}", begun.elapsed());
    for neighbour in &neighbours {
        mint(neighbour).await.unwrap();
    }

    // Disable automatic throttling, so that the agent is not throttled again after the test closes
    // the finding below. That could happen on a slow machine, because a closed finding is raised
    // again once its count has doubled. The current throttle stays in place.
    let node = ["--profile", "profile", "--endpoint", &endpoint];
    succeed(
        &cluster.path(),
        &[&throttle_on_alert("false")[..], &node].concat(),
    );
    for at in &others {
        minting[*at].1.store(false, Ordering::Relaxed);
    }
    until("it was still slowed", is_throttled).await;

    // An operator closes the finding as expected month-end load.
    let number = found[0]["number"].to_string();
    let close = [
        "findings",
        "close",
        &number,
        "--safe",
        "--reason",
        "month end",
    ];
    succeed(&cluster.path(), &[&close[..], &node].concat());
    let before = minting[others[0]].0.load(Ordering::Relaxed);
    until("it was slowed no more", || async {
        (minting[others[0]].0.load(Ordering::Relaxed) > before + 100).then_some(())
    })
    .await;
    stop.store(true, Ordering::Relaxed);
}
