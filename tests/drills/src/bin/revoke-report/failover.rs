//! Kills the leader under load, and measures how many mints are lost and how long writes fail.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use chancery_client::v1;
use chancery_tests::{
    agent::{Agent, OWNER, mint_request, register},
    history::Moment,
};

use crate::{
    scene::{Fixture, NODES},
    spans::Durations,
};

/// Mints per second through the SDK, over all nodes.
const MINTS: u32 = 100;
/// The pause before and after the leader is killed.
const QUIET_PERIOD: Duration = Duration::from_millis(1_500);

/// Write outages and mint outcomes, measured across leader failovers.
#[derive(Default)]
pub struct Failovers {
    /// From the kill to the first acknowledged write.
    pub outage: Durations,
    pub mints: u64,
    pub lost: u64,
    /// The number of mint retries that the SDK made.
    pub tried_again: u64,
}

pub async fn measure(scene: &mut Fixture, count: usize) -> Failovers {
    let mut all = Failovers::default();
    let mut outages = Vec::new();
    for turn in 0..count {
        let positions: Vec<usize> = (0..NODES).collect();
        let leader = scene.cluster.leader(&positions).await;
        let over = AtomicBool::new(false);
        let (minted, lost) = (AtomicU64::new(0), AtomicU64::new(0));
        let client = scene.agent.at(
            &scene.cluster,
            &[leader, (leader + 1) % NODES, (leader + 2) % NODES],
        );
        let minting = async {
            let mut pace = tokio::time::interval(Duration::from_secs(1) / MINTS);
            let mut under_way = tokio::task::JoinSet::new();
            while !over.load(Ordering::Relaxed) {
                pace.tick().await;
                let client = client.clone();
                under_way.spawn(async move { client.mint(mint_request()).await.is_ok() });
            }
            while let Some(minted_one) = under_way.join_next().await {
                let counter = if minted_one.unwrap() { &minted } else { &lost };
                counter.fetch_add(1, Ordering::Relaxed);
            }
        };
        let operator = scene.cluster.operator();
        let node = &mut scene.cluster.nodes[leader];
        let killing = async {
            tokio::time::sleep(QUIET_PERIOD).await;
            let killed = Moment::now();
            node.kill();
            let outage = first_write(&operator, turn).await.since(killed);
            tokio::time::sleep(QUIET_PERIOD).await;
            over.store(true, Ordering::Relaxed);
            outage
        };
        let ((), outage) = tokio::join!(minting, killing);
        outages.push(outage);
        all.mints += minted.load(Ordering::Relaxed) + lost.load(Ordering::Relaxed);
        all.lost += lost.load(Ordering::Relaxed);
        all.tried_again += client.statistics().retries;
        scene.cluster.spawn(leader);
        for position in positions {
            scene.cluster.serving(position).await;
        }
    }
    all.outage = Durations::of(outages);
    all
}

/// The time of the first acknowledged write. New writes are sent all the time, since a write that
/// is retried waits between its attempts and would find the new leader late.
async fn first_write(operator: &chancery_client::Client, turn: usize) -> Moment {
    let mut under_way = tokio::task::JoinSet::new();
    let mut pace = tokio::time::interval(Duration::from_millis(25));
    for number in 0.. {
        tokio::select! {
            biased;
            Some(written) = under_way.join_next() => {
                if let Ok(Some(written)) = written {
                    return written;
                }
            }
            _ = pace.tick() => {
                let agent = Agent::unregistered(&format!("failover/{turn}/{number}"), OWNER);
                let operator = operator.clone();
                under_way.spawn(async move {
                    let registered: Result<v1::RegisterResponse, _> =
                        register(&operator, agent.spec()).await;
                    registered.ok().map(|_| Moment::now())
                });
            }
        }
    }
    unreachable!("it goes on until something is written")
}
