//! Backing up a live cluster, and restoring new clusters from the backups.

mod lost_keys;
mod offline_commands;
mod s3;

use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use chancery_tests::{
    agent::{Agent, add_owner, mint},
    chancery::{json, run, succeed},
    cluster::Cluster,
    directory,
    node::Node,
    until::until,
};
use parking_lot::Mutex;

const PROFILE: [&str; 2] = ["--profile", "profile"];

/// Makes the key for backups, `backup.key` and `backup.pub`.
fn make_key(home: &Path) {
    succeed(home, &["backup", "key"]);
}

fn back_up(home: &Path, place: &str) -> serde_json::Value {
    let create = ["backup", "create", place, "--for", "backup.pub"];
    json(home, &[&create[..], &PROFILE].concat())
}

/// Restores a backup into the directory of a node that has made its request, and starts it.
async fn restore(cluster: &mut Cluster, backup: &str, position: usize) {
    let Node { name, address, .. } = &cluster.nodes[position];
    let (api, peer) = (
        cluster.nodes[position].api(),
        cluster.nodes[position].peer(),
    );
    let san = address.to_string();
    let open = ["restore", backup, "--key", "backup.key", "--ca", "ca"];
    let node = ["--dir", name, "--name", name, "--san", &san];
    let addresses = ["--api", &api, "--peer", &peer];
    let restored = json(
        &cluster.path(),
        &[&open[..], &node, &addresses, &PROFILE].concat(),
    );
    assert_eq!(restored["resumed_by"], "root");
    cluster.start(position).await;
}

fn owners(home: &Path) -> BTreeSet<String> {
    let owners = json(home, &[&["owner", "list"][..], &PROFILE].concat());
    let owners = owners.as_array().unwrap().iter();
    owners
        .map(|owner| owner["name"].as_str().unwrap().to_owned())
        .collect()
}

