//! Every mint of a real node leaves a record, which auditors read with `chancery records`.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsString,
    fs::{self, File},
    io::{Read, Write},
    net::TcpStream,
    path::{Path, PathBuf},
    process::Command,
};

use chancery_client::Client;
use chancery_credential::TokenId;
use chancery_testing::skip;
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint, mint_request},
    chancery::{json, run},
    cluster::Cluster,
    node::Node,
    until::until,
};
use serde_json::Value;

/// The report of `records verify` for a node, which may be running.
fn verified(node: &Node) -> Value {
    let directory = node.directory();
    let arguments = ["records", "verify", "--data-dir", path(&directory)];
    json(&directory, &arguments)
}

/// The token ids that `records find` returns.
fn found(node: &Node, filters: &[&str]) -> BTreeSet<String> {
    let records = lines(node, filters);
    let ids = records.iter().map(|record| text(record, "token_id"));
    let found: BTreeSet<String> = ids.collect();
    assert_eq!(found.len(), records.len(), "each once");
    found
}

fn lines(node: &Node, filters: &[&str]) -> Vec<Value> {
    let directory = node.directory();
    let find = ["records", "find", "--data-dir", path(&directory)];
    let arguments = [&find[..], filters, &["--output", "json"]].concat();
    let output = run(&directory, &arguments);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{filters:?}: {stderr}");
    let text = String::from_utf8(output.stdout).unwrap();
    let lines = text.lines().map(|line| serde_json::from_str(line).unwrap());
    lines.collect()
}

fn text(value: &Value, member: &str) -> String {
    value[member].as_str().unwrap().to_owned()
}

