//! Kills the leader under load, measures how long it takes until a write succeeds again, and checks
//! that no mint failed.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use chancery_client::{Client, meta, v1};
use serde_json::Value;

use crate::{
    Outcome,
    agent::{AUDIENCE, CERTIFICATE},
    chancery::{Chancery, number},
    cluster::{Cluster, client},
    load::{Load, Report, Sample},
    say,
};

/// How long the load runs before the leader is killed, and again after writes have resumed.
const MARGIN: Duration = Duration::from_secs(2);
const POLL_EVERY: Duration = Duration::from_millis(10);
/// The lowest rate of mints that the load has to reach at each node, per second.
const PROMISED_RATE: f64 = 100.0;

/// Kills the leader under load, and checks that a new one is elected and that no mint fails.
pub async fn run(chancery: &Chancery, cluster: &mut Cluster) -> Outcome<()> {
    let before = cluster.status_of(1).await?;
    let (leader, term) = (before.leader, before.term);
    let survivors: Vec<_> = cluster
        .nodes
        .iter()
        .filter(|node| node.number != leader)
        .map(|node| node.api.clone())
        .collect();
    let operator = client(chancery, &survivors, "profile")?;

    let load = Load::begin(chancery, cluster)?;
    let began = Instant::now();
    tokio::time::sleep(MARGIN).await;
    let killed_after = began.elapsed();
    let process = cluster.kill(leader)?;
    let killed = Instant::now();
    say::result(format!(
        "{} into the load: SIGKILL to process {process}, node {leader}, leader of term {term}",
        say::s(killed_after)
    ));

    write(&operator).await?;
    let outage = killed.elapsed();
    let successor = status_after_election(cluster, leader).await?;
    say::result(format!(
        "node {} is the leader in term {}; the first write was answered {} after the kill",
        successor.leader,
        successor.term,
        say::s(outage)
    ));
    tokio::time::sleep(MARGIN).await;
    let report = load.end().await?;
    say::result(format!("the load lasted {}", say::s(report.lasted)));
    if successor.leader == leader || successor.term <= term {
        return Err(
            format!("node {leader} was killed, but is still reported as the leader").into(),
        );
    }

    let issuers = nodes_of_issuers(chancery).await?;
    print(&report, &issuers, leader, killed);
    check(&report, cluster, leader)?;
    verify_last_of_killed(chancery, cluster, &report, &issuers, leader, killed).await
}

/// Adds an owner, which needs a leader. The SDK retries with one request id until its deadline.
async fn write(operator: &Client) -> Outcome<()> {
    let request = v1::AddOwnerRequest {
        meta: meta("the first write after the kill")?,
        name: "after-the-kill".to_owned(),
        description: String::new(),
        ..Default::default()
    };
    operator.add_owner(request).await?;
    Ok(())
}

