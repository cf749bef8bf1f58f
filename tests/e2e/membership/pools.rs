//! Pool replicas join with a secret file, and leave or are removed without an operator.

use std::fs;

use chancery_client::v1;
use chancery_tests::{
    agent::{Agent, mint},
    chancery::{json, run, succeed},
    cluster::Cluster,
    exporter::files,
    pool::{Replica, address},
    until::until,
};
use rustix::process::Signal;
use serde_json::Value;

use super::mirrors::until_mirrored;

/// The last octets of three addresses in the pool's /30 network. `OUTSIDE` is that of an address
/// outside the network.
pub(super) const HOSTS: [u8; 3] = [101, 102, 103];
const OUTSIDE: u8 = 104;

pub(super) fn admin(cluster: &Cluster, line: &str) -> Value {
    let line = format!("{line} --profile profile");
    json(&cluster.path(), &Vec::from_iter(line.split(' ')))
}

/// What a command that must fail prints to standard error.
pub(super) fn refusal(cluster: &Cluster, line: &str) -> String {
    let line = format!("{line} --profile profile");
    let output = run(&cluster.path(), &Vec::from_iter(line.split(' ')));
    assert!(!output.status.success(), "{line}");
    String::from_utf8(output.stderr).unwrap()
}

/// A cluster with the pool `web`, whose secret is in the file `first`.
pub(super) async fn with_pool(voters: usize, limits: &str) -> Cluster {
    let cluster = Cluster::of(voters).await;
    let names = HOSTS
        .map(|host| format!("--san {}", address(&cluster, host)))
        .join(" ");
    let network = address(&cluster, 100);
    admin(
        &cluster,
        &format!("pool create web --secret first --ca ca --network {network}/30 {names} {limits}"),
    );
    cluster
}

pub(super) async fn until_members(cluster: &Cluster, count: usize) {
    until(&format!("the cluster had {count} members"), async || {
        (admin(cluster, "node list").as_array()?.len() == count).then_some(())
    })
    .await;
}

/// Exports once, and returns the text of a table.
pub(super) fn export(cluster: &Cluster, table: &str) -> String {
    let line = "export out --format jsonl --once --profile profile";
    succeed(&cluster.path(), &Vec::from_iter(line.split(' ')));
    let files = files(&cluster.path().join("out").join(table)).into_iter();
    files
        .map(|file| fs::read_to_string(file).unwrap())
        .collect()
}

