//! The extra latency of redeeming a single-use token at a node that did not mint it.

use std::time::Instant;

use chancery_client::Client;
use chancery_tests::{
    agent::Agent,
    cluster::Cluster,
    service::Service,
    transaction_tokens::{redeem, redemption, token_for, transfer},
};

use crate::ratio::median;

/// How many uses are timed at each node.
const USES: usize = 200;

/// The latency of redeeming a token at another node, divided by that at the minting node.
///
/// # Panics
/// When a use is refused.
pub async fn routed_per_local(cluster: &Cluster) -> f64 {
    let agent = Agent::register(cluster, "payer").await;
    let service = Service::register(cluster, "bank").await;
    let minting = agent.at(cluster, &[0]);
    let nodes = [service.at(cluster, &[0]), service.at(cluster, &[1])];
    let presenter = agent.identity().certificate_thumbprint();
    let use_at = async |node: &Client| {
        let token = token_for(&minting, transfer().once()).await;
        let request = redemption(&token, Some(transfer()), presenter);
        let began = Instant::now();
        assert_eq!(redeem(node, request).await.unwrap(), None);
        began.elapsed().as_secs_f64()
    };
    let mut took = [Vec::new(), Vec::new()];
    for _ in 0..USES {
        for (node, took) in nodes.iter().zip(&mut took) {
            took.push(use_at(node).await);
        }
    }
    let [local, routed] = took.map(median);
    println!(
        "  a use: {:.0} µs, and {:.0} µs at another node",
        local * 1e6,
        routed * 1e6
    );
    routed / local
}
