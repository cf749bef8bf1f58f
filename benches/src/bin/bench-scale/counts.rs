//! Runs a fixed workload on clusters of several sizes, counts their work (such as peer traffic and
//! TLS handshakes), and writes `counts.md`. Unlike timings, these counts hardly depend on the
//! machine, so a build can fail when they exceed their bounds.

use std::{
    fmt::Write as _,
    fs,
    path::Path,
    time::{Duration, Instant},
};

use chancery_benches::ratio::{Bound::AtMost, Ratio, table};
use chancery_tests::{calls::counted_model_calls, cluster::Cluster, node::Metrics, until::until};
use tokio::time::sleep;

use crate::{
    load::{Load, Mix},
    testbed::{VOTERS, run, runtime, start_nodes},
};

/// The numbers of nodes. The largest cluster runs first, because it is the most likely to fail.
const SIZES: [usize; 3] = [25, 9, 3];
const AGENTS: usize = 400;
const CALLS: usize = 10_000;
/// Calls a second, few enough for 25 unoptimized nodes on two cores.
const RATE: f64 = 400.0;
/// How long to measure the idle cluster: twice the longest interval between periodic messages among
/// nodes.
const IDLE: Duration = Duration::from_secs(10);
/// How long to wait after a load, so that the nodes send and merge their last activity statistics.
const DRAIN: Duration = Duration::from_secs(7);

const SENT: &str = r#"chancery_peer_bytes_total{direction="sent"}"#;
const RECEIVED: &str = r#"chancery_peer_bytes_total{direction="received"}"#;
const MERGED: &str = "chancery_activity_rows_merged_total";

/// The counters of all nodes at one moment.
struct Reading(Instant, Vec<Metrics>);

impl Reading {
    fn of(cluster: &Cluster) -> Self {
        let metrics = cluster.nodes.iter().map(|node| node.metrics()).collect();
        Self(Instant::now(), metrics)
    }

    /// Sums the metric `series` over all nodes except the first `skipped`.
    fn sum(&self, series: &str, skipped: usize) -> f64 {
        self.1.iter().skip(skipped).map(|it| it.sum(series)).sum()
    }
}

struct Counts {
    handshakes: f64,
    calls: f64,
    /// The counters before the idle period, before the calls, and after the calls.
    readings: [Reading; 3],
}

impl Counts {
    /// Returns how much the counter `series` rose per call, on all nodes except the first
    /// `skipped`. Subtracts the background increase that was measured while the nodes were idle.
    fn per_call(&self, series: &str, skipped: usize) -> f64 {
        let [_, before, after] = &self.readings;
        let idle = self.idle_rate(series, skipped) * (after.0 - before.0).as_secs_f64();
        (after.sum(series, skipped) - before.sum(series, skipped) - idle) / self.calls
    }

    fn idle_rate(&self, series: &str, skipped: usize) -> f64 {
        let [first, last, _] = &self.readings;
        (last.sum(series, skipped) - first.sum(series, skipped)) / (last.0 - first.0).as_secs_f64()
    }

    fn log_reads(&self) -> f64 {
        let sum = |series| self.readings[2].sum(series, 0);
        sum("chancery_records_read_bytes_total") / sum("chancery_records_bytes_total")
    }
}

