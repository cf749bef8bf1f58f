//! The memory of a node's idle connections.

use chancery_benches::{
    ratio::{Bound::AtMost, Ratio},
    resident::{raise_file_limit, resident_bytes},
};
use chancery_tests::{
    agent::{Agent, OWNER, add_owner, mint, register_fleet},
    cluster::Cluster,
};

/// The first connections reuse memory that the node has freed, so they are not counted.
const WARM_UP: usize = 2_000;
const COUNTED: usize = 8_000;

/// Measures a node's memory per idle connection. Each agent connects, mints a token and stays
/// connected.
pub async fn idle_connections() -> Ratio {
    raise_file_limit();
    let cluster = Cluster::of(1).await;
    let node = cluster.nodes[0].pid().unwrap().to_string();
    let agents =
        (0..WARM_UP + COUNTED).map(|index| Agent::unregistered(&format!("a{index}"), OWNER));
    let agents: Vec<_> = agents.collect();
    let operator = cluster.operator();
    add_owner(&operator, OWNER).await;
    for batch in agents.chunks(100) {
        let specs = batch.iter().map(Agent::spec).collect();
        register_fleet(&operator, specs).await.unwrap();
    }
    let (mut clients, mut before) = (Vec::new(), 0.0);
    for agent in &agents {
        if clients.len() == WARM_UP {
            before = resident_bytes(&node);
        }
        let client = agent.at(&cluster, &[0]);
        mint(&client).await.unwrap();
        clients.push(client);
    }
    Ratio::of(
        "idle_connection_kb",
        "kilobytes of the node's memory for an agent's idle connection",
        AtMost(56.0),
        [(resident_bytes(&node) - before) / 1e3 / COUNTED as f64],
    )
}