fn path(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Mints over a stream until a mint is refused, or `count` tokens are minted. Returns their ids,
/// and the reason of the refusal.
async fn mint_over_stream(client: &Client, count: u64) -> (Vec<String>, Option<String>) {
    let mut stream = client.mint_stream().await.unwrap();
    let mut minted = Vec::new();
    for _ in 0..count {
        stream.send(mint_request()).await.unwrap();
        match stream.receive().await.unwrap().1 {
            Ok(token) => minted.push(token.token_id),
            Err(refusal) => return (minted, Some(refusal.reason)),
        }
    }
    (minted, None)
}

/// The number of the signing key that signed a token.
fn issuer(token_id: &str) -> u32 {
    token_id.parse::<TokenId>().unwrap().issuer().0
}

/// Whether an issuance log gap lists `issuer` among its affected signing keys.
fn names(gap: &Value, issuer: u32) -> bool {
    let issuers = gap["issuers"].as_array().unwrap();
    issuers.iter().any(|named| *named == issuer)
}

/// Three agents mint at one node, by single calls and over streams; then it stops.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_crash_every_token_has_exactly_one_record() {
    let mut cluster = Cluster::of(1).await;
    let mut tokens: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut minting = Vec::new();
    for (number, owner) in ["payments", "payments", "travel"].into_iter().enumerate() {
        let agent = Agent::register_for(&cluster, &format!("agent-{number}"), owner).await;
        let client = agent.at(&cluster, &[0]);
        minting.push(tokio::spawn(async move {
            let (mut minted, refused) = mint_over_stream(&client, 400).await;
            assert_eq!(refused, None);
            for _ in 0..100 {
                minted.push(mint(&client).await.unwrap().token_id);
            }
            (agent.id.clone(), minted)
        }));
    }
    let mut one = None;
    for task in minting {
        let (agent, minted) = task.await.unwrap();
        one = minted.last().cloned();
        tokens.insert(agent, minted.into_iter().collect());
    }
    let all: BTreeSet<String> = tokens.values().flatten().cloned().collect();
    assert_eq!(all.len(), 1_500);

    // The records can be read while the node runs.
    until("all records were in the file", || async {
        (verified(&cluster.nodes[0])["records"] == 1_500).then_some(())
    })
    .await;
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let node = &cluster.nodes[0];
    let report = verified(node);
    assert_eq!(report["intact"], true, "{report}");
    assert_eq!(report["records"], 1_500, "{report}");
    assert_eq!(report["gaps"], Value::Array(Vec::new()));
    assert_eq!(report["segments"][0]["ends"], "closed");
    assert_eq!(found(node, &[]), all);

    for (agent, ids) in &tokens {
        assert_eq!(found(node, &["--agent", agent]), *ids);
        let (_, name) = agent.rsplit_once('/').unwrap();
        assert_eq!(found(node, &["--agent", name]), *ids);
    }
    let agents: Vec<&String> = tokens.keys().collect();
    let of_payments: BTreeSet<String> = tokens[agents[0]]
        .union(&tokens[agents[1]])
        .cloned()
        .collect();
    assert_eq!(found(node, &["--owner", "payments"]), of_payments);
    let both = ["--owner", "payments", "--agent", agents[2]];
    assert!(found(node, &both).is_empty(), "all filters have to hold");
    assert_eq!(found(node, &["--audience", AUDIENCE]), all);
    assert!(found(node, &["--audience", "https://other.example/v1"]).is_empty());
    assert_eq!(found(node, &["--since", "1h"]), all);
    assert!(found(node, &["--until", "1h"]).is_empty());
    let one = one.unwrap();
    let [record] = &lines(node, &["--token-id", &one])[..] else {
        panic!("there is one record of {}", one);
    };
    assert_eq!(text(record, "subject"), *agents[2]);
    assert_eq!(record["owners"], serde_json::json!(["travel"]));
    assert_eq!(record["bound"], true);
    assert_eq!(record["node"], 1);

    // The human-readable table shows the same.
    let table = run(
        &node.directory(),
        &["records", "find", "records", "--token-id", &one],
    );
    let table = String::from_utf8(table.stdout).unwrap();
    assert!(table.contains(&one) && table.contains("travel"), "{table}");

    let segment = node.directory().join("records/00000000000000000001.seg");
    let mut bytes = fs::read(&segment).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 4;
    fs::write(&segment, &bytes).unwrap();
    for command in ["verify", "find"] {
        let output = run(&node.directory(), &["records", command, "records"]);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(
            stderr.contains("[CHAIN_BROKEN]") && stderr.contains("segment 1, byte "),
            "{stderr}"
        );
    }
}

/// The node is killed under load, twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_kill_a_gap_covers_the_missing_records_and_names_their_signing_key() {
    let mut cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "killed").await;
    let mut minted_ids: Vec<(u64, String)> = Vec::new();
    for _ in 0..2 {
        let client = agent.at(&cluster, &[0]);
        let (sender, mut ids) = tokio::sync::mpsc::unbounded_channel();
        let minting = tokio::spawn(async move {
            let mut stream = client.mint_stream().await.unwrap();
            loop {
                // So that several mints are pending when the process is killed.
                for _ in 0..8 {
                    if stream.send(mint_request()).await.is_err() {
                        return;
                    }
                }
                for _ in 0..8 {
                    let Ok((_, answer)) = stream.receive().await else {
                        return;
                    };
                    sender.send((now_ms(), answer.unwrap().token_id)).unwrap();
                }
            }
        });
        let before = minted_ids.len();
        while minted_ids.len() < before + 500 {
            minted_ids.push(ids.recv().await.unwrap());
        }
        cluster.nodes[0].kill();
        minting.await.unwrap();
        while let Some(last) = ids.recv().await {
            minted_ids.push(last);
        }
        cluster.start(0).await;
    }
    assert_eq!(cluster.nodes[0].stop(), Some(0));

    let node = &cluster.nodes[0];
    let report = verified(node);
    assert_eq!(report["intact"], true, "{report}");
    let gaps = report["gaps"].as_array().unwrap();
    assert_eq!(gaps.len(), 2, "{report}");
    let found = found(node, &[]);
    let missing = minted_ids.iter().filter(|(_, id)| !found.contains(id));
    let missing: Vec<_> = missing.collect();
    for (answered_ms, id) in &missing {
        let gap = gaps.iter().find(|gap| names(gap, issuer(id)));
        let gap = gap.unwrap_or_else(|| panic!("no gap names the issuer of {id}: {report}"));
        assert_eq!(gap["cause"], "crash");
        let [from_ms, to_ms] = ["from_ms", "to_ms"].map(|end| gap[end].as_u64().unwrap());
        let within = from_ms <= *answered_ms && *answered_ms <= to_ms;
        assert!(within, "{answered_ms}: {gap}");
    }
    let records = gaps.iter().map(|gap| gap["records"].as_u64().unwrap());
    assert!(missing.len() as u64 <= records.sum());
    // A gap names the signing key even if no record was lost.
    for (gap, (_, id)) in gaps
        .iter()
        .zip([&minted_ids[0], &minted_ids[minted_ids.len() - 1]])
    {
        assert!(names(gap, issuer(id)), "{id}: {gap}");
    }
}