fn resume(home: &Path) {
    let resume = ["resume", "everything", "--reason", "restored"];
    succeed(home, &[&resume[..], &PROFILE].concat());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_has_every_write_acknowledged_before_the_backup() {
    let mut cluster = Cluster::of(3).await;
    let home = cluster.path();
    make_key(&home);
    let agent = Agent::register(&cluster, "billing").await;
    let suspended = Agent::register(&cluster, "rogue").await;
    let suspend = ["suspend", "agent", &suspended.id, "--reason", "a test"];
    succeed(&home, &[&suspend[..], &PROFILE].concat());

    let (stop, acknowledged) = (Arc::new(AtomicBool::new(false)), Arc::default());
    let changing = {
        let (operator, stop) = (cluster.operator(), stop.clone());
        let acknowledged: Arc<Mutex<BTreeSet<String>>> = Arc::clone(&acknowledged);
        tokio::spawn(async move {
            for number in 0.. {
                if stop.load(Ordering::Acquire) {
                    return;
                }
                let name = format!("owner-{number}");
                add_owner(&operator, &name).await;
                acknowledged.lock().insert(name);
            }
        })
    };
    let minting = {
        let (client, stop) = (agent.at(&cluster, &[1, 2, 0]), stop.clone());
        tokio::spawn(async move {
            while !stop.load(Ordering::Acquire) {
                mint(&client).await.unwrap();
            }
        })
    };
    until("a hundred changes were made", async || {
        (acknowledged.lock().len() > 100).then_some(())
    })
    .await;
    let before = acknowledged.lock().clone();
    let made = back_up(&home, "under-load.age");
    stop.store(true, Ordering::Release);
    changing.await.unwrap();
    minting.await.unwrap();
    let old = mint(&agent.at(&cluster, &[0])).await.unwrap().token;

    let verify = ["backup", "verify", "under-load.age", "--key", "backup.key"];
    let verified = json(&home, &verify);
    assert_eq!(verified["revision"], made["revision"]);
    assert_eq!(verified["agents"], 2);

    for node in &mut cluster.nodes {
        node.kill();
    }
    let position = cluster.request();
    restore(&mut cluster, "under-load.age", position).await;
    let after = owners(&home);
    assert!(before.is_subset(&after), "{:?}", before.difference(&after));

    let client = agent.at(&cluster, &[position]);
    let refused = mint(&client).await.unwrap_err();
    assert_eq!(refused.reason(), Some("EVERYTHING_SUSPENDED"), "{refused}");
    resume(&home);
    until("the agent got tokens", async || mint(&client).await.ok()).await;
    let refused = mint(&suspended.at(&cluster, &[position])).await;
    assert_eq!(refused.unwrap_err().reason(), Some("AGENT_SUSPENDED"));
    let check = [
        "token",
        "verify",
        &old,
        "--audience",
        "https://ledger.example/v1",
    ];
    let validated = run(&home, &[&check[..], &PROFILE].concat());
    assert!(!validated.status.success(), "a token of the former cluster");
    // The audit log keeps its earlier entries, and records the restore.
    let about = ["history", "--about", "everything"];
    let history = json(&home, &[&about[..], &PROFILE].concat());
    let reasons: Vec<_> = (history.as_array().unwrap().iter())
        .map(|entry| entry["reason"].as_str().unwrap())
        .collect();
    assert!(
        reasons[1].starts_with("restored from a backup of "),
        "{reasons:?}"
    );

    // New nodes can join the restored cluster.
    let joined = cluster.join().await;
    assert!(cluster.status(joined).await.unwrap().fresh);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_backup_is_refused_and_leaves_no_files() {
    let mut cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    make_key(&home);
    back_up(&home, "whole.age");
    let whole = fs::read(home.join("whole.age")).unwrap();
    let verify = |name: &str, key: &str| {
        let output = run(&home, &["backup", "verify", name, "--key", key]);
        let told = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{told}");
        told
    };

    let mut flipped = whole.clone();
    let middle = whole.len() - 1_000;
    flipped[middle] ^= 1;
    fs::write(home.join("flipped.age"), flipped).unwrap();
    fs::write(home.join("cut.age"), &whole[..middle]).unwrap();
    fs::write(home.join("text.age"), "a letter\r\n").unwrap();
    fs::write(home.join("empty.age"), "").unwrap();
    for name in ["flipped.age", "cut.age"] {
        let told = verify(name, "backup.key");
        assert!(
            told.contains("damaged") || told.contains("truncated"),
            "{told}"
        );
    }
    for name in ["text.age", "empty.age"] {
        let told = verify(name, "backup.key");
        assert!(told.contains("not a Chancery backup"), "{told}");
    }
    succeed(&home, &["backup", "key", "--out", "other.key"]);
    assert!(verify("whole.age", "other.key").contains("encrypted for another"));

    // A restore that fails can be repeated with a whole backup.
    let position = cluster.request();
    let node = &cluster.nodes[position];
    let (api, peer, san) = (node.api(), node.peer(), node.address.to_string());
    let restore_node = [
        "restore",
        "flipped.age",
        "--key",
        "backup.key",
        "--ca",
        "ca",
    ];
    let flags = [
        "--dir", "n2", "--name", "n2", "--san", &san, "--api", &api, "--peer", &peer,
    ];
    let output = run(&home, &[&restore_node[..], &flags].concat());
    assert_eq!(output.status.code(), Some(1));
    let left: Vec<_> = fs::read_dir(home.join("n2"))
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| name.contains("data") || name.contains("admission"))
        .collect();
    assert!(left.is_empty(), "{left:?}");
    cluster.nodes[0].kill();
    restore(&mut cluster, "whole.age", position).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_is_recovered_from_one_surviving_node_of_three() {
    let mut cluster = Cluster::of(3).await;
    let home = cluster.path();
    let agent = Agent::register(&cluster, "billing").await;
    add_owner(&cluster.operator(), "the-last").await;
    until("each node had the last change", async || {
        let mut revisions = BTreeSet::new();
        for position in 0..3 {
            revisions.insert(cluster.status(position).await.ok()?.revision);
        }
        (revisions.len() == 1).then_some(())
    })
    .await;
    for node in &mut cluster.nodes[..2] {
        node.kill();
    }
    let recover = ["recover", "--dir", "n3"];
    let told = run(&home, &[&recover[..], &["--yes"]].concat());
    assert_eq!(told.status.code(), Some(1), "the node still runs");
    cluster.nodes[2].kill();
    let told = run(&home, &recover);
    assert_eq!(told.status.code(), Some(2), "it has to be confirmed");
    // A profile of an earlier release has no pin, and knows only the survivor.
    let survivor = cluster.nodes[2].api();
    directory::copy(&home.join("profile"), &home.join("unpinned"));
    fs::remove_file(home.join("unpinned/pin.toml")).unwrap();
    succeed(&home, &[&recover[..], &["--yes"], &PROFILE].concat());

    cluster.start(2).await;
    assert!(owners(&home).contains("the-last"));
    resume(&home);
    let client = agent.at(&cluster, &[2]);
    until("the agent got tokens", async || mint(&client).await.ok()).await;
    // New nodes take the place of the lost ones.
    let joined = cluster.join().await;
    assert!(cluster.status(joined).await.unwrap().fresh);
    assert!(home.join("n3/data.lineage-1").exists());

    // The lost nodes come back, and have a quorum of the previous cluster.
    for position in 0..2 {
        cluster.spawn(position);
    }
    let previous = cluster.nodes[0].api();
    for profile in [
        &PROFILE[..],
        &["--profile", "unpinned", "--endpoint", &survivor],
    ] {
        for command in [&["stop", "billing"][..], &["doctor"]] {
            until("the previous nodes were reported", async || {
                let output = run(&home, &[command, profile].concat());
                let shown = String::from_utf8(output.stdout).unwrap();
                (output.status.code() == Some(6) && shown.contains(&previous)).then_some(())
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_for_the_original_cluster_never_reach_a_restored_copy() {
    let mut cluster = Cluster::create(&[]).await;
    let home = cluster.path();
    make_key(&home);
    let agent = Agent::register(&cluster, "billing").await;
    succeed(&home, &["operator", "key", "bob", "--profile", "profile"]);
    back_up(&home, "drill.age");
    let read = |file: &str| fs::read_to_string(home.join(file)).unwrap();
    let before = (read("profile/client.toml"), read("profile/pin.toml"));
    assert_eq!(read("bob/pin.toml"), before.1);
    let trial = cluster.request();
    restore(&mut cluster, "drill.age", trial).await;
    assert_eq!(
        (read("profile/client.toml"), read("profile/pin.toml")),
        before
    );

    let (original, copy) = (cluster.nodes[0].api(), cluster.nodes[trial].api());
    let at_copy = ["--profile", "profile", "--endpoint", &copy];
    let suspend = ["suspend", "owner", "payments", "--reason", "a test"];
    for command in [
        &suspend[..],
        &["stop", "billing"],
        &["doctor"],
        &["node", "list"],
    ] {
        let refused = run(&home, &[command, &at_copy].concat());
        let told = String::from_utf8(refused.stderr).unwrap();
        assert_eq!(refused.status.code(), Some(3), "{command:?}: {told}");
        assert!(told.contains("chancery profile pin"), "{told}");
    }
    succeed(&home, &[&["whoami"][..], &at_copy].concat());
    // Listed before the original, the copy is skipped and reported.
    until("the copy was reported", async || {
        let stop = [
            "stop",
            "billing",
            "--endpoint",
            &copy,
            "--endpoint",
            &original,
        ];
        (run(&home, &[&stop[..], &PROFILE].concat()).status.code() == Some(6)).then_some(())
    })
    .await;
    let refused = mint(&agent.at(&cluster, &[0])).await.unwrap_err();
    assert_eq!(refused.reason(), Some("AGENT_SUSPENDED"));

    directory::copy(&home.join("profile"), &home.join("trial"));
    succeed(
        &home,
        &["profile", "pin", "--profile", "trial", "--endpoint", &copy],
    );
    let there = json(&home, &["agent", "get", "billing", "--profile", "trial"]);
    assert_eq!(there["kept_down_by"], serde_json::json!(["everything"]));
    // This profile is that of an operator whom the copy does not know.
    succeed(
        &home,
        &["profile", "pin", "--profile", "bob", "--endpoint", &copy],
    );
    assert_eq!(read("bob/pin.toml"), read("trial/pin.toml"));
}
