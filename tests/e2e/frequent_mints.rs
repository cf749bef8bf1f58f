//! An agent that mints often, one token at a time, is moved to a stream.

use chancery_client::{Client, v1::subject::Subject};
use chancery_tests::{
    agent::{Agent, mint},
    cluster::Cluster,
    http::get,
    stop::suspend,
    until::until,
};

const STREAMED: &str =
    "chancery_request_seconds_count{method=\"/chancery.v1.TokenService/MintStream\"}";

/// Mints until a running node has answered on a stream, and returns that node's position.
async fn mint_until_streamed(cluster: &Cluster, client: &Client) -> usize {
    until("a mint was streamed", || async {
        mint(client).await.unwrap();
        let mut nodes = cluster.nodes.iter();
        nodes.position(|node| {
            node.pid().is_some() && get(&node.admin(), "/metrics").unwrap().1.contains(STREAMED)
        })
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_streaming_agent_fails_over_and_is_refused_once_suspended() {
    let mut cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "steady").await;
    let client = agent.at(&cluster, &[0, 1, 2]);
    let first = mint_until_streamed(&cluster, &client).await;
    cluster.nodes[first].kill();
    mint_until_streamed(&cluster, &client).await;

    suspend(&cluster.operator(), Subject::Agent(agent.id.clone())).await;
    let streamed = mint(&client).await.unwrap_err();
    let unary = mint(&agent.at(&cluster, &[0, 1, 2])).await.unwrap_err();
    assert!(unary.reason().is_some(), "{unary}");
    assert_eq!(streamed.reason(), unary.reason());
}