/// Runs the workload at each cluster size, and writes the report. Returns whether all counts are
/// within their bounds.
pub fn compare(out: &Path) -> bool {
    // Each cluster gets its own Tokio runtime, because dropping the runtime stops that cluster's
    // clients.
    let mut all = SIZES.map(|size| run(&runtime(), count(size)));
    all.reverse();
    let [small, _, large] = &all;
    let ratio = |name, meaning, bound, value| Ratio::of(name, meaning, AtMost(bound), [value]);
    let ratios = [
        ratio(
            "peer_bytes_growth",
            "peer bytes for a call with 25 nodes / with 3",
            2.0,
            large.per_call(SENT, 0) / small.per_call(SENT, 0),
        ),
        ratio(
            "replica_received_per_sent",
            "bytes that calls make read replicas receive / send",
            0.25,
            large.per_call(RECEIVED, VOTERS) / large.per_call(SENT, VOTERS),
        ),
        ratio(
            "replica_rows_merged",
            "rows of activity that read replicas merge for a call",
            0.001,
            large.per_call(MERGED, VOTERS),
        ),
        ratio(
            "log_read_per_written",
            "bytes read from open segments of the issuance log / written",
            1.1,
            all.iter().map(Counts::log_reads).fold(0.0, f64::max),
        ),
        ratio(
            "client_handshakes",
            "TLS handshakes of a new client of 25 nodes",
            10.0,
            large.handshakes,
        ),
    ];
    let page = format!(
        "# make bench NAME=counts\n\n{}\n{}",
        rows(&all),
        table(&ratios)
    );
    println!("\n{page}");
    fs::write(out.join("counts.md"), page).unwrap();
    ratios.iter().all(|ratio| ratio.is_met)
}

async fn count(size: usize) -> Counts {
    println!("{size} nodes");
    let cluster = start_nodes(size, 100).await;
    let load = Load::new(&cluster, Mix::Varied).await;
    let accepted = || Reading::of(&cluster).sum("chancery_connections_accepted_total", 0);
    let accepted_before = accepted();
    load.grow(&cluster, AGENTS).await;
    sleep(DRAIN).await;
    let handshakes = (accepted() - accepted_before) / AGENTS as f64;
    println!("  connected {AGENTS} agents, with {handshakes:.1} handshakes each");

    let idle = Reading::of(&cluster);
    sleep(IDLE).await;
    let before = Reading::of(&cluster);
    load.take();
    let minting = until("the calls were made", async || {
        load.has_minted(CALLS).then_some(())
    });
    load.paced(RATE, minting).await;
    until("every call was stored", async || {
        load.has_recorded_all().then_some(())
    })
    .await;
    sleep(DRAIN).await;
    let (after, tally) = (Reading::of(&cluster), load.take());
    assert_eq!(tally.last_error, None);
    let operator = cluster.operator_at(size - 1);
    until("the totals had each model call once", async || {
        (counted_model_calls(&operator).await? == tally.model_calls).then_some(())
    })
    .await;
    Counts {
        handshakes,
        calls: tally.records as f64,
        readings: [idle, before, after],
    }
}

fn rows(all: &[Counts]) -> String {
    let mut text = "| Nodes | 3 | 9 | 25 |\n|---|---|---|---|\n".to_owned();
    let mut row = |name: &str, decimals: usize, figure: &dyn Fn(&Counts) -> f64| {
        let cells = Vec::from_iter(
            all.iter()
                .map(|it| format!("{:.decimals$}", figure(it) + 0.0)),
        );
        writeln!(text, "| {name} | {} |", cells.join(" | ")).unwrap();
    };
    let requests = "chancery_peer_requests_total";
    row("Peer bytes for a call", 0, &|it| it.per_call(SENT, 0));
    row("Those that read replicas receive", 0, &|it| {
        it.per_call(RECEIVED, VOTERS)
    });
    row("Peer requests for 1,000 calls", 0, &|it| {
        1e3 * it.per_call(requests, 0)
    });
    row("Rows merged for a call", 2, &|it| it.per_call(MERGED, 0));
    row("Those on read replicas", 2, &|it| {
        it.per_call(MERGED, VOTERS)
    });
    row(
        "Issuance log bytes read and hashed ÷ written",
        2,
        &Counts::log_reads,
    );
    row("Handshakes of a new client", 1, &|it| it.handshakes);
    row("Idle peer traffic, KB a second", 0, &|it| {
        it.idle_rate(SENT, 0) / 1e3
    });
    row("Idle peer requests a second", 0, &|it| {
        it.idle_rate(requests, 0)
    });
    text
}
