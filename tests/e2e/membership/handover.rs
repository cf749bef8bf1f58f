//! The call log and the issuance log outlive the nodes that wrote them.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::Write as _,
    ops::Range,
    time::Duration,
};

use chancery_client::v1;
use chancery_tests::{
    agent::{Agent, mint},
    calls::{batch, entry, list, report},
    chancery::{Build, json, run},
    cluster::{Cluster, short_retries},
    network::Network,
    node::Node,
    small_disk::SmallDisk,
    until::until,
};
use futures::{StreamExt as _, stream};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn command(cluster: &Cluster, line: &str) -> Value {
    json(&cluster.path(), &words(line))
}

/// The tokens that `records find` lists at these nodes.
fn recorded(cluster: &Cluster, positions: Range<usize>) -> BTreeSet<String> {
    let mut ids = BTreeSet::new();
    for node in &cluster.nodes[positions] {
        let line = format!("records find --output json --data-dir {}", node.name);
        let output = Build::this().succeed(&cluster.path(), &words(&line));
        let found = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
        ids.extend(found.map(|record| record.unwrap()["token_id"].as_str().unwrap().to_owned()));
    }
    ids
}

async fn all_calls(cluster: &Cluster) -> v1::ListCallsResponse {
    until("every node answered", async || {
        let found = list(&cluster.operator(), v1::ListCallsRequest::default()).await;
        found.unanswered_nodes.is_empty().then_some(found)
    })
    .await
}

