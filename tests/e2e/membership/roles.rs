//! Leaders, voters, learners, and nodes that only check tokens.

use chancery_client::{Client, v1};
use chancery_tests::{
    agent::{Agent, mint, mint_request},
    chancery::{json, run},
    cluster::Cluster,
    method::reason,
    until::until,
    verify::verdict,
};
use v1::token_service_client::TokenServiceClient;

use super::transcript::with_profile;

/// Runs a command that must succeed, and returns its JSON output.
fn succeed(cluster: &Cluster, arguments: &[&str]) -> serde_json::Value {
    json(&cluster.path(), &with_profile(arguments))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_is_transferred_and_nodes_are_demoted_and_promoted() {
    let cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "calm").await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let next = (leader + 1) % 3;
    let number = (next + 1).to_string();
    // A node that stalls for an election timeout loses the leadership to another.
    for attempt in 1..=2 {
        let moved = succeed(&cluster, &["node", "transfer", &number]);
        if moved["leader"] == next + 1 && cluster.leader(&[0, 1, 2]).await == next {
            break;
        }
        assert!(attempt < 2, "{moved}");
    }

    // The leader itself is demoted: it transfers leadership first, and then serves as a learner.
    succeed(&cluster, &["node", "demote", &number]);
    assert_ne!(cluster.leader(&[0, 1, 2]).await, next);
    let nodes = succeed(&cluster, &["node", "list"]);
    assert_eq!(nodes[next]["standing"], "learner");
    mint(&agent.at(&cluster, &[next])).await.unwrap();
    succeed(&cluster, &["node", "promote", &number]);
    let nodes = succeed(&cluster, &["node", "list"]);
    assert_eq!(nodes[next]["standing"], "voter");
}

/// Sends one request to mint, which must be refused, without retries.
async fn refusal(agent: &Client) -> tonic::Status {
    let mut tokens = TokenServiceClient::new(agent.channel().unwrap());
    tokens.mint(mint_request()).await.unwrap_err()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_only_node_is_ready_mints_nothing_and_cannot_vote() {
    let mut cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "watched").await;
    let position = cluster.admit_as(&["--check-only"]);
    cluster.spawn(position);
    until("the node was fresh", || async {
        cluster.status(position).await.ok()?.fresh.then_some(())
    })
    .await;
    let minted = mint(&agent.at(&cluster, &[position, 0])).await.unwrap();
    let valid = verdict(
        &cluster,
        position,
        &agent,
        &minted.token,
        &minted.consistency_token,
    );
    assert_eq!(valid.await, None, "it checks, and the SDK mints elsewhere");
    let refused = refusal(&agent.at(&cluster, &[position])).await;
    assert_eq!(reason(&refused), "CHECK_ONLY", "{refused}");
    assert!(cluster.status(position).await.unwrap().issuer.is_none());
    let admin = cluster.nodes[position].admin();
    until("the node was ready", || async {
        let answer = chancery_tests::http::get(&admin, "/readyz")?;
        (answer.0 == 200).then_some(())
    })
    .await;

    let output = run(
        &cluster.path(),
        &with_profile(&["node", "promote", "2", "--output", "json"]),
    );
    assert_eq!(output.status.code(), Some(3));
    let error: serde_json::Value = serde_json::from_slice(&output.stderr).unwrap();
    assert_eq!(error["error"]["reason"], "CHECK_ONLY_VOTER");
    let nodes = succeed(&cluster, &["node", "list"]);
    assert_eq!(nodes[1]["check_only"], true);
}
