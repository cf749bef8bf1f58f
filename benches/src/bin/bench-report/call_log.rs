//! The call log of one node: ingest, a search among many calls, and memory and mints under a flood.

use std::{
    fs::{self, File},
    io::Write as _,
    pin::pin,
    time::{Duration, Instant},
};

use axum::body::Bytes;
use chancery_benches::{
    ratio::{Bound::AtMost, Ratio, median},
    resident::{cpu_time, resident_bytes},
};
use chancery_client::{Client, Idempotence, v1};
use chancery_credential::{SigningKeyNumber, TokenId};
use chancery_tests::{
    agent::{Agent, mint},
    calls::{batch, entry, list, now_ms, report},
    cluster::{Cluster, long_retries},
    network::Network,
    service::Service,
};
use futures::{StreamExt as _, stream};
use prost::Message;
use tonic_prost::ProstCodec;

const AGENTS: u64 = 10_000;
/// Records in a batch of almost 64 KiB.
const BATCH: u64 = 400;
/// Calls per aggregated record. At the design load, an agent makes about three in each report.
const CALLS_PER_COUNT: u32 = 3;
/// Call records per second during the flood: ten times the design load.
const FLOOD_PER_SECOND: u64 = 280_000;
/// The searched calls are spread over this period, which stays within the last hour.
const PERIOD_MS: u64 = 40 * 60_000;
const TOOLS: [&str; 4] = ["pay.send", "pay.read", "ledger.search", "ledger.balance"];

fn agent(number: u64) -> String {
    format!("spiffe://test.example/fleet/agent-{number}")
}

