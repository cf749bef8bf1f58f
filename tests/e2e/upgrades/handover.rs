//! Nodes are removed from a cluster of mixed releases, which is then rolled back.

use chancery_tests::{
    agent::{Agent, mint},
    calls::{batch, entry, list, now_ms, report},
    chancery::Build,
    cluster::{Cluster, long_retries},
    released::Release,
    until::until,
};

use super::files;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn inherited_logs_survive_a_rollback_and_removing_an_older_node_leaves_a_log_gap() {
    for release in [Release::FIRST, Release::BEFORE_OPERATIONS] {
        if let Some(released) = release.build() {
            remove_and_roll_back(&released).await;
        }
    }
}

async fn remove_and_roll_back(released: &Build) {
    let this = Build::this();
    let mut cluster = Cluster::of_build(released.clone(), 2).await;
    let agent = Agent::register(&cluster, "billing").await;
    for _ in 0..2 {
        cluster.join_as(|node| node.build = this.clone()).await;
    }
    cluster.promote(2).await;
    let token = mint(&agent.at(&cluster, &[3])).await.unwrap().token_id;
    let call = batch(1, vec![entry(&agent.id, &token, "pay.send")]);
    let reporter = cluster.client(&[3], Some(cluster.operator_identity()), long_retries());
    report(&reporter, &call).await.unwrap();

    let (home, heir) = (cluster.path(), cluster.nodes[2].api());
    for (node, is_released) in [("4", false), ("2", true)] {
        let remove = [
            "node",
            "remove",
            node,
            "--profile=profile",
            "--endpoint",
            &heir,
        ];
        let notes = String::from_utf8(this.succeed(&home, &remove).stderr).unwrap();
        assert_eq!(notes.contains("did not hand over"), is_released, "{notes}");
    }
    for build in [released, &this] {
        assert_eq!(cluster.nodes[2].stop(), Some(0));
        files::of_node(&cluster.nodes[2].directory());
        build.succeed(&home, &["records", "verify", "--data-dir", "n3"]);
        cluster.nodes[2].build = build.clone();
        cluster.start(2).await;
    }
    let found = this.succeed(&home, &["records", "find", "--data-dir", "n3"]);
    assert!(String::from_utf8(found.stdout).unwrap().contains(&token));
    let operator = cluster.client(&[2], Some(cluster.operator_identity()), long_retries());
    let calls = list(&operator, Default::default()).await;
    assert_eq!(calls.records.len(), 1);
    assert_eq!(
        Vec::from_iter(calls.gaps.iter().map(|it| &it.id)),
        ["removed-2"]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn a_node_removed_before_the_upgrade_leaves_a_call_log_gap_dated_before_the_upgrade() {
    let Some(released) = Release::BEFORE_OPERATIONS.build() else {
        return;
    };
    let mut cluster = Cluster::of_build(released.clone(), 1).await;
    cluster.join().await;
    released.succeed(
        &cluster.path(),
        &["node", "remove", "2", "--profile=profile"],
    );
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let upgraded_ms = now_ms();
    cluster.nodes[0].build = Build::this();
    cluster.start(0).await;
    let gap = until("the gap was recorded", async || {
        list(&cluster.operator(), Default::default())
            .await
            .gaps
            .pop()
    });
    assert!(gap.await.time_ms <= upgraded_ms);
}
