//! A read replica keeps no activity statistics or spending totals. It gets them from the voters,
//! and so gives the same answers.

use std::net::IpAddr;

use chancery_client::v1;
use chancery_tests::{
    agent::{Agent, mint},
    calls::{counted_model_calls, model_call, now_ms},
    chancery::{json, succeed},
    cluster::Cluster,
    https,
    oauth::TOKEN_FORM,
    until::until,
};
use serde_json::Value;

const REPLICA: usize = 3;

async fn three_voters_and_a_replica() -> Cluster {
    let mut cluster = Cluster::of(3).await;
    cluster.join().await;
    cluster
}

fn run_at(cluster: &Cluster, position: usize, line: &str) -> Value {
    let endpoint = cluster.nodes[position].api();
    let line = format!("{line} --profile profile --endpoint {endpoint}");
    json(&cluster.path(), &Vec::from_iter(line.split(' ')))
}

async fn record_model_call(cluster: &Cluster, position: usize, agent: &Agent, sequence: u64) {
    let mut report = v1::RecordCallsRequest::default();
    (report.process, report.sequence, report.time_ms) = (1, sequence, now_ms());
    report.tokens = vec![model_call(&agent.id, "token")];
    cluster.operator_at(position).send(report).await.unwrap();
}

async fn until_counted(cluster: &Cluster, position: usize, mints: u64, model_calls: u64) {
    let operator = cluster.operator_at(position);
    until("the node knew all mints and model calls", async || {
        let request = v1::ListActivityRequest {
            agent: "spiffe://test.example/billing".to_owned(),
            ..Default::default()
        };
        let agent = operator.send(request).await.ok()?.agents.pop()?;
        let minted = agent.uses.iter().find(|it| it.kind == "grant")?.minted;
        (minted == mints && counted_model_calls(&operator).await? == model_calls).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_reports_cluster_wide_activity_and_spending_without_aggregating_them() {
    let mut cluster = three_voters_and_a_replica().await;
    let agent = Agent::register(&cluster, "billing").await;
    for (position, sequence) in [(0, 1), (REPLICA, 2)] {
        mint(&agent.at(&cluster, &[position])).await.unwrap();
        record_model_call(&cluster, position, &agent, sequence).await;
    }
    until_counted(&cluster, REPLICA, 2, 2).await;
    let merged = |position: usize| {
        (cluster.nodes[position].metrics()).sum("chancery_activity_rows_merged_total")
    };
    // So far, only the leader is known to have merged the activity reports. Wait until another
    // voter has merged some too, before checking that the replica has merged none.
    until("another voter merged activity", async || {
        (merged(1) > 0.0).then_some(())
    })
    .await;
    assert_eq!(merged(REPLICA), 0.0);

    // A replica does not save activity on disk, so it must report its last mints before it shuts
    // down.
    mint(&agent.at(&cluster, &[REPLICA])).await.unwrap();
    assert_eq!(cluster.nodes[REPLICA].stop(), Some(0));
    until_counted(&cluster, 1, 3, 2).await;
    cluster.start(REPLICA).await;

    // The replica asks the leader first. Kill the leader to check that it falls back to another
    // voter.
    let leader = cluster.leader(&[0, 1, 2]).await;
    cluster.nodes[leader].kill();
    until_counted(&cluster, REPLICA, 3, 2).await;
    cluster.start(leader).await;
    run_at(&cluster, REPLICA, "slow billing --reason test");

    run_at(&cluster, 0, "agent remove billing --reason test");
    let (from, api) = (IpAddr::from([127, 0, 0, 9]), cluster.nodes[REPLICA].api());
    until("the removed key raised a finding", async || {
        let (key, request) = (agent.identity(), ("/oauth/token", TOKEN_FORM));
        https::post_from(from, &api, &cluster.root(), Some(&key), request).await;
        let findings = run_at(&cluster, 0, "findings");
        let mut findings = findings.as_array().unwrap().iter();
        findings
            .any(|it| it["signal"] == "former-key")
            .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_promoted_replica_starts_aggregating_activity_and_a_demoted_voter_deletes_its_copy() {
    let mut cluster = three_voters_and_a_replica().await;
    let agent = Agent::register(&cluster, "billing").await;
    mint(&agent.at(&cluster, &[2])).await.unwrap();
    record_model_call(&cluster, 2, &agent, 1).await;
    until_counted(&cluster, 2, 1, 1).await;
    cluster.restart(2).await;
    let saved = cluster.nodes[2].directory().join("records/activity");
    assert!(saved.exists());

    cluster.promote(REPLICA).await;
    run_at(&cluster, 0, "node demote 3");
    until("the table was dropped", async || {
        (!saved.exists()).then_some(())
    })
    .await;
    mint(&agent.at(&cluster, &[2])).await.unwrap();
    record_model_call(&cluster, 2, &agent, 2).await;
    until("the new voter merged activity", async || {
        let metrics = cluster.nodes[REPLICA].metrics();
        (metrics.sum("chancery_activity_rows_merged_total") > 0.0).then_some(())
    })
    .await;
    until_counted(&cluster, REPLICA, 2, 2).await;
    until_counted(&cluster, 2, 2, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_at_a_replica_has_the_spending_totals_of_a_voter() {
    let mut cluster = three_voters_and_a_replica().await;
    let agent = Agent::register(&cluster, "billing").await;
    mint(&agent.at(&cluster, &[0])).await.unwrap();
    record_model_call(&cluster, 0, &agent, 1).await;
    until_counted(&cluster, 0, 1, 1).await;
    // The replica's backup copies a voter's totals file. A voter saves that file at startup and
    // then every minute, so restart the voter to update it.
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let totals = cluster.nodes[0].directory().join("calls/spending/0.totals");
    let earlier = std::fs::read(&totals).unwrap_or_default();
    cluster.start(0).await;
    until("the voter had saved its totals", async || {
        (std::fs::read(&totals).ok()? != earlier).then_some(())
    })
    .await;
    succeed(&cluster.path(), &["backup", "key"]);
    run_at(
        &cluster,
        REPLICA,
        "backup create backup.bin --for backup.pub",
    );

    let restored = cluster.request();
    let node = &cluster.nodes[restored];
    let (api, peer, san) = (node.api(), node.peer(), node.address);
    let line = format!(
        "restore backup.bin --key backup.key --ca ca --dir n5 --name n5 --san {san} --api {api} --peer {peer} \
         --profile profile"
    );
    cluster.nodes.iter_mut().for_each(|node| node.kill());
    succeed(&cluster.path(), &Vec::from_iter(line.split(' ')));
    cluster.start(restored).await;
    let operator = cluster.operator_at(restored);
    let counted = until("the totals were loaded", || counted_model_calls(&operator));
    assert_eq!(counted.await, 1);
}