/// Builds a report with one record for each of 400 agents, so that an agent's records are scattered
/// across the log.
fn interleaved(sequence: u64, time_ms: u64, count: u32) -> v1::ReportCallsRequest {
    let record = |number: u64| {
        let who = number * 7_919 % AGENTS;
        // A new token every five minutes, whose id compresses as badly as a real one.
        let mut random = [0; 12];
        let mut state = who + time_ms / 300_000 * AGENTS + 1;
        for byte in &mut random {
            state = (state ^ (state >> 29)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            *byte = state.to_be_bytes()[0];
        }
        let token = TokenId::new(SigningKeyNumber(1), random).to_string();
        let mut entry = entry(&agent(who), &token, TOOLS[(number / 3 % 4) as usize]);
        entry.calls[0].time_ms = time_ms - number * 37 % 1_000;
        entry.calls[0].count = count;
        entry
    };
    let first = sequence * BATCH;
    batch(sequence, (first..first + BATCH).map(record).collect())
}

/// Sends the batches, four at a time.
async fn send(service: &Client, batches: impl Iterator<Item = v1::ReportCallsRequest>) {
    let store = async |batch| assert_eq!(report(service, &batch).await.unwrap().copies, 1);
    stream::iter(batches).for_each_concurrent(4, store).await;
}

/// A `ReportCallsRequest` with pre-encoded entries, so that the sender leaves most of the machine's
/// CPU to the node.
#[derive(Clone, Message)]
struct EncodedReport {
    #[prost(uint64, tag = "2")]
    sequence: u64,
    #[prost(uint64, tag = "3")]
    time_ms: u64,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    tokens: Vec<Bytes>,
}

/// Sends [`FLOOD_PER_SECOND`] records a second, or as many as the node stores. Returns that rate, and
/// the node's peak memory in each third of the time.
async fn flood(service: &Client, node: &str, first: u64, duration: Duration) -> (f64, [f64; 3]) {
    let entries = |number| interleaved(number, now_ms(), 1).tokens.into_iter();
    let encode = |number| {
        entries(number)
            .map(|it| it.encode_to_vec().into())
            .collect()
    };
    let batches: Vec<Vec<Bytes>> = (0..AGENTS / BATCH).map(encode).collect();
    let (began, count) = (
        Instant::now(),
        duration.as_secs() * FLOOD_PER_SECOND / BATCH,
    );
    let store = async |(number, tokens): (u64, &Vec<Bytes>)| {
        let due = began + duration.mul_f64(number as f64 / count as f64);
        tokio::time::sleep_until(due.into()).await;
        let send = |attempt| {
            let request = tonic::Request::new(EncodedReport {
                sequence: first + number,
                time_ms: now_ms(),
                tokens: tokens.clone(),
            });
            async move {
                let path = "/chancery.v1.CallService/ReportCalls".parse().unwrap();
                let mut grpc = tonic::client::Grpc::new(attempt);
                grpc.ready().await.unwrap();
                grpc.unary(request, path, ProstCodec::default()).await
            }
        };
        let response: v1::ReportCallsResponse =
            service.call(Idempotence::Repeatable, send).await.unwrap();
        assert_eq!(response.copies, 1);
        number
    };
    let numbered = (0..count).zip(batches.iter().cycle());
    let mut stored = pin!(stream::iter(numbered).map(store).buffer_unordered(16));
    let mut peaks = [0_f64; 3];
    while let Some(number) = stored.next().await {
        if number % 16 == 0 {
            let peak = &mut peaks[(3 * number / count) as usize];
            *peak = peak.max(resident_bytes(node));
        }
    }
    (
        (count * BATCH) as f64 / began.elapsed().as_secs_f64(),
        peaks,
    )
}

/// The median latency of mints, one a millisecond, in microseconds.
async fn mint_latency(agent: Client, duration: Duration) -> f64 {
    let (began, mut latencies) = (Instant::now(), Vec::new());
    while began.elapsed() < duration {
        let sent = Instant::now();
        mint(&agent).await.unwrap();
        latencies.push(sent.elapsed().as_secs_f64() * 1e6);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    median(latencies)
}

/// Fills a node's call log with `calls` records, and measures ingest, search and a report flood.
pub async fn with_calls(calls: u64) -> Vec<Ratio> {
    let cluster = Cluster::create_on(Network::loopback(), &[], |node| {
        let file = File::options().append(true).open(node.configuration());
        let unlimited = b"[calls]\nreporter_bytes_per_second = 1073741824\n";
        file.unwrap().write_all(unlimited).unwrap();
    })
    .await;
    let node = cluster.nodes[0].pid().unwrap().to_string();
    let service = Service::register(&cluster, "ledger").await.identity();
    let service = cluster.client(&[0], Some(service), long_retries());
    let minter = Agent::register(&cluster, "billing")
        .await
        .at(&cluster, &[0]);
    let cpu_us = || cpu_time(&node).as_secs_f64() * 1e6;

    // Every agent gets the same number of calls.
    let batches = calls.div_ceil(AGENTS).max(1) * (AGENTS / BATCH);
    let (start_ms, before) = (now_ms() - PERIOD_MS, cpu_us());
    let at = |sequence| start_ms + sequence * PERIOD_MS / batches;
    send(
        &service,
        (1..=batches).map(|batch_number| interleaved(batch_number, at(batch_number), 1)),
    )
    .await;
    let calls = batches * BATCH;
    let record_us = (cpu_us() - before) / calls as f64;
    let files = fs::read_dir(cluster.nodes[0].directory().join("calls")).unwrap();
    let bytes: u64 = files
        .filter_map(|entry| Some(entry.ok()?.metadata().ok()?.len()))
        .sum();

    let (operator, mut searches) = (cluster.operator(), Vec::new());
    for who in [17, 4_242, 9_001] {
        let request = v1::ListCallsRequest {
            principal: agent(who),
            page_size: 2_000,
            ..v1::ListCallsRequest::default()
        };
        let began = Instant::now();
        let found = list(&operator, request).await;
        searches.push(began.elapsed().as_secs_f64());
        assert_eq!(found.records.len() as u64, calls / AGENTS);
    }

    let (before, sequence) = (cpu_us(), batches + 1_000);
    let counted = (batches + 1..=sequence)
        .map(|batch_number| interleaved(batch_number, now_ms(), CALLS_PER_COUNT));
    send(&service, counted).await;
    let counted_us = (cpu_us() - before) / (1_000 * BATCH) as f64 / f64::from(CALLS_PER_COUNT);

    let third = Duration::from_secs(if calls < 10_000_000 { 3 } else { 10 });
    let quiet_us = mint_latency(minter.clone(), third).await;
    let minting = tokio::spawn(mint_latency(minter, 3 * third));
    let (reached, peaks) = flood(&service, &node, sequence + 1, 3 * third).await;
    let flooded_us = minting.await.unwrap();

    println!(
        "{calls} calls in {} MiB; {record_us:.2} µs a record, {counted_us:.2} µs a counted call; \
         searches took {searches:.3?} s\n\
         flood of {reached:.0} records a second: peak memory {:.0?} MiB in its thirds; median \
         mint {flooded_us:.0} µs, and {quiet_us:.0} µs without it",
        bytes >> 20,
        peaks.map(|peak| peak / f64::from(1 << 20)),
    );
    let ratio = |name, meaning, most, value| Ratio::of(name, meaning, AtMost(most), [value]);
    vec![
        ratio(
            "call_counted",
            "a node's CPU for a counted call ÷ 2 µs",
            1.0,
            counted_us / 2.0,
        ),
        ratio(
            "call_record",
            "a node's CPU for an individual record ÷ 5 µs",
            1.0,
            record_us / 5.0,
        ),
        ratio(
            "call_search",
            "listing one agent's calls of an hour ÷ 1 s",
            1.0,
            median(searches),
        ),
        ratio(
            "call_flood_rate",
            "280,000 records a second, ten times the design load ÷ the rate that the node stored",
            1.01,
            FLOOD_PER_SECOND as f64 / reached,
        ),
        ratio(
            "call_flood_memory",
            "peak memory in the last third of a flood of reports ÷ in the second",
            1.1,
            peaks[2] / peaks[1],
        ),
        ratio(
            "call_flood_mint",
            "median mint latency during a flood of reports ÷ without",
            2.0,
            flooded_us / quiet_us,
        ),
    ]
}
