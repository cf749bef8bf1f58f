//! Tests what happens when a node's machine is reverted to a disk snapshot while a service, which
//! has seen later revisions, keeps running.

use std::{fs, time::Duration};

use chancery_client::{Client, Expectations, Proof, Verifier, VerifierConfig, v1};
use chancery_credential::{ConsistencyToken, Revision};
use chancery_tests::{
    agent::{AUDIENCE, Agent, add_owner, mint},
    chancery::{run, succeed},
    cluster::Cluster,
    directory::copy,
    service::Service,
    until::until,
};
use futures::future::join_all;

const PROFILE: [&str; 2] = ["--profile", "profile"];

/// Makes 200 changes, far more than a node makes by itself during a test.
async fn change_much(cluster: &Cluster, prefix: &str) {
    let operator = &cluster.operator();
    let lanes = (0..10).map(async |lane| {
        for number in 0..20 {
            add_owner(operator, &format!("{prefix}-{lane}-{number}")).await;
        }
    });
    join_all(lanes).await;
}

async fn poll(client: &Client, since: &str) -> Result<String, chancery_client::Error> {
    let request = v1::ListChangesRequest {
        since: since.to_owned(),
    };
    Ok(client.send(request).await?.next)
}

/// A command's exit code, and all that it printed.
fn outcome(cluster: &Cluster, command: &[&str]) -> (Option<i32>, String) {
    let output = run(&cluster.path(), &[command, &PROFILE].concat());
    let printed = String::from_utf8([output.stdout, output.stderr].concat());
    (output.status.code(), printed.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reverted_node_sends_no_updates_to_a_service_with_a_later_revision_until_recovery() {
    let mut cluster = Cluster::create(&["--jwks-max-age", "1s"]).await;
    let (home, node) = (cluster.path(), cluster.nodes[0].directory());
    let agent = Agent::register(&cluster, "billing").await;
    let service = Service::register(&cluster, "ledger").await;
    cluster.nodes[0].kill();
    copy(&node, &home.join("snapshot"));
    cluster.start(0).await;
    change_much(&cluster, "lost").await;
    let verifier = Verifier::follow(&service.at(&cluster, &[0]), VerifierConfig::default());
    verifier.ready(Duration::from_secs(60)).await.unwrap();

    cluster.nodes[0].kill();
    fs::remove_dir_all(&node).unwrap();
    fs::rename(home.join("snapshot"), &node).unwrap();
    cluster.start(0).await;
    let is_reported = |cluster: &Cluster| {
        let (code, printed) = outcome(cluster, &["doctor"]);
        let mut faults = printed.lines().filter(|it| it.starts_with("fault"));
        code == Some(6) && faults.any(|it| it.contains("ledger") && it.contains("chancery recover"))
    };
    until("doctor reported the revert", async || {
        is_reported(&cluster).then_some(())
    })
    .await;
    let position = verifier.consistency_token().unwrap();

    // Grow the node's log beyond the revision that the service last saw, and restart the node. The
    // node must still refuse to send changes since that revision, because the service got it from
    // the log that the revert discarded.
    change_much(&cluster, "new").await;
    change_much(&cluster, "newer").await;
    cluster.restart(0).await;
    let refused = poll(&service.at(&cluster, &[0]), &position).await;
    assert_eq!(refused.unwrap_err().reason(), Some("REVISION_UNKNOWN"));
    assert!(is_reported(&cluster));
    let stop = ["stop", "billing", "--until", "verifiers", "--at-most", "1"];
    let (code, printed) = outcome(&cluster, &stop);
    assert!(code == Some(6) && printed.contains("ledger"), "{printed}");
    let client = agent.at(&cluster, &[0]);
    assert_eq!(
        mint(&client).await.unwrap_err().reason(),
        Some("AGENT_SUSPENDED")
    );
    assert_eq!(verifier.consistency_token().unwrap(), position);

    // `chancery recover` must fix the problem without a restart of the service.
    cluster.nodes[0].kill();
    succeed(
        &home,
        &[&["recover", "--dir", "n1", "--yes"][..], &PROFILE].concat(),
    );
    cluster.start(0).await;
    for subject in [&["everything"][..], &["agent", &agent.id]] {
        // Retry `resume`, because a node that has just started may give the request a timestamp
        // from before the suspension. Such a request does not lift the suspension.
        let resume = [&["resume"], subject, &["--reason", "recovered"]].concat();
        until("the suspension ended", async || {
            (outcome(&cluster, &resume).0 == Some(0)).then_some(())
        })
        .await;
    }
    let token = until("the agent got a token", async || mint(&client).await.ok()).await;
    let expected = Expectations::of(AUDIENCE.parse().unwrap());
    let proof = Proof {
        certificate: Some(agent.identity().certificate_thumbprint()),
    };
    until("the service accepted it", async || {
        verifier.verify(&token.token, &expected, &proof).await.ok()
    })
    .await;
    assert!(!is_reported(&cluster));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_down_learns_from_its_peers_which_service_revisions_to_refuse() {
    let mut cluster = Cluster::of(3).await;
    let service = Service::register(&cluster, "ledger").await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let (witness, late) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[late].kill();
    let client = service.at(&cluster, &[witness]);
    let mut position: ConsistencyToken = poll(&client, "").await.unwrap().parse().unwrap();
    position.revision.0 += 150;
    let position = position.to_string();
    poll(&client, &position).await.unwrap_err();

    change_much(&cluster, "new").await;
    until("the leader knew the position", async || {
        let alarms = cluster.nodes[leader].metrics();
        (alarms.sum("chancery_service_ahead") == 1.0).then_some(())
    })
    .await;
    cluster.start(late).await;
    for node in [late, leader] {
        let refused = poll(&service.at(&cluster, &[node]), &position).await;
        assert_eq!(refused.unwrap_err().reason(), Some("REVISION_UNKNOWN"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn service_ahead_alarm_ignores_node_lag_and_fires_for_a_fake_revision_without_an_outage() {
    let mut cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "billing").await;
    let service = Service::register(&cluster, "ledger").await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let lagging = (leader + 1) % 3;
    let alarms = |cluster: &Cluster| {
        cluster.nodes[lagging]
            .metrics()
            .sum("chancery_service_ahead")
    };
    cluster.nodes[lagging].kill();
    change_much(&cluster, "missed").await;
    let position = poll(&service.at(&cluster, &[leader]), "").await.unwrap();
    cluster.spawn(lagging);
    let client = service.at(&cluster, &[lagging]);
    poll(&client, &position).await.unwrap();
    assert_eq!(alarms(&cluster), 0.0);

    let invented = ConsistencyToken {
        revision: Revision(u64::MAX),
        ..position.parse().unwrap()
    };
    poll(&client, &invented.to_string()).await.unwrap_err();
    assert_eq!(alarms(&cluster), 1.0);
    poll(&client, &position).await.unwrap();
    mint(&agent.at(&cluster, &[lagging])).await.unwrap();
    let remove = ["service", "remove", "ledger", "--reason", "it lies"];
    succeed(&cluster.path(), &[&remove[..], &PROFILE].concat());
    until("the alarm ended", async || {
        (alarms(&cluster) == 0.0).then_some(())
    })
    .await;
}
