//! `chancery bench fleet`: simulates many agents, each with its own key, connection and request
//! rate. This is the workload that a cluster is designed for.

use std::time::{Duration, Instant};

use chancery_admin::{ClusterAccess, Notes};
use serde::Serialize;

use crate::{
    LoadError, LoadSchedule, Measurement, load,
    load_setup::LoadSetup,
    nodes::{Nodes, ResourceUse},
    sender::{Sender, Workload},
};

/// The mints of one agent per second: 10,000 calls per hour, each with its own token.
const MINTS_PER_AGENT: f64 = 2.8;
/// The total CPU cores needed per 1,000 simulated agents: 10,000 agents need four cores on each of
/// three nodes, and four for the load generator.
const CORES_FOR_1000: f64 = 1.6;

/// The cost of connecting all agents.
#[derive(Debug, Serialize)]
pub(crate) struct Connecting {
    /// TLS handshakes with a client certificate per second, each with its first call.
    handshakes_per_second: f64,
    /// Memory of the nodes per idle connection.
    node_bytes_per_connection: f64,
}

/// Registers and connects `count` agents, which then mint or send no-op calls, as `work` says.
pub async fn run_fleet(
    cluster: &ClusterAccess,
    work: Workload,
    count: u32,
    plan: &LoadSchedule,
    notes: Notes,
) -> Result<Measurement, LoadError> {
    let connecting = plan.whole().saturating_add(Duration::from_secs(600));
    let setup = LoadSetup::prepare(cluster, connecting).await?;
    let nodes = Nodes::of(cluster)?;
    notes.note(&format!("registering {count} agents"));
    let agents = setup.agents(count).await?;
    notes.note("connecting the agents");
    let before = nodes.used().await;
    let began = Instant::now();
    let first_calls = agents
        .iter()
        .map(|agent| Sender::for_agent(Workload::Nothing, agent));
    let connected = load::send_each_once(first_calls.collect()).await?;
    let connecting = Connecting::of(connected, began.elapsed(), &before, &nodes.used().await);

    let senders = agents
        .iter()
        .map(|agent| vec![Sender::for_agent(work, agent)]);
    let measured = load::run(senders.collect(), plan, &nodes, notes).await?;
    Ok(measured.after(connecting))
}

/// The default total mints per second for `agents` agents on this machine, and an explanatory note.
pub fn default_fleet_rate(agents: u32) -> (f64, String) {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    scaled(agents, cores)
}

#[expect(clippy::cast_precision_loss, reason = "a handful of cores")]
fn scaled(agents: u32, cores: usize) -> (f64, String) {
    let needed = f64::from(agents) / 1_000.0 * CORES_FOR_1000;
    let each = MINTS_PER_AGENT * (cores as f64 / needed).min(1.0);
    let why = format!(
        "{agents} agents at {MINTS_PER_AGENT} mints per second each need {needed:.1} cores, and \
         this machine has {cores}: each agent will mint {each:.2} tokens per second (set another \
         total with --rate)"
    );
    (each * f64::from(agents), why)
}

impl Connecting {
    #[expect(clippy::cast_precision_loss, reason = "an approximate figure")]
    fn of(connected: u64, took: Duration, before: &[ResourceUse], after: &[ResourceUse]) -> Self {
        let resident = |used: &[ResourceUse]| {
            used.iter()
                .filter_map(|used| used.resident_bytes)
                .sum::<u64>()
        };
        let more = resident(after).saturating_sub(resident(before));
        let connected = connected.max(1) as f64;
        Self {
            handshakes_per_second: (connected / took.as_secs_f64().max(1e-9)).round(),
            node_bytes_per_connection: (more as f64 / connected).round(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_rate_is_scaled_down_and_explained_on_a_machine_with_few_cores() {
        let (rate, why) = scaled(10_000, 2);
        assert!((3_499.0..3_501.0).contains(&rate), "{rate}");
        assert!(
            why.contains("this machine has 2: each agent will mint 0.35"),
            "{why}"
        );
        assert!(scaled(10_000, 64).0 <= 28_000.1);
        assert!(
            (279.0..281.0).contains(&scaled(100, 2).0),
            "a few want little"
        );
        assert!((27_999.0..28_001.0).contains(&scaled(100_000, 16).0));
    }
}
