//! Voters mirror every node's issuance log, so the loss of a node loses only its last seconds.

use std::{collections::BTreeSet, fs, io::Write as _};

use chancery_tests::{
    agent::{Agent, mint},
    chancery::{json, run},
    cluster::Cluster,
    pool::Replica,
    until::until,
};
use futures::{StreamExt as _, stream};
use serde_json::Value;

use super::pools::{HOSTS, admin, export, until_members, with_pool};

/// The tokens in the logs and mirrors of the node at `position`.
fn found_at(cluster: &Cluster, position: usize) -> BTreeSet<String> {
    let name = &cluster.nodes[position].name;
    let line = format!("records find --mirrors --output json --data-dir {name}");
    let output = run(&cluster.path(), &Vec::from_iter(line.split(' ')));
    let records = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
    let ids = records.map(|record| record.unwrap()["token_id"].as_str().unwrap().to_owned());
    ids.collect()
}

pub(super) async fn until_mirrored(cluster: &Cluster, position: usize, token: &str) {
    let is_found = async || found_at(cluster, position).contains(token).then_some(());
    until("the voter had the token's record", is_found).await;
}

/// A voter, and a learner whose segments hold a few hundred records each.
async fn with_learner() -> (Cluster, Agent) {
    let mut cluster = Cluster::of(1).await;
    let small_segments = |node: &mut chancery_tests::node::Node| {
        let file = fs::File::options().append(true).open(node.configuration());
        (file
            .unwrap()
            .write_all(b"[records]\nsegment_bytes = 65536\n"))
        .unwrap();
    };
    cluster.join_as(small_segments).await;
    let agent = Agent::register(&cluster, "billing").await;
    (cluster, agent)
}

/// Mints at the learner, and waits until the voter has every record.
async fn mint_and_mirror(cluster: &Cluster, agent: &Agent, count: usize) -> BTreeSet<String> {
    let client = agent.at(cluster, &[1]);
    let mints = stream::iter(0..count).map(|_| async { mint(&client).await.unwrap().token_id });
    let tokens: BTreeSet<_> = mints.buffer_unordered(32).collect().await;
    let has_all = async || tokens.is_subset(&found_at(cluster, 0)).then_some(());
    until("the voter had every record", has_all).await;
    tokens
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_mints_of_a_node_that_lost_its_disk_are_found_verified_and_exported_once() {
    let (mut cluster, agent) = with_learner().await;
    let mut tokens = mint_and_mirror(&cluster, &agent, 2_000).await;

    // A power loss leaves the voter with garbage at the end of its mirror, and crashes the learner.
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    let mirror = cluster.nodes[0].directory().join("records/inherited/2");
    let files = chancery_tests::exporter::files(&mirror).into_iter();
    let open = files
        .filter(|file| file.extension().is_some_and(|it| it == "seg"))
        .max();
    let file = fs::File::options().append(true).open(open.unwrap());
    file.unwrap().write_all(&[0; 100]).unwrap();
    (0..2).for_each(|position| cluster.spawn(position));
    cluster.settled(&[0, 1]).await;
    tokens.extend(mint_and_mirror(&cluster, &agent, 10).await);

    cluster.nodes[1].kill();
    fs::remove_dir_all(cluster.nodes[1].directory()).unwrap();
    let remove = ["node", "remove", "2", "--lost", "--profile", "profile"];
    let is_removed = async || run(&cluster.path(), &remove).status.success().then_some(());
    until("the lost node was removed", is_removed).await;

    let verified = json(&cluster.path(), &["records", "verify", "--data-dir", "n1"]);
    assert_eq!(verified["inherited"][0]["records"], tokens.len());
    let exported = export(&cluster, "mints");
    assert_eq!(exported.lines().count(), tokens.len());
    assert!(tokens.iter().all(|token| exported.contains(token)));
    let gaps = export(&cluster, "gaps");
    let last = gaps.lines().find(|gap| gap.contains("all of its log\""));
    assert!(!last.unwrap().contains("1970"), "{gaps}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_is_set_aside_when_its_node_returns_with_another_log() {
    let (mut cluster, agent) = with_learner().await;
    let earlier = mint_and_mirror(&cluster, &agent, 10).await;
    cluster.nodes[1].kill();
    fs::remove_dir_all(cluster.nodes[1].directory().join("records")).unwrap();
    cluster.start(1).await;
    mint_and_mirror(&cluster, &agent, 1).await;

    let copies = fs::read_dir(cluster.nodes[0].directory().join("records/inherited")).unwrap();
    let mut paths = copies.map(|entry| entry.unwrap().path().display().to_string());
    let aside = paths.find(|path| path.contains("2.replaced-")).unwrap();
    let verified = json(&cluster.path(), &["records", "verify", &aside]);
    assert_eq!(verified["records"], earlier.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_joins_anew_gives_the_voters_what_its_predecessor_minted() {
    let mut cluster = with_pool(1, "--max-size 2 --remove-after 1h").await;
    let agent = Agent::register(&cluster, "billing").await;
    let first = Replica::start(&cluster, "first", HOSTS[0]);
    let token = first.mint(&cluster, &agent).await;
    until_mirrored(&cluster, 0, &token).await;
    drop(first);
    cluster.nodes[0].kill();
    fs::remove_dir_all(cluster.nodes[0].directory().join("records/inherited")).unwrap();
    cluster.start(0).await;

    // With another secret, the replica does not resume.
    admin(&cluster, "pool replace-secret web --secret second --ca ca");
    let second = Replica::start(&cluster, "second", HOSTS[0]);
    second.mint(&cluster, &agent).await;
    until_members(&cluster, 2).await;
    until_mirrored(&cluster, 0, &token).await;
    admin(&cluster, "pool retire-secret web");
}