/// Polls a surviving node until it knows the new leader or `MARGIN` passes. Returns its status.
async fn status_after_election(cluster: &Cluster, killed: u64) -> Outcome<v1::StatusResponse> {
    let survivor = cluster.running().next().ok_or("no node survived")?.number;
    let deadline = Instant::now() + MARGIN;
    loop {
        let status = cluster.status_of(survivor).await?;
        if (status.leader != 0 && status.leader != killed) || Instant::now() > deadline {
            return Ok(status);
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// Maps each signing key's number to its node.
async fn nodes_of_issuers(chancery: &Chancery) -> Outcome<BTreeMap<u32, u64>> {
    let issuers = chancery.run(&["epoch", "show"]).await?;
    let issuers = issuers.as_array().cloned().unwrap_or_default();
    let entry = |issuer: &Value| {
        u32::try_from(number(issuer, "/number"))
            .ok()
            .map(|n| (n, number(issuer, "/node")))
    };
    Ok(issuers.iter().filter_map(entry).collect())
}

fn print(report: &Report, issuers: &BTreeMap<u32, u64>, killed_node: u64, killed: Instant) {
    say::result(format!(
        "{:>10} {:>9} {:>10} {:>12} {:>8} {:>13} {:>9} {:>9} {:>9}",
        "offered to",
        "attempts",
        "offered/s",
        "first tries",
        "retries",
        "failed after",
        "p50",
        "p99",
        "slowest"
    ));
    say::result(format!(
        "{:>10} {:>9} {:>10} {:>12} {:>8} {:>13} {:>9} {:>9} {:>9}",
        "", "", "", "that failed", "", "all retries", "", "", ""
    ));
    for node in report.nodes() {
        let results = report.results_of(node);
        say::result(format!(
            "{:>10} {:>9} {:>10.1} {:>12} {:>8} {:>13} {:>9} {:>9} {:>9}",
            format!("node {node}"),
            results.attempts,
            results.rate,
            results.failed_first_tries,
            results.retries,
            results.failures,
            say::ms(results.p50),
            say::ms(results.p99),
            say::ms(results.slowest),
        ));
    }
    let redirected = report
        .samples
        .iter()
        .filter(|s| s.offered_to == killed_node && s.due > killed);
    let mut minted_by = BTreeMap::<u64, u64>::new();
    for sample in redirected {
        let by = sample
            .issuer()
            .and_then(|issuer| issuers.get(&issuer))
            .copied()
            .unwrap_or(0);
        *minted_by.entry(by).or_default() += 1;
    }
    let counts: Vec<_> = minted_by
        .iter()
        .map(|(node, n)| format!("{n} by node {node}"))
        .collect();
    say::result(format!(
        "mints addressed to node {killed_node} after the kill were served: {}",
        counts.join(", ")
    ));
}

/// Mint counts and latencies of the clients that prefer one node.
struct NodeResults {
    attempts: usize,
    rate: f64,
    failed_first_tries: u64,
    retries: u64,
    failures: usize,
    p50: Duration,
    p99: Duration,
    slowest: Duration,
}

impl Report {
    fn nodes(&self) -> Vec<u64> {
        let mut nodes: Vec<_> = self.statistics.iter().map(|(node, _)| *node).collect();
        nodes.dedup();
        nodes
    }

    fn results_of(&self, node: u64) -> NodeResults {
        let samples: Vec<&Sample> = self
            .samples
            .iter()
            .filter(|sample| sample.offered_to == node)
            .collect();
        let counted = self.statistics.iter().filter(|(number, _)| *number == node);
        let (failed_first_tries, retries) = counted.fold((0, 0), |(failed, retries), (_, s)| {
            (failed + s.failed_first_tries, retries + s.retries)
        });
        let mut took: Vec<_> = samples.iter().map(|sample| sample.took).collect();
        took.sort_unstable();
        let at = |share: f64| {
            let position = (took.len().saturating_sub(1) as f64 * share) as usize;
            took.get(position).copied().unwrap_or_default()
        };
        NodeResults {
            attempts: samples.len(),
            rate: samples.len() as f64 / self.lasted.as_secs_f64(),
            failed_first_tries,
            retries,
            failures: samples
                .iter()
                .filter(|sample| sample.outcome.is_err())
                .count(),
            p50: at(0.50),
            p99: at(0.99),
            slowest: at(1.0),
        }
    }
}

fn check(report: &Report, cluster: &Cluster, killed_node: u64) -> Outcome<()> {
    for node in &cluster.nodes {
        let results = report.results_of(node.number);
        if results.rate < PROMISED_RATE {
            return Err(format!(
                "only {:.1} mints a second were sent to node {}",
                results.rate, node.number
            )
            .into());
        }
    }
    let failed = report
        .samples
        .iter()
        .filter_map(|sample| sample.outcome.as_ref().err());
    let failed: Vec<_> = failed.collect();
    if let Some(first) = failed.first() {
        return Err(format!(
            "{} mints failed after all retries; the first: {first}",
            failed.len()
        )
        .into());
    }
    if report.results_of(killed_node).failed_first_tries == 0 {
        return Err("no caller of the killed node noticed the kill".into());
    }
    let calls: u64 = report
        .statistics
        .iter()
        .map(|(_, counted)| counted.calls)
        .sum();
    if calls != report.samples.len() as u64 {
        return Err(format!(
            "{calls} calls were started, but {} finished",
            report.samples.len()
        )
        .into());
    }
    say::result(format!("{calls} mints offered, 0 failed"));
    Ok(())
}

/// Verifies the last token of the killed node: it stays valid although its signing key's process
/// has ended.
async fn verify_last_of_killed(
    chancery: &Chancery,
    cluster: &Cluster,
    report: &Report,
    issuers: &BTreeMap<u32, u64>,
    killed_node: u64,
    killed: Instant,
) -> Outcome<()> {
    let is_by_killed = |sample: &&Sample| {
        sample.issuer().and_then(|issuer| issuers.get(&issuer)) == Some(&killed_node)
    };
    let last = report
        .samples
        .iter()
        .filter(is_by_killed)
        .max_by_key(|sample| sample.due);
    let last = last.ok_or("the killed node had minted nothing")?;
    let minted = last.outcome.as_ref().map_err(Clone::clone)?;
    std::fs::write(chancery.directory().join("last.token"), &minted.token)?;
    say::result(format!(
        "node {killed_node} minted {} {} before it was killed:",
        minted.token_id,
        say::ms(killed.saturating_duration_since(last.due))
    ));
    for node in cluster.running() {
        chancery
            .run(&[
                "token",
                "verify",
                "last.token",
                "--endpoint",
                &node.api,
                "--audience",
                AUDIENCE,
                "--certificate",
                CERTIFICATE,
                "--at-least-as-fresh",
                &minted.consistency_token,
            ])
            .await?;
        say::result(format!("node {}: valid", node.number));
    }
    Ok(())
}
