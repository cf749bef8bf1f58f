//! The export drill: `make drill NAME=export` runs `drill-export RECORDS CHECKER…`.
//!
//! The drill sends RECORDS call records to three nodes. It exports the call log while it kills the
//! exporter and the nodes. It then runs the command CHECKER, which compares the exported files in
//! `history` with `expected.json`. Finally, it measures how fast a new exporter exports the whole
//! log.

mod load;

use std::{
    fs::{self, File},
    io::Write as _,
    path::Path,
    process::Command,
    time::Instant,
};

use chancery_client::{
    Client, Idempotence,
    v1::{self, call_service_client::CallServiceClient},
};
use chancery_tests::{
    agent::{Agent, mint},
    cluster::{Cluster, long_retries},
    exporter::{Exporter, files},
    network::Network,
    node::Node,
    until::until,
};
use serde_json::json;
use tokio::task::JoinSet;

use crate::load::{BATCH, Load};

const BATCHES_IN_FLIGHT: usize = 9;
const MINTS: u64 = 100;
const MAX_MEMORY_MB: u64 = 256;

#[tokio::main]
async fn main() {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let [records, checker, options @ ..] = arguments.as_slice() else {
        panic!("usage: drill-export RECORDS CHECKER…");
    };
    let records: u64 = records.parse().expect("a number of records");
    let settings = ["--jwks-max-age", "1s"];
    let mut cluster = Cluster::create_on(Network::loopback(), &settings, lift_quota).await;
    for _ in 1..3 {
        let joined = cluster.join_as(lift_quota).await;
        cluster.promote(joined).await;
    }
    let agent = Agent::register(&cluster, "coder").await.at(&cluster, &[0]);
    for _ in 0..MINTS {
        mint(&agent).await.unwrap();
    }
    let load = export_under_faults(&mut cluster, records).await;
    let expected = json!({
        "calls": records,
        "duration_ms": load.duration_ms,
        "cost_nanodollars": load.cost_nanodollars,
        "mints": MINTS,
    });
    fs::write(cluster.path().join("expected.json"), expected.to_string()).unwrap();
    let checked = Command::new(checker)
        .args(options)
        .current_dir(cluster.path())
        .status();
    assert!(checked.unwrap().success(), "the export is wrong");
    fs::remove_dir_all(cluster.path().join("history")).unwrap();
    measure(&cluster, records).await;
}

/// One principal reports all calls, as fast as it can.
fn lift_quota(node: &mut Node) {
    let mut file = File::options()
        .append(true)
        .open(node.configuration())
        .unwrap();
    file.write_all(b"[calls]\nreporter_bytes_per_second = 1073741824\n")
        .unwrap();
}

/// Kills the exporter in each round, and a node in every other round.
async fn export_under_faults(cluster: &mut Cluster, records: u64) -> Load {
    let rounds = (records / 500_000).clamp(2, 20);
    let clients = [[0, 1, 2], [1, 2, 0], [2, 0, 1]]
        .map(|order| cluster.client(&order, Some(cluster.operator_identity()), long_retries()));
    let any_client = || &clients[fastrand::usize(..3)];
    let mut load = Load::new();
    for round in 1..=rounds {
        let exporter = Exporter::start(cluster, "history --interval 1s").await;
        let (first, end) = (load.calls, records * round / rounds);
        let victim = round.is_multiple_of(2).then_some((round / 2 % 3) as usize);
        let mut fault_at = Some(fastrand::u64(first..end));
        let mut sending = JoinSet::new();
        while load.calls < end {
            let batch = load.batch(BATCH.min(end - load.calls));
            if batch.sequence.is_multiple_of(50) {
                sending.spawn(send(any_client().clone(), batch.clone()));
            }
            sending.spawn(send(any_client().clone(), batch));
            let is_fault = fault_at.take_if(|at| *at < load.calls).is_some();
            if let Some(victim) = victim.filter(|_| is_fault) {
                cluster.nodes[victim].kill();
            }
            while sending.len() >= BATCHES_IN_FLIGHT {
                sending.join_next().await.unwrap().unwrap();
            }
        }
        sending.join_all().await;
        until("calls are exported", || async {
            (exporter.calls() > 0).then_some(())
        })
        .await;
        drop(exporter);
        if let Some(victim) = victim {
            cluster.start(victim).await;
        }
        println!("round {round} of {rounds}: {end} calls");
    }
    send(any_client().clone(), load.batch(0)).await;
    let finish = [
        "export",
        "history",
        "--once",
        "--timeout=1m",
        "--profile=profile",
    ];
    cluster.build.succeed(&cluster.path(), &finish);
    load
}

async fn send(client: Client, batch: v1::RecordCallsRequest) {
    let attempt = |channel| {
        let batch = batch.clone();
        async move { CallServiceClient::new(channel).record_calls(batch).await }
    };
    let response = client.call(Idempotence::Repeatable, attempt).await.unwrap();
    assert!(
        response.copies > 0 || batch.tokens.is_empty(),
        "no node stored a batch"
    );
}

/// The user and system time of a process. proc(5) counts them in hundredths of a second.
fn cpu_seconds(pid: u32) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields = stat.rsplit_once(") ").unwrap().1.split(' ');
    let ticks = fields.skip(11).take(2).map(|it| it.parse::<f64>().unwrap());
    ticks.sum::<f64>() / 100.0
}

/// The time includes the wait for the last commit, so the rate is a lower bound.
async fn measure(cluster: &Cluster, records: u64) {
    let began = Instant::now();
    let nodes_cpu = || -> f64 {
        cluster
            .nodes
            .iter()
            .filter_map(Node::pid)
            .map(cpu_seconds)
            .sum()
    };
    let nodes_before = nodes_cpu();
    let seconds = (records / 2_000_000).clamp(1, 5);
    let exporter = Exporter::start(cluster, &format!("measured --interval {seconds}s")).await;
    let mut exported = 0;
    while exported < records {
        let before = exported;
        let more = || async { Some(exporter.calls()).filter(|now| *now > before) };
        exported = until("more calls are exported", more).await;
    }
    assert_eq!(exported, records);
    let rate = records as f64 / began.elapsed().as_secs_f64();
    let memory_mb = exporter.peak_kib().unwrap() * 1_024 / 1_000_000;
    let [own_us, nodes_us] = [cpu_seconds(exporter.pid()), nodes_cpu() - nodes_before]
        .map(|seconds| seconds * 1e6 / records as f64);
    exporter.stop();
    let per_record = |directory: &Path| {
        let sizes = files(directory)
            .into_iter()
            .map(|it| fs::metadata(it).unwrap().len());
        sizes.sum::<u64>() as f64 / records as f64
    };
    let logs = cluster
        .nodes
        .iter()
        .map(|node| node.directory().join("calls"));
    let on_nodes: f64 = logs.map(|log| per_record(&log)).sum();
    let in_parquet = per_record(&cluster.path().join("measured/calls"));
    println!("records per second: {rate:.0} (twice the design load is 56000)");
    println!("CPU per record: {own_us:.1} µs in the exporter, {nodes_us:.1} µs on all nodes");
    println!("peak memory: {memory_mb} MB");
    println!("bytes per record: {in_parquet:.1} in Parquet, {on_nodes:.1} on all nodes together");
    assert!(memory_mb < MAX_MEMORY_MB);
}
