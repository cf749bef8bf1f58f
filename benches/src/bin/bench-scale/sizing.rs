//! Derives the cores and the memory that a number of agents needs from the measurements.

use std::fmt::Write as _;

use serde::Serialize;

use crate::{TARGET_LOAD, load::AGENT_RATE, sizes::Size};

const AGENTS: [u32; 4] = [1_000, 10_000, 30_000, 100_000];
/// The connections that a node accepts.
const CONNECTIONS: f64 = 20_000.0;
/// The factor by which memory is overprovided, for bursts and snapshots.
const MEMORY_MARGIN: f64 = 2.0;

/// A node's memory as a function of the active agents that are connected to it.
#[derive(Serialize)]
pub struct Memory {
    pub base_mb: f64,
    pub per_agent_mb: f64,
}

/// What each node of a cluster needs.
#[derive(Serialize)]
pub struct Row {
    agents: u32,
    nodes: usize,
    cores: f64,
    memory_gb: f64,
}

/// Sizes each cluster that survives the loss of a node, for the time in which one is down.
pub fn rows(sizes: &[Size], memory: &Memory) -> Vec<Row> {
    let row = |agents: u32, size: &Size| {
        let per_node = f64::from(agents) / (size.nodes - 1) as f64;
        let busy = per_node * AGENT_RATE * size.cost_of_mint() + size.idle.most(|it| it.cores);
        let memory_mb = memory.base_mb + per_node * memory.per_agent_mb;
        (per_node <= CONNECTIONS).then(|| Row {
            agents,
            nodes: size.nodes,
            cores: (busy / TARGET_LOAD).ceil(),
            memory_gb: (MEMORY_MARGIN * memory_mb / 500.0).ceil() / 2.0,
        })
    };
    let of_agents = |agents| {
        let redundant = sizes.iter().filter(|size| size.nodes > 1);
        redundant.filter_map(move |size| row(agents, size))
    };
    AGENTS.into_iter().flat_map(of_agents).collect()
}

/// The rows as Markdown, with the figures that they are derived from.
pub fn section(sizes: &[Size], memory: &Memory) -> String {
    let mut text =
        "| Active agents | Mints per second | Nodes | Cores per node | Memory per node |\n\
                    |---|---|---|---|---|\n"
            .to_owned();
    for row in rows(sizes, memory) {
        let rate = f64::from(row.agents) * AGENT_RATE;
        let (agents, nodes, cores, memory) = (row.agents, row.nodes, row.cores, row.memory_gb);
        writeln!(
            text,
            "| {agents} | {rate:.0} | {nodes} | {cores} | {memory} GB |"
        )
        .unwrap();
    }
    let costs = sizes.iter().filter(|size| size.nodes > 1);
    let costs =
        costs.map(|it| format!("{:.0} µs with {} nodes", it.cost_of_mint() * 1e6, it.nodes));
    write!(
        text,
        "\nOne node is down, and the others run at {:.0} % of their capacity. Above idle, a mint with \
         its record took {}. The table assumes that this cost stays the same with whole cores. \
         Memory is {MEMORY_MARGIN} times {:.0} MB plus {:.0} KB for each connected agent, which was \
         measured on a single node.\n",
        100.0 * TARGET_LOAD,
        Vec::from_iter(costs).join(", "),
        memory.base_mb,
        memory.per_agent_mb * 1e3,
    )
    .unwrap();
    text
}
