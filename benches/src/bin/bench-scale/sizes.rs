//! Measures clusters of several sizes in alternating rounds.

use std::path::Path;

use chancery_benches::ratio::median;
use serde::Serialize;

use crate::{
    TARGET_LOAD,
    load::AGENT_RATE,
    report,
    sizing::Memory,
    testbed::Testbed,
    window::{Window, measure},
};

const SIZES: [usize; 4] = [1, 3, 5, 9];
/// The agents that are added to one node, to measure the memory of each.
const MORE_AGENTS: usize = 3_000;

/// The measurements of one cluster.
#[derive(Serialize)]
pub struct Size {
    pub nodes: usize,
    pub agents: usize,
    pub idle: Window,
    /// For each round: at the capacity.
    pub saturated: Vec<Window>,
    /// For each round: at [`TARGET_LOAD`] of that round's capacity.
    pub paced: Vec<Window>,
}

impl Size {
    pub fn at_capacity(&self, figure: impl Fn(&Window) -> f64) -> f64 {
        median(self.saturated.iter().map(figure))
    }

    pub fn at_target(&self, figure: impl Fn(&Window) -> f64) -> f64 {
        median(self.paced.iter().map(figure))
    }

    /// The seconds of CPU time for a recorded mint at capacity, on all nodes and above their idle use.
    pub fn cost_of_mint(&self) -> f64 {
        self.at_capacity(|it| (it.cores() - self.idle.cores()) / it.completed_rate())
    }

    /// For each round, the capacity per node divided by the capacity of `single`.
    pub fn efficiencies(&self, single: &Self) -> impl Iterator<Item = f64> {
        let rounds = self.saturated.iter().zip(&single.saturated);
        rounds
            .map(|(own, single)| own.completed_rate() / self.nodes as f64 / single.completed_rate())
    }
}

/// Parses the cluster sizes to measure, or returns the defaults if none are given. Returns `None`
/// unless there are at least two and they ascend from 1, because larger clusters are compared with
/// a single node.
pub fn parse(arguments: impl Iterator<Item = String>) -> Option<Vec<usize>> {
    let sizes: Vec<usize> = arguments.map(|it| it.parse().ok()).collect::<Option<_>>()?;
    match sizes[..] {
        [] => Some(SIZES.to_vec()),
        [1, _, ..] if sizes.is_sorted_by(|one, next| one < next) => Some(sizes),
        _ => None,
    }
}

pub fn compare(out: &Path, percent: u32, rounds: u32, sizes: &[usize]) {
    let mut clusters = Vec::from_iter(sizes.iter().map(|&size| {
        let testbed = Testbed::start(size, percent);
        testbed.freeze();
        println!("{size} nodes, idle: {}", testbed.idle.summary());
        (testbed, Vec::new(), Vec::new())
    }));
    for round in 1..=rounds {
        for (testbed, saturated, paced) in &mut clusters {
            let name = format!("round {round}, {} nodes", testbed.cluster.nodes.len());
            testbed.thaw();
            testbed.warm_up();
            let capacity = testbed.saturate();
            println!("{name}, saturated: {}", capacity.summary());
            let target = testbed.pace(TARGET_LOAD * capacity.completed_rate());
            println!("{name}, paced: {}", target.summary());
            testbed.freeze();
            saturated.push(capacity);
            paced.push(target);
        }
    }
    let agents = Vec::from_iter(clusters.iter().map(|it| it.0.load.agents()));
    let memory = memory_of_agents(&clusters[0].0);
    let sizes = clusters.into_iter().zip(agents);
    let sizes = sizes.map(|((testbed, saturated, paced), agents)| Size {
        nodes: testbed.cluster.nodes.len(),
        agents,
        idle: testbed.idle,
        saturated,
        paced,
    });
    report::write(out, percent, &Vec::from_iter(sizes), &memory);
}

/// Measures a single node without its quota, before and after it gets many more active agents.
fn memory_of_agents(single: &Testbed) -> Memory {
    let (cluster, load) = (&single.cluster, &single.load);
    let memory_mb = async || {
        let measuring = measure(cluster, load, std::time::Duration::from_secs(4));
        // Often enough for each agent to keep a stream open, and slow enough for a small machine.
        let rate = AGENT_RATE / 2.0 * load.agents() as f64;
        load.paced(rate, measuring).await.nodes[0].memory_mb
    };
    single.thaw();
    single.run(async {
        let (agents, before) = (load.agents(), memory_mb().await);
        load.grow(cluster, MORE_AGENTS).await;
        let per_agent_mb = (memory_mb().await - before) / MORE_AGENTS as f64;
        Memory {
            base_mb: before - per_agent_mb * agents as f64,
            per_agent_mb,
        }
    })
}
