//! Nodes that are lost, compromised or revoked, and removals that are refused.

use std::time::Duration;

use chancery_client::v1;
use chancery_tests::{
    agent::{Agent, mint},
    chancery::{json, run},
    cluster::Cluster,
    peer,
    preload::{SlowDisk, compile},
    until::until,
    verify::verdict,
};
use rustls::{AlertDescription, Error as TlsError};

use super::transcript::with_profile;

/// Runs a command that must be refused, and returns its error output.
fn refused(cluster: &Cluster, arguments: &[&str]) -> String {
    let output = run(&cluster.path(), &with_profile(arguments));
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(3), "{arguments:?}: {stderr}");
    stderr
}

/// Runs a command that must succeed, and returns its JSON output.
fn succeed(cluster: &Cluster, arguments: &[&str]) -> serde_json::Value {
    json(&cluster.path(), &with_profile(arguments))
}

async fn standing(cluster: &Cluster, position: usize, number: u64) -> v1::node::Standing {
    let status = cluster.status(position).await.unwrap();
    let node = status.nodes.into_iter().find(|node| node.number == number);
    node.unwrap().standing()
}

/// Waits until the leader, one of `others`, has noticed that a node does not answer.
async fn noticed_as_lost(cluster: &Cluster, lost: usize, others: &[usize]) {
    let number = u64::try_from(lost + 1).unwrap();
    until("the leader had noticed that the node is lost", || async {
        let leader = cluster.leader(others).await;
        let status = cluster.status(leader).await.ok()?;
        let lost = status.nodes.iter().find(|node| node.number == number)?;
        let silent = lost.heard_ms.is_none_or(|ago| ago > 2_000);
        (status.leader == status.node && silent).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_node_is_removed_and_its_number_is_never_used_again() {
    let mut cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "steady").await;
    let stderr = refused(&cluster, &["node", "remove", "3", "--lost"]);
    assert!(
        stderr.contains("node 3 answers, so it is not lost"),
        "{stderr}"
    );
    cluster.nodes[2].kill();
    noticed_as_lost(&cluster, 2, &[0, 1]).await;
    let stderr = refused(&cluster, &["node", "remove", "3"]);
    assert!(
        stderr.contains("does not answer") && stderr.contains("--lost"),
        "it names the next step: {stderr}"
    );
    let stderr = refused(&cluster, &["node", "remove", "2"]);
    assert!(
        stderr.contains(
            "3 voters of which 2 answer; without node 2 it would have 2 voters of which 1 answers, \
             and 2 are needed"
        ),
        "{stderr}"
    );
    let before = cluster.status(0).await.unwrap();
    assert!(
        before.nodes.iter().all(|node| !node.retiring),
        "a refused removal changes nothing"
    );

    let removed = succeed(&cluster, &["node", "remove", "3", "--lost"]);
    assert_eq!(removed["standing"], "removed");
    assert_eq!(standing(&cluster, 0, 3).await, v1::node::Standing::Removed);
    let again = succeed(&cluster, &["node", "remove", "3"]);
    assert_eq!(
        again["standing"], "removed",
        "the same command again succeeds"
    );

    // A handshake with its key gets the alert for revoked certificates, and its process ends each
    // time.
    let key = cluster.nodes[2].directory().join("peer.key");
    let key = std::fs::read_to_string(key).unwrap();
    let rejected = peer::handshake(&cluster.nodes[0].peer(), &key).await;
    assert_eq!(
        rejected.unwrap_err(),
        TlsError::AlertReceived(AlertDescription::CertificateRevoked)
    );
    for _ in 0..2 {
        let configuration = cluster.nodes[2].configuration();
        let output = run(
            &cluster.path(),
            &["serve", "--config", configuration.to_str().unwrap()],
        );
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(3), "{stderr}");
        assert!(
            stderr.contains("node 3 was permanently removed from the cluster"),
            "{stderr}"
        );
    }
    let stderr = refused(&cluster, &["node", "promote", "3"]);
    assert!(stderr.contains("NODE_REMOVED"), "{stderr}");

    // The machine joins again as another node.
    let fourth = cluster.join().await;
    succeed(&cluster, &["node", "promote", "4"]);
    mint(&agent.at(&cluster, &[fourth])).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removing_a_lost_node_succeeds_when_slow_disks_make_it_outlast_a_request_timeout() {
    let files = tempfile::tempdir().unwrap();
    let library = compile("sync", files.path());
    let mut disks = Vec::new();
    let mut cluster = Cluster::on_three_hosts(|node| {
        let file = files.path().join(&node.name);
        disks.push(SlowDisk::of(node.place(), &library, &file));
    })
    .await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let (entrance, lost) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.nodes[lost].kill();
    noticed_as_lost(&cluster, lost, &[leader, entrance]).await;
    for disk in &disks {
        disk.sync_takes(Duration::from_secs(1));
    }
    // Send the removal through a follower, and make it outlast one request's timeout.
    let (lost, endpoint) = ((lost + 1).to_string(), cluster.nodes[entrance].api());
    let directory = cluster.path();
    let removal = tokio::task::spawn_blocking(move || {
        let remove = ["node", "remove", &lost, "--lost", "--endpoint", &endpoint];
        json(&directory, &with_profile(&remove))
    });
    assert_eq!(removal.await.unwrap()["standing"], "removed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compromised_node_loses_its_signing_keys_and_its_vote_at_once() {
    let cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "robbed").await;
    let stolen = mint(&agent.at(&cluster, &[1])).await.unwrap();
    let other = mint(&agent.at(&cluster, &[0])).await.unwrap();
    let removed = succeed(
        &cluster,
        &[
            "node",
            "remove",
            "2",
            "--compromised",
            "--reason",
            "a break-in",
        ],
    );
    let token = removed["committed"]["consistency_token"].as_str().unwrap();
    for position in [0, 2] {
        let refused = verdict(&cluster, position, &agent, &stolen.token, token).await;
        assert_eq!(refused.as_deref(), Some("ISSUER_REVOKED"));
        let accepted = verdict(&cluster, position, &agent, &other.token, token).await;
        assert_eq!(accepted, None, "tokens of other nodes stay valid");
        let standing = standing(&cluster, position, 2).await;
        assert_eq!(standing, v1::node::Standing::Removed, "it has no vote");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_node_is_readmitted_with_new_keys_and_its_data() {
    let mut cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "patient").await;
    succeed(
        &cluster,
        &["epoch", "revoke", "--node", "3", "--reason", "a mistake"],
    );
    cluster.nodes[2].kill();
    let (old, new) = (
        cluster.nodes[2].directory(),
        cluster.path().join("n3-again"),
    );
    let (api, peer) = (cluster.nodes[2].api(), cluster.nodes[2].peer());
    let admin = cluster.nodes[2].admin();
    let san = cluster.nodes[2].address.to_string();
    let mut request = vec!["node", "request", "--dir", "n3-again", "--name", "n3"];
    request.extend(["--api", &api, "--peer", &peer]);
    request.extend([
        "--api-listen",
        &api,
        "--peer-listen",
        &peer,
        "--admin-listen",
        &admin,
    ]);
    let _ = json(&cluster.path(), &request);
    let mut readmit = vec!["node", "readmit", "3", "--request", "n3-again/request.json"];
    readmit.extend([
        "--san",
        &san,
        "--ca",
        "ca",
        "--admission",
        "n3-again.admission",
    ]);
    let readmitted = succeed(&cluster, &readmit);
    assert_eq!(readmitted["node"], 3);

    // Without its data the node would have lost its votes.
    let join = ["join", "--dir", "n3-again", "n3-again.admission"];
    let output = run(&cluster.path(), &join);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{stderr}");
    std::fs::rename(old.join("data"), new.join("data")).unwrap();
    let _ = json(&cluster.path(), &join);
    std::fs::rename(&old, cluster.path().join("n3-before")).unwrap();
    std::fs::rename(&new, &old).unwrap();
    // `node.toml` names the directory that it was made for.
    let configuration = cluster.nodes[2].configuration();
    let text = std::fs::read_to_string(&configuration).unwrap();
    std::fs::write(&configuration, text.replace("n3-again", "n3")).unwrap();
    cluster.start(2).await;
    mint(&agent.at(&cluster, &[2])).await.unwrap();
    assert_eq!(standing(&cluster, 2, 3).await, v1::node::Standing::Voter);
}
