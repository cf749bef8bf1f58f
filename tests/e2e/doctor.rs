//! `chancery doctor` finds a problem, and its advice fixes it.

use std::fs;

use chancery_client::v1;
use chancery_tests::{
    calls::{batch, entry, report},
    chancery::{run, succeed},
    cluster::Cluster,
    exporter::Exporter,
    until::until,
};
use serde_json::Value;

/// The problem and the advice of each finding.
fn findings(cluster: &Cluster) -> Vec<(String, String)> {
    let output = run(
        &cluster.path(),
        &["doctor", "--profile=profile", "--output=json"],
    );
    let findings: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
    let text = |it: &Value| it.as_str().unwrap().to_owned();
    findings
        .iter()
        .map(|it| (text(&it["what"]), text(&it["next"])))
        .collect()
}

/// Waits for a finding that contains `text`, and returns its advice.
async fn advice(cluster: &Cluster, text: &str) -> String {
    until(&format!("doctor said `{text}`"), || async {
        let mut findings = findings(cluster).into_iter();
        let found = findings.find(|(what, next)| what.contains(text) || next.contains(text));
        found.map(|(_, next)| next)
    })
    .await
}

async fn gone(cluster: &Cluster, text: &str) {
    until(&format!("doctor no longer said `{text}`"), || async {
        findings(cluster)
            .iter()
            .all(|(what, _)| !what.contains(text))
            .then_some(())
    })
    .await;
}

/// Runs the last command that `advice` names.
fn follow(cluster: &Cluster, advice: &str, options: &[&str]) {
    let (_, command) = advice.rsplit_once("`chancery ").unwrap();
    let mut arguments = Vec::from_iter(command.split('`').next().unwrap().split(' '));
    arguments.extend(options.iter().chain(&["--profile=profile"]));
    succeed(&cluster.path(), &arguments);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_advice_works_while_one_voter_after_another_is_lost() {
    let mut cluster = Cluster::of(3).await;
    let learner = cluster.join().await;
    cluster.nodes[2].kill();
    follow(&cluster, &advice(&cluster, "remove 3 --lost").await, &[]);
    follow(&cluster, &advice(&cluster, "node promote 4").await, &[]);
    gone(&cluster, "two voters").await;

    until("node 1 was the leader", || async {
        let transfer = run(
            &cluster.path(),
            &["node", "transfer", "1", "--profile=profile"],
        );
        transfer.status.success().then_some(())
    })
    .await;
    cluster.nodes[1].kill();
    cluster.nodes[learner].kill();
    let recovery = advice(&cluster, "needs 2 of 3 voters").await;
    let all = findings(&cluster);
    assert_eq!(all[0].1, recovery, "{all:?}");
    assert!(
        all.iter().all(|(_, next)| !next.contains("node remove")),
        "{all:?}"
    );
    cluster.nodes[0].kill();
    follow(&cluster, &recovery.replace("DIR", "n1"), &["--yes"]);
    cluster.start(0).await;
    follow(
        &cluster,
        &advice(&cluster, "resume everything").await,
        &["--reason=recovered"],
    );
    gone(&cluster, "suspended").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exporter_is_watched_until_it_is_retired_unless_it_ran_once() {
    let cluster = Cluster::of(1).await;
    let operator = cluster.operator();
    let listed = || async {
        let list = operator.list_exporters(v1::ListExportersRequest::default());
        list.await.unwrap().exporters
    };
    succeed(
        &cluster.path(),
        &["export", "out", "--once", "--profile=profile"],
    );
    assert_eq!(listed().await, []);
    let exporter = Exporter::start(&cluster, "./out/").await;
    let status = until("the exporter reported", || async { listed().await.pop() }).await;
    exporter.stop();

    let mut late = v1::ReportExporterRequest::default();
    (late.destination, late.delay_ms) = (status.destination, 3_600_000);
    operator.report_exporter(late).await.unwrap();
    advice(&cluster, "/out is 60 minutes behind").await;
    succeed(
        &cluster.path(),
        &["export", "out", "--retire", "--profile=profile"],
    );
    assert_eq!(listed().await, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unwritable_call_log_is_reported_until_it_is_repaired() {
    let cluster = Cluster::of(1).await;
    // Permissions would not stop a test that runs as root.
    let obstacle = cluster.nodes[0].directory().join("calls");
    fs::remove_dir_all(&obstacle).unwrap();
    fs::write(&obstacle, "").unwrap();
    let call = entry("spiffe://test.example/billing", "AAAA", "pay.send");
    let _ = report(&cluster.operator_at(0), &batch(1, vec![call])).await;
    advice(&cluster, "cannot write its call log").await;
    fs::remove_file(obstacle).unwrap();
    gone(&cluster, "call log").await;
}
