//! `chancery top`: a live view of the nodes' load.

use std::{
    collections::BTreeMap,
    io::{self, IsTerminal as _, Write as _},
    time::{Duration, Instant},
};

use chancery_admin::{Failure, time::DurationArg};
use chancery_client::v1;
use chancery_doctor::{NodeReport, examine};
use clap::Args;
use futures::future::join_all;
use serde::Serialize;

use super::signals;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

/// How long one node may take to answer.
const TIMEOUT: DurationArg = DurationArg(Duration::from_secs(1));
/// Clears a terminal.
const CLEAR: &str = "\x1b[H\x1b[2J\x1b[3J";

/// Arguments of `top`.
#[derive(Debug, Args)]
#[command(after_help = "\
Press Ctrl-C to exit. If standard output is not a terminal, the command prints one table and
exits.

The rates cover the last interval: tokens minted, mint requests refused, Raft log entries
written, and CPU time. `age` is the maximum age of the node's state; the node refuses requests
once that exceeds --freshness (2s by default). `lag` is the number of log entries that the node
is behind the leader. `verifiers` is the number of verifiers subscribed to the node.")]
pub struct TopArgs {
    /// Refresh interval, such as 5s
    #[arg(long, value_name = "DURATION", default_value = "1s")]
    every: DurationArg,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// One sample of a node's counters. Rates are computed from two samples.
#[derive(Clone, Copy)]
struct Counts {
    at: Instant,
    mints: f64,
    refusals: f64,
    entries: f64,
    cpu: Duration,
}

#[derive(Serialize)]
struct Row {
    node: String,
    role: &'static str,
    age_ms: Option<u64>,
    mints_per_second: Option<u64>,
    refusals_per_second: Option<u64>,
    entries_per_second: Option<u64>,
    lag: Option<u64>,
    verifiers: Option<u64>,
    connections: Option<u64>,
    records_waiting: Option<u64>,
    cpu_percent: Option<u64>,
    memory_mib: Option<u64>,
}

const COLUMNS: [Column; 12] = [
    ("node", "/node"),
    ("role", "/role"),
    ("age ms", "/age_ms"),
    ("mints/s", "/mints_per_second"),
    ("refused/s", "/refusals_per_second"),
    ("log/s", "/entries_per_second"),
    ("lag", "/lag"),
    ("verifiers", "/verifiers"),
    ("conns", "/connections"),
    ("records", "/records_waiting"),
    ("cpu %", "/cpu_percent"),
    ("mem MiB", "/memory_mib"),
];

pub async fn run(args: &TopArgs, output: Output) -> Result<(), Failure> {
    let clients = args.cluster.refreshed().await?.client_per_node(TIMEOUT)?;
    let is_live = io::stdout().is_terminal() && !output.is_json();
    let stopped = signals::until_stopped().map_err(Failure::local)?;
    tokio::pin!(stopped);
    let mut before = BTreeMap::new();
    let mut shown = false;
    loop {
        let asked = clients
            .iter()
            .map(|(endpoint, client)| NodeReport::ask(endpoint, client));
        let nodes = join_all(asked).await;
        let rows: Vec<Row> = nodes.iter().map(|node| row(node, &mut before)).collect();
        // The first sample has no rates yet, so only the live view shows it.
        if is_live || shown {
            if is_live {
                let mut terminal = io::stdout();
                write!(terminal, "{CLEAR}").map_err(Failure::local)?;
                terminal.flush().map_err(Failure::local)?;
                output.note(&headline(&nodes));
            }
            output.list(&rows, &COLUMNS)?;
            if !is_live {
                return Ok(());
            }
            for finding in examine(&nodes) {
                let node = finding
                    .node
                    .map(|node| format!("{node}: "))
                    .unwrap_or_default();
                output.note(&format!("! {node}{} ({})", finding.what, finding.next));
            }
        }
        shown = true;
        tokio::select! {
            _ = &mut stopped => return Ok(()),
            () = tokio::time::sleep(args.every.0) => {}
        }
    }
}

/// A one-line summary of the cluster, from the node with the newest state.
fn headline(nodes: &[NodeReport]) -> String {
    let answered = nodes.iter().filter_map(|node| node.status.as_ref());
    let Some(status) = answered.max_by_key(|status| status.revision) else {
        return "no node is reachable\n".to_owned();
    };
    let v1::StatusResponse {
        trust_domain,
        agents,
        epoch,
        revision,
        cluster_version,
        ..
    } = status;
    format!(
        "{trust_domain}: {agents} agents, epoch {epoch}, revision {revision}, cluster version \
         {cluster_version}\n"
    )
}

fn row(node: &NodeReport, before: &mut BTreeMap<String, Counts>) -> Row {
    let Some(status) = &node.status else {
        before.remove(&node.endpoint);
        return Row {
            node: node.endpoint.clone(),
            role: "away",
            age_ms: None,
            mints_per_second: None,
            refusals_per_second: None,
            entries_per_second: None,
            lag: None,
            verifiers: None,
            connections: None,
            records_waiting: None,
            cpu_percent: None,
            memory_mib: None,
        };
    };
    let metrics = &node.metrics;
    let now = Counts {
        at: Instant::now(),
        mints: metrics.sum("chancery_mints_total"),
        refusals: metrics.sum("chancery_mint_refusals_total"),
        entries: metrics.sum("chancery_log_entries_synced_total"),
        cpu: (status.cpu_time)
            .and_then(|time| time.try_into().ok())
            .unwrap_or_default(),
    };
    let previous = before.insert(node.endpoint.clone(), now);
    let rate = |count: fn(&Counts) -> f64| {
        let previous = previous.as_ref()?;
        let passed = now.at.duration_since(previous.at).as_secs_f64();
        whole((count(&now) - count(previous)) / passed)
    };
    let gauge = |name| metrics.get(name).and_then(whole);
    Row {
        node: node.name().to_owned(),
        role: role(status),
        age_ms: status.age_ms,
        mints_per_second: rate(|it| it.mints),
        refusals_per_second: rate(|it| it.refusals),
        entries_per_second: rate(|it| it.entries),
        lag: Some(status.behind),
        verifiers: gauge("chancery_verifiers"),
        connections: gauge("chancery_connections"),
        records_waiting: gauge("chancery_records_waiting"),
        cpu_percent: rate(|it| it.cpu.as_secs_f64() * 100.0),
        memory_mib: Some(status.resident_bytes >> 20),
    }
}

const fn role(status: &v1::StatusResponse) -> &'static str {
    match status {
        it if it.draining => "draining",
        it if !it.fresh => "stale",
        it if it.leader == it.node => "leader",
        it if it.issuer.is_none() => "checks",
        _ => "serves",
    }
}

/// Converts a rate to an integer. `None` if it is negative or not finite, as after a counter reset.
fn whole(number: f64) -> Option<u64> {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "checked"
    )]
    (number.is_finite() && number >= 0.0).then_some(number.round() as u64)
}
