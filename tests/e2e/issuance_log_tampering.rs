//! Tampering with a node's issuance log that the files' own hash chain cannot reveal.

use std::{fs, path::Path};

use chancery_tests::{
    agent::{Agent, mint},
    chancery::{json, run, succeed},
    cluster::Cluster,
    node::Node,
};
use serde_json::{Value, json as object};

/// Runs `records verify --log` on a node's files. Returns the JSON report and stderr.
fn verify_against_log(cluster: &Cluster, node: &Node) -> (Value, String) {
    let directory = node.directory();
    let directory = directory.to_str().unwrap();
    let verify = ["records", "verify", "--data-dir", directory, "--log"];
    let options = ["--profile", "profile", "--output", "json"];
    let output = run(&cluster.path(), &[&verify[..], &options].concat());
    let said = String::from_utf8(output.stderr).unwrap();
    let report = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{said}"));
    (report, said)
}

/// Whether the issuance log's files verify by themselves, without the replicated log.
fn is_intact(directory: &Path) -> bool {
    json(directory, &["records", "verify", "records"])["intact"] == true
}

/// An attacker with a stopped node's disk first truncates its issuance log, and then replaces it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rewritten_issuance_log_is_detected_against_the_replicated_log() {
    let mut cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "billing").await;
    let third = agent.at(&cluster, &[2]);
    for _ in 0..20 {
        mint(&third).await.unwrap();
    }
    assert_eq!(cluster.nodes[2].stop(), Some(0));
    let node = &cluster.nodes[2];
    let (report, said) = verify_against_log(&cluster, node);
    assert_eq!(report["intact"], true, "{said}");
    assert!(report["heads_found"].as_u64() >= Some(1), "{report}");

    // Truncate the issuance log so that it looks like that of a crashed node.
    let directory = node.directory();
    let last = report["segments"].as_array().unwrap().len();
    let last = directory.join(format!("records/{last:020}.seg"));
    let sound = fs::read(&last).unwrap();
    let length = u32::from_be_bytes([0, sound[1], sound[2], sound[3]]) as usize;
    fs::write(&last, &sound[..length + 40]).unwrap();
    assert!(is_intact(&directory));
    let (report, said) = verify_against_log(&cluster, node);
    assert_eq!(report["intact"], false, "{report}");
    assert!(
        said.contains("[CHAIN_BROKEN]") || said.contains("CHAIN_BROKEN"),
        "{said}"
    );

    // Replace the issuance log with a different, well-formed one.
    fs::remove_dir_all(directory.join("records")).unwrap();
    cluster.start(2).await;
    let third = agent.at(&cluster, &[2]);
    for _ in 0..20 {
        mint(&third).await.unwrap();
    }
    assert_eq!(cluster.nodes[2].stop(), Some(0));
    assert!(is_intact(&directory));
    let (report, _) = verify_against_log(&cluster, &cluster.nodes[2]);
    let what = report["damage"][0]["what"].to_string();
    assert!(what.contains("the cluster"), "{report}");
}

/// An archived issuance log shows each mint's scope and grant, and the counts of refusals.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_auditor_can_read_granted_and_refused_mint_requests() {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let agent = Agent::register(&cluster, "billing").await;
    let client = agent.at(&cluster, &[0]);
    mint(&client).await.unwrap();
    let mut too_much = chancery_tests::agent::mint_request();
    too_much.scopes = vec!["mail:send".to_owned()];
    for _ in 0..3 {
        client.mint(too_much.clone()).await.unwrap_err();
    }
    let mut cluster = cluster;
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let directory = cluster.nodes[0].directory();
    let directory = directory.to_str().unwrap();
    succeed(
        &home,
        &[
            "records",
            "archive",
            "--data-dir",
            directory,
            "--to",
            "audit",
        ],
    );
    let record = run(&home, &["records", "find", "audit", "--output", "json"]);
    let record: Value = serde_json::from_slice(&record.stdout).unwrap();
    assert_eq!(record["scope"], "ledger:read", "{record}");
    assert_eq!(record["network"], "127.0.0.0/24", "{record}");
    assert!(record["grant"].is_string(), "{record}");

    let sums = json(&home, &["records", "sums", "audit"]);
    let sums = sums.as_array().unwrap();
    assert_eq!(
        (&sums[0]["of"], &sums[0]["minted"], &sums[0]["refused"]),
        (&object!(agent.id), &object!(1), &object!(3)),
        "{sums:?}"
    );
    let refused = json(&home, &["records", "sums", "audit", "--by", "refusal"]);
    assert_eq!(refused[0]["of"], "NOT_GRANTED", "{refused}");
}