fn now_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    u64::try_from(since.unwrap().as_millis()).unwrap()
}

/// A small disk for a node's records, which is unmounted when this is dropped.
struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a 128 KiB tmpfs at `at`. Without permission, reports a skipped test and returns
    /// `None`.
    fn mount(at: PathBuf) -> Option<Self> {
        let options = [
            "-t",
            "tmpfs",
            "-o",
            "size=128k,mode=700",
            "tmpfs",
            path(&at),
        ];
        let mounted = Command::new("mount").args(options).output();
        let mounted = mounted.is_ok_and(|output| output.status.success());
        if !mounted {
            skip("no permission to mount a small disk");
        }
        mounted.then_some(Self(at))
    }

    fn free_space(&self) {
        let options = ["-o", "remount,size=64m", path(&self.0)];
        let remounted = Command::new("mount").args(options).status().unwrap();
        assert!(remounted.success());
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount")
            .args(["--lazy", path(&self.0)])
            .status();
    }
}

/// The status and body of `GET path` on the admin port.
fn get(address: &str, path: &str) -> Option<(u16, String)> {
    let mut stream = TcpStream::connect(address).ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (head, body) = answer.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some((status, body.to_owned()))
}

/// The value of a metric without labels.
fn metric(node: &Node, name: &str) -> f64 {
    let (_, metrics) = get(&node.admin(), "/metrics").unwrap();
    let line = metrics
        .lines()
        .find_map(|line| line.strip_prefix(&format!("{name} ")));
    line.unwrap_or_else(|| panic!("{name}: {metrics}"))
        .parse()
        .unwrap()
}

/// The files of a directory.
fn contents(directory: &Path) -> Vec<(OsString, Vec<u8>)> {
    let files = fs::read_dir(directory).unwrap().map(Result::unwrap);
    files
        .map(|file| (file.file_name(), fs::read(file.path()).unwrap()))
        .collect()
}

/// A node whose records are on a small disk, and a client that mints there. `setting` is the value
/// of `--records-when-behind`.
async fn on_a_small_disk(setting: &str) -> Option<(Cluster, SmallDisk, Client)> {
    let flags = ["--jwks-max-age", "1s", "--records-when-behind", setting];
    let mut cluster = Cluster::create(&flags).await;
    let agent = Agent::register(&cluster, "busy").await;
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let records = cluster.nodes[0].directory().join("records");
    let previous = contents(&records);
    let disk = SmallDisk::mount(records.clone())?;
    for (name, bytes) in previous {
        fs::write(records.join(name), bytes).unwrap();
    }
    let configuration = cluster.nodes[0].configuration();
    let mut file = File::options().append(true).open(configuration).unwrap();
    writeln!(file, "[records]\nwaiting = 1024").unwrap();
    cluster.start(0).await;
    let client = agent.at(&cluster, &[0]);
    Some((cluster, disk, client))
}