async fn add_voter(cluster: &mut Cluster) {
    let position = cluster.join().await;
    cluster.promote(position).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_mint_and_call_is_found_after_all_nodes_were_replaced_twice() {
    let small_segments = |node: &mut Node| {
        let file = File::options().append(true).open(node.configuration());
        file.unwrap()
            .write_all(b"[records]\nsegment_bytes = 65536\n")
            .unwrap();
    };
    let mut cluster = Cluster::create_on(Network::loopback(), &[], small_segments).await;
    let agent = Agent::register(&cluster, "billing").await;
    let first = agent.at(&cluster, &[0]);
    let mints = stream::iter(0..1_500).map(|_| async { mint(&first).await.unwrap().token_id });
    let mut tokens: Vec<_> = mints.buffer_unordered(32).collect().await;
    let (mut to_prove, mut calls) = (vec![tokens[0].clone()], 0);
    // These names compress poorly, so the segment takes several chunks.
    for _ in 0..100 {
        let tool = |number: u64| hex::encode(Sha256::digest(number.to_be_bytes()));
        let entries = (calls..calls + 100)
            .map(|it| entry(&agent.id, "", &tool(it)))
            .collect();
        calls += 100;
        report(&cluster.operator(), &batch(calls, entries))
            .await
            .unwrap();
    }
    add_voter(&mut cluster).await;

    for old in 0..4 {
        add_voter(&mut cluster).await;
        tokens.push(mint(&agent.at(&cluster, &[old])).await.unwrap().token_id);
        let minter = cluster.client(&[old], Some(agent.identity()), short_retries());
        let (home, reporter) = (cluster.path(), cluster.operator());
        // The minter deliberately stays at this node.
        let line = format!("node remove {} --force --profile profile", old + 1);
        let removal = tokio::task::spawn_blocking(move || json(&home, &words(&line)));
        let minting = async {
            let mut rate = tokio::time::interval(Duration::from_millis(10));
            while !removal.is_finished() {
                tokens.extend(mint(&minter).await.map(|minted| minted.token_id));
                rate.tick().await;
            }
        };
        let reporting = async {
            let mut rate = tokio::time::interval(Duration::from_millis(25));
            while !removal.is_finished() {
                calls += 1;
                let call = batch(calls, vec![entry(&agent.id, "", "pay.send")]);
                assert_ne!(report(&reporter, &call).await.unwrap().copies, 0);
                rate.tick().await;
            }
        };
        tokio::join!(minting, reporting);
        removal.await.unwrap();
        to_prove.extend(tokens.last().cloned());
        cluster.nodes[old].kill();
        fs::remove_dir_all(cluster.nodes[old].directory()).unwrap();
    }
    for position in 4..6 {
        cluster.restart(position).await;
    }

    let found = all_calls(&cluster).await;
    assert_eq!((found.records.len() as u64, found.gaps), (calls, vec![]));
    let recorded = recorded(&cluster, 5..6);
    assert!(tokens.iter().all(|token| recorded.contains(token)));
    for (number, token) in to_prove.iter().enumerate() {
        let line = format!("prove {token} --profile profile --out {number}.proof");
        assert_eq!(command(&cluster, &line)["node"], number.max(1));
    }
    let tree = command(&cluster, &format!("token tree {} n5 n6", tokens[0]));
    assert_eq!(tree[0]["record"]["node"], 1);
    let sums = command(&cluster, "records sums --data-dir n6 --inherited");
    assert_eq!(sums[0]["minted"], recorded.len());
    let verified = command(
        &cluster,
        "records verify --data-dir n6 --log --profile profile",
    );
    for log in (0..4).map(|index| &verified["inherited"][index]) {
        assert!(log["complete"] == true && log["heads_found"] != 0, "{log}");
    }

    command(&cluster, "records archive --data-dir n6 --to copy/records");
    command(
        &cluster,
        "records archive --calls --data-dir n6 --to copy/calls",
    );
    let sums = command(&cluster, "records sums --data-dir copy --inherited");
    assert_eq!(sums[0]["minted"], recorded.len());
    for (file, verify) in [
        (
            "copy/records/inherited/1/00000000000000000002.seg",
            "records verify --data-dir copy",
        ),
        (
            "copy/calls/inherited/1/000000000001.calls",
            "records verify --calls --data-dir copy",
        ),
    ] {
        command(&cluster, verify);
        let path = cluster.path().join(file);
        let path = if path.exists() {
            path
        } else {
            path.with_extension("seg.zst")
        };
        let mut bytes = fs::read(&path).unwrap();
        bytes[200..300].fill(1);
        fs::write(path, bytes).unwrap();
        assert_eq!(run(&cluster.path(), &words(verify)).status.code(), Some(1));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_a_lost_node_records_a_log_gap_and_replicates_its_call_records_again() {
    let mut cluster = Cluster::of(2).await;
    let mut sequence = 0;
    let (operator, agent) = (cluster.operator(), "spiffe://test.example/billing");
    // Only the first two nodes have these calls.
    loop {
        sequence += 1;
        let call = batch(sequence, vec![entry(agent, "", &format!("tool{sequence}"))]);
        if report(&operator, &call).await.unwrap().copies == 2 {
            break;
        }
    }
    for lost in 0..2 {
        add_voter(&mut cluster).await;
        cluster.nodes[lost].kill();
        let line = format!("node remove {} --lost --profile profile", lost + 1);
        until("the lost node was removed", async || {
            run(&cluster.path(), &words(&line))
                .status
                .success()
                .then_some(())
        })
        .await;
        let found = all_calls(&cluster).await;
        assert_eq!(found.gaps[0].id, format!("removed-{}", lost + 1));
        let tool = format!("tool{sequence}");
        assert!(
            found
                .records
                .iter()
                .any(|record| record.calls.as_ref().unwrap().tool == tool)
        );
        let copy = cluster
            .path()
            .join("n3/calls/inherited/2/000000000001.index");
        until("the calls were copied", async || {
            copy.exists().then_some(())
        })
        .await;
    }
    let found = run(&cluster.path(), &words("records find --data-dir n3"));
    let notes = String::from_utf8(found.stderr).unwrap();
    assert!(
        found.status.success() && notes.contains("gap: tokens that node 1"),
        "{notes}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_is_refused_until_the_voters_have_space_and_resumes_after_a_restart() {
    let mut cluster = Cluster::of(1).await;
    let inherited = cluster.path().join("n1/records/inherited");
    fs::create_dir(&inherited).unwrap();
    let Some(disk) = SmallDisk::under(&inherited, 4) else {
        return;
    };
    disk.fill();
    let agent = Agent::register(&cluster, "billing").await;
    cluster.join().await;
    let token = mint(&agent.at(&cluster, &[1])).await.unwrap().token_id;
    let remove = words("node remove 2 --profile profile");
    let refusal = String::from_utf8(run(&cluster.path(), &remove).stderr).unwrap();
    assert!(refusal.contains("node 1: its disk would have"), "{refusal}");

    cluster.nodes[1].kill();
    disk.free_space();
    cluster.spawn(1);
    until("the node was removed", async || {
        run(&cluster.path(), &remove).status.success().then_some(())
    })
    .await;
    assert!(recorded(&cluster, 0..1).contains(&token));
    assert_eq!(all_calls(&cluster).await.gaps, []);
}
