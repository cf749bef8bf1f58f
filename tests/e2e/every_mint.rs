//! Every mint has a record: the tokens that the clients of a real process received are compared
//! with the output of `chancery records`.

use std::{
    collections::HashSet,
    fs,
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use chancery_client::Client;
use chancery_credential::TokenId;
use chancery_tests::{
    agent::{Agent, mint_request},
    chancery::{binary, json, run},
    cluster::Cluster,
    node::Node,
};
use serde::Deserialize;
use serde_json::Value;
use tokio::{
    sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
    task::JoinSet,
};

const AGENTS: usize = 8;
/// The number of pending requests on a stream.
const BATCH: usize = 64;
/// The environment variable with the number of mints for the ignored test.
const MINTS: &str = "CHANCERY_MINTS";

/// The part of a record that this test reads from the output of `records find`.
#[derive(Deserialize)]
struct Line {
    token_id: String,
}

/// Mints over one stream until it has `most` tokens or the stream ends, and sends the id of each to
/// `received`.
async fn mint_over_stream(client: Client, most: usize, received: UnboundedSender<TokenId>) {
    let mut stream = client.mint_stream().await.unwrap();
    let mut left = most;
    while left > 0 {
        let batch = left.min(BATCH);
        for _ in 0..batch {
            if stream.send(mint_request()).await.is_err() {
                return;
            }
        }
        for _ in 0..batch {
            let Ok((_, answer)) = stream.receive().await else {
                return;
            };
            received
                .send(answer.unwrap().token_id.parse().unwrap())
                .unwrap();
        }
        left -= batch;
    }
}

/// Starts to mint for all agents at once. Returns the tasks, and the ids that they receive.
fn begin(
    cluster: &Cluster,
    agents: &[Agent],
    each: usize,
) -> (JoinSet<()>, UnboundedReceiver<TokenId>) {
    let (sender, ids) = unbounded_channel();
    let mut minting = JoinSet::new();
    for agent in agents {
        minting.spawn(mint_over_stream(
            agent.at(cluster, &[0]),
            each,
            sender.clone(),
        ));
    }
    (minting, ids)
}

/// The ids that `records find` returns, each once. They are stored as 16 bytes each, because there
/// may be millions.
fn found(node: &Node, filters: &[&str]) -> HashSet<TokenId> {
    let mut find = Command::new(binary())
        .args(["records", "find", "--output", "json", "--data-dir"])
        .arg(node.directory())
        .args(filters)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut found: HashSet<TokenId> = HashSet::new();
    for line in BufReader::new(find.stdout.take().unwrap()).lines() {
        let line: Line = serde_json::from_str(&line.unwrap()).unwrap();
        let id = line.token_id.parse().unwrap();
        assert!(found.insert(id), "{id} twice");
    }
    assert!(find.wait().unwrap().success());
    found
}

/// The report of `records verify`, which has to find all records intact.
fn verified(node: &Node) -> Value {
    let directory = node.directory();
    let path = directory.to_str().unwrap();
    let report = json(&directory, &["records", "verify", "--data-dir", path]);
    assert_eq!(report["intact"], true, "{report}");
    report
}

/// Flips a bit in the middle of a node's oldest segment, which is compressed by now or soon.
fn flip_a_bit(node: &Node) {
    let flipped = |mut bytes: Vec<u8>| {
        let middle = bytes.len() / 2;
        bytes[middle] ^= 8;
        bytes
    };
    let segment = node.directory().join("records/00000000000000000001.seg");
    // An interrupted compression leaves both files, and readers take the uncompressed one.
    if let Ok(bytes) = fs::read(&segment) {
        return fs::write(segment, flipped(bytes)).unwrap();
    }
    // Some bits of a compressed file do not affect its contents, so flip one of the contents.
    let compressed = segment.with_extension("seg.zst");
    let bytes = zstd::decode_all(fs::File::open(&compressed).unwrap()).unwrap();
    let bytes = zstd::bulk::compress(&flipped(bytes), 1).unwrap();
    fs::write(compressed, bytes).unwrap();
}

/// Prints a count and its rate since `began`. Returns the current time.
fn print_rate(what: &str, count: usize, began: Instant) -> Instant {
    let took = began.elapsed().max(Duration::from_millis(1));
    let each_second = count as f64 / took.as_secs_f64();
    println!("{what}: {count} in {took:.1?}, {each_second:.0} a second");
    Instant::now()
}

/// Checks the issuance log against `mints` received tokens: exactly after a clean stop, and up to
/// the reported gap after `kill -9`. Then checks that a flipped bit is detected.
async fn compare_records(mints: usize) {
    let mut cluster = Cluster::of(1).await;
    let mut agents = Vec::new();
    for number in 0..AGENTS {
        agents.push(Agent::register(&cluster, &format!("agent-{number}")).await);
    }
    let mut began = Instant::now();

    // Without a crash there is exactly one record for each token.
    let (minting, mut ids) = begin(&cluster, &agents, mints * 3 / 4 / AGENTS);
    minting.join_all().await;
    let mut received = HashSet::new();
    while let Some(id) = ids.recv().await {
        assert!(received.insert(id), "{id} was received twice");
    }
    began = print_rate("tokens that were received", received.len(), began);
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let report = verified(&cluster.nodes[0]);
    began = print_rate("records that were verified", received.len(), began);
    assert_eq!(report["records"], received.len());
    assert_eq!(report["gaps"], Value::Array(Vec::new()));
    assert!(found(&cluster.nodes[0], &[]) == received, "each is found");
    began = print_rate("records that were found", received.len(), began);
    let of_one = found(&cluster.nodes[0], &["--agent", &agents[3].id]);
    assert_eq!(of_one.len(), received.len() / AGENTS);
    print_rate("records of one agent that were found", of_one.len(), began);

    // After `kill -9` at most as many records are missing as the gap says.
    cluster.start(0).await;
    let began = Instant::now();
    let before = received.len();
    let (minting, mut ids) = begin(&cluster, &agents, usize::MAX);
    while received.len() < mints {
        received.insert(ids.recv().await.unwrap());
    }
    cluster.nodes[0].kill();
    minting.join_all().await;
    while let Some(id) = ids.recv().await {
        received.insert(id);
    }
    let began = print_rate("tokens up to a kill", received.len() - before, began);
    cluster.start(0).await;
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let report = verified(&cluster.nodes[0]);
    let gaps = report["gaps"].as_array().unwrap();
    let [gap] = &gaps[..] else {
        panic!("{report}");
    };
    assert_eq!(gap["cause"], "crash");
    let found = found(&cluster.nodes[0], &[]);
    assert_eq!(report["records"], found.len());
    let missing = received.difference(&found).count();
    let unanswered = found.difference(&received).count();
    print_rate("tokens that were received in all", received.len(), began);
    println!(
        "{} records; {missing} missing, and the gap says at most {}; {unanswered} of mints \
         without an answer",
        found.len(),
        gap["records"]
    );
    assert!(missing as u64 <= gap["records"].as_u64().unwrap(), "{gap}");
    // The mints that were pending when the process was killed.
    assert!(unanswered <= AGENTS * BATCH, "{unanswered}");

    // One flipped bit is found.
    flip_a_bit(&cluster.nodes[0]);
    let output = run(
        &cluster.nodes[0].directory(),
        &["records", "verify", "records"],
    );
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(
        stderr.contains("[CHAIN_BROKEN]") && stderr.contains("segment 1, byte "),
        "{stderr}"
    );
    println!("a flipped bit: {}", stderr.trim());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn each_of_4000_mints_is_in_the_issuance_log_or_in_a_reported_gap() {
    compare_records(4_000).await;
}

/// To run only this test and see its figures: `cargo test --workspace --test e2e a_million_mints --
/// --ignored --nocapture`. `CHANCERY_MINTS` sets another number.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes and half a gigabyte: make test-scale"]
async fn each_of_a_million_mints_has_a_record() {
    let mints = std::env::var(MINTS).map_or(1_000_000, |mints| mints.parse().unwrap());
    compare_records(mints).await;
}