async fn until_ready(node: &Node) {
    until("the node was ready again", || async {
        (get(&node.admin(), "/readyz")?.0 == 200).then_some(())
    })
    .await;
}

/// Asserts that the node reports, and has logged once, that its records are behind.
async fn assert_reports_records_behind(node: &Node) {
    let (status, body) = get(&node.admin(), "/readyz").unwrap();
    assert_eq!(status, 503);
    assert!(body.contains("records behind"), "{body}");
    assert_eq!(metric(node, "chancery_records_behind"), 1.0);
    let count = until("the node had logged it", || async {
        let log = fs::read_to_string(node.log()).unwrap();
        Some(log.matches("the issuance log cannot be written").count()).filter(|it| *it > 0)
    })
    .await;
    assert_eq!(count, 1, "once, not for every record");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_refuses_mints_until_space_is_freed() {
    let Some((mut cluster, disk, client)) = on_a_small_disk("refuse").await else {
        return;
    };
    let (mut minted_ids, refused) = mint_over_stream(&client, 100_000).await;
    assert_eq!(refused.as_deref(), Some("AUDIT_BEHIND"));
    until("the node reported that its records are behind", || async {
        let (_, body) = get(&cluster.nodes[0].admin(), "/readyz")?;
        body.contains("records behind").then_some(())
    })
    .await;
    assert_reports_records_behind(&cluster.nodes[0]).await;
    disk.free_space();
    until_ready(&cluster.nodes[0]).await;
    let (again, refused) = mint_over_stream(&client, 100).await;
    assert_eq!(refused, None, "without a restart");
    minted_ids.extend(again);
    assert_eq!(cluster.nodes[0].stop(), Some(0));

    let report = verified(&cluster.nodes[0]);
    assert_eq!(report["intact"], true, "{report}");
    assert_eq!(report["gaps"], Value::Array(Vec::new()), "{report}");
    assert_eq!(report["records"], minted_ids.len(), "{report}");
    assert_eq!(
        found(&cluster.nodes[0], &[]),
        minted_ids.into_iter().collect()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_drops_and_counts_issuance_records_if_so_configured() {
    let Some((mut cluster, disk, client)) = on_a_small_disk("drop").await else {
        return;
    };
    let (mut minted_ids, refused) = mint_over_stream(&client, 8_000).await;
    assert_eq!(refused, None);
    until("the node reported that its records are behind", || async {
        let (_, body) = get(&cluster.nodes[0].admin(), "/readyz")?;
        body.contains("records behind").then_some(())
    })
    .await;
    assert_reports_records_behind(&cluster.nodes[0]).await;
    disk.free_space();
    until_ready(&cluster.nodes[0]).await;
    let dropped = metric(&cluster.nodes[0], "chancery_records_dropped_total");
    let (again, refused) = mint_over_stream(&client, 100).await;
    assert_eq!(refused, None);
    minted_ids.extend(again);
    assert_eq!(cluster.nodes[0].stop(), Some(0));

    let node = &cluster.nodes[0];
    let report = verified(node);
    assert_eq!(report["intact"], true, "{report}");
    let gaps = report["gaps"].as_array().unwrap();
    let missing: u64 = gaps
        .iter()
        .map(|gap| gap["records"].as_u64().unwrap())
        .sum();
    assert!(
        missing > 0 && dropped == missing as f64,
        "{dropped}: {report}"
    );
    for gap in gaps {
        assert_eq!(
            (&gap["cause"], &gap["exact"]),
            (&Value::from("dropped"), &Value::from(true))
        );
        assert!(names(gap, issuer(&minted_ids[0])), "{gap}");
    }
    let records = report["records"].as_u64().unwrap();
    assert_eq!(records + missing, minted_ids.len() as u64, "{report}");
    let minted_ids: BTreeSet<String> = minted_ids.into_iter().collect();
    assert!(found(node, &[]).is_subset(&minted_ids));
}