/// Asserts that `doctor` reports nothing urgent, and returns its findings. Warnings are expected,
/// because the machine's disk may be nearly full.
fn assert_no_faults(cluster: &Cluster) -> String {
    let output = run(&cluster.path(), &["doctor", "--profile", "profile"]);
    let only_warns = String::from_utf8_lossy(&output.stderr).contains("found: 0 urgent");
    assert!(output.status.success() || only_warns, "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_replica_hands_over_its_issuance_log_and_a_killed_one_leaves_its_mirror_and_a_gap()
 {
    let cluster = with_pool(3, "--max-size 3 --remove-after 1h").await;
    let agent = Agent::register(&cluster, "billing").await;
    let [stopped, killed] = [0, 1].map(|index| Replica::start(&cluster, "first", HOSTS[index]));
    let (handed_over, mirrored) = (
        stopped.mint(&cluster, &agent).await,
        killed.mint(&cluster, &agent).await,
    );
    let listed = cluster
        .operator()
        .send(v1::ListMembersRequest::default())
        .await
        .unwrap();
    assert_eq!(
        listed.members.len(),
        3,
        "clients reach replicas only through a load balancer"
    );

    until_mirrored(&cluster, 2, &mirrored).await;
    drop(killed);
    until("the leader missed the killed replica", async || {
        let pool = &admin(&cluster, "pool list")[0];
        (pool["replicas"] == 2 && pool["serving"] == 1).then_some(())
    })
    .await;
    stopped.stop().await;
    until_members(&cluster, 4).await;
    // The killed replica is still a member, but must not cause a fault or hold up the export.
    assert_no_faults(&cluster);
    until("doctor reported that the pool is down", async || {
        assert_no_faults(&cluster)
            .contains("no replica of pool web serves")
            .then_some(())
    })
    .await;
    assert!(export(&cluster, "mints").contains(&handed_over));
    assert_eq!(export(&cluster, "gaps"), "");

    admin(&cluster, "pool update web --remove-after 5s");
    until_members(&cluster, 3).await;
    until("the gap was reported", async || {
        (export(&cluster, "gaps").lines().count() == 1).then_some(())
    })
    .await;
    assert_eq!(export(&cluster, "mints").matches(&mirrored).count(), 1);
    assert_eq!(
        export(&cluster, "gaps").lines().count(),
        1,
        "a replica has no call log"
    );
    assert!(!assert_no_faults(&cluster).contains("pool web"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_is_refused_by_its_pool_exits_and_prints_the_reason() {
    let cluster = with_pool(1, "--max-size 1").await;
    let agent = Agent::register(&cluster, "billing").await;
    let refused =
        |secret, host, reason| Replica::start(&cluster, secret, host).assert_refused(reason);

    admin(
        &cluster,
        "pool create other --secret wrong --ca ca --network 10.0.0.0/8 --max-size 1",
    );
    let wrong = cluster.path().join("wrong");
    fs::write(
        &wrong,
        fs::read_to_string(&wrong)
            .unwrap()
            .replace("\"other\"", "\"web\""),
    )
    .unwrap();
    refused("wrong", HOSTS[0], "POOL_SECRET_WRONG").await;
    refused("first", OUTSIDE, "POOL_NETWORK").await;

    admin(&cluster, "pool replace-secret web --secret second --ca ca");
    let replica = Replica::start(&cluster, "first", HOSTS[0]);
    replica.mint(&cluster, &agent).await;
    refused("second", HOSTS[1], "POOL_FULL").await;
    assert!(refusal(&cluster, "node promote 2").contains("POOL_REPLICA"));

    assert!(refusal(&cluster, "pool retire-secret web").contains("still in use"));
    admin(&cluster, "pool retire-secret web --force");
    replica.assert_refused("POOL_SECRET_REPLACED").await;
    Replica::start(&cluster, "second", HOSTS[1])
        .mint(&cluster, &agent)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_resumes_after_a_crash_and_joins_again_after_its_removal() {
    let cluster = with_pool(1, "--max-size 1 --remove-after 1h").await;
    let agent = Agent::register(&cluster, "billing").await;
    let newest = || {
        admin(&cluster, "node list")
            .as_array()
            .unwrap()
            .last()
            .unwrap()["number"]
            .clone()
    };
    let first = Replica::start(&cluster, "first", HOSTS[0]);
    first.mint(&cluster, &agent).await;
    drop(first);
    let resumed = Replica::start(&cluster, "first", HOSTS[0]);
    resumed.mint(&cluster, &agent).await;
    assert_eq!(newest(), 2);

    // A new replica must be able to join at the address of a killed one, even though the pool is
    // full.
    let directory = resumed.directory.clone();
    drop(resumed);
    fs::remove_dir_all(directory).unwrap();
    let new = Replica::start(&cluster, "first", HOSTS[0]);
    new.mint(&cluster, &agent).await;
    until_members(&cluster, 2).await;

    admin(&cluster, "pool update web --remove-after 5s");
    new.process.signal(Signal::STOP);
    until_members(&cluster, 1).await;
    admin(&cluster, "pool update web --remove-after 1h");
    new.process.signal(Signal::CONT);
    until_members(&cluster, 2).await;
    new.mint(&cluster, &agent).await;
    assert_eq!(newest(), 4);

    admin(&cluster, "pool remove web");
    new.assert_refused("POOL_UNKNOWN").await;
    until_members(&cluster, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_root_is_replaced_while_one_replica_runs_and_another_is_dead() {
    let cluster = with_pool(1, "--max-size 3 --remove-after 1h").await;
    let agent = Agent::register(&cluster, "billing").await;
    let [running, killed] = [0, 1].map(|index| Replica::start(&cluster, "first", HOSTS[index]));
    killed.mint(&cluster, &agent).await;
    drop(killed);

    for step in ["node renew --all", "root replace", "root switch"] {
        admin(&cluster, &format!("{step} --ca ca"));
    }
    let new_root = fs::read_to_string(cluster.path().join("ca/root.pem")).unwrap();
    until(
        "the replica had a certificate of the new root",
        async || mint(&running.client(new_root.clone(), &agent)).await.ok(),
    )
    .await;
    admin(&cluster, "pool replace-secret web --secret second --ca ca");
    let new = Replica::start(&cluster, "second", HOSTS[2]);
    new.mint(&cluster, &agent).await;
    assert!(refusal(&cluster, "root retire --ca ca").contains("pool retire-secret web"));
    running.stop().await;
    admin(&cluster, "pool retire-secret web --force");
    admin(&cluster, "root retire --ca ca");
    mint(&new.client(new_root, &agent)).await.unwrap();
    admin(&cluster, "cluster upgrade");
    succeed(&cluster.path(), &["backup", "key"]);
    admin(&cluster, "backup create backup.bin --for backup.pub");
}
