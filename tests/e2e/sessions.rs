//! Session consistency: a client sees its earlier reads and writes at every node, even a lagging
//! one.

use chancery_client::{Client, meta, v1};
use chancery_credential::{ClusterId, ConsistencyToken, Revision};
use chancery_tests::{
    agent::{AUDIENCE, Agent, OWNER, mint, register},
    cluster::{Cluster, long_retries},
    method::reason,
    until::until,
};
use rustix::process::Signal;
use tonic::Request;
use v1::{agent_service_client::AgentServiceClient, cluster_service_client::ClusterServiceClient};

/// Waits until a node has applied this revision.
async fn await_revision(cluster: &Cluster, node: usize, min_revision: &str) {
    let request = v1::StatusRequest {
        min_revision: min_revision.to_owned(),
    };
    let status = cluster.operator_at(node).status(request).await;
    status.unwrap();
}

async fn suspend(client: &Client, agent: &Agent) -> String {
    let request = v1::SuspendRequest {
        meta: meta("odd").unwrap(),
        subject: Some(v1::Subject {
            subject: Some(v1::subject::Subject::Agent(agent.id.clone())),
        }),
    };
    let suspended = client.suspend(request).await;
    suspended.unwrap().committed.unwrap().consistency_token
}

async fn get(client: &Client, agent: &Agent) -> v1::Agent {
    let request = v1::GetRequest {
        id: agent.id.clone(),
        min_revision: String::new(),
    };
    let found = client.get_agent(request).await;
    found.unwrap().agent.unwrap()
}

async fn listed(client: &Client) -> Vec<String> {
    let request = v1::ListRequest::default();
    let page = client.list_agents(request).await.unwrap();
    let specs = page.agents.into_iter().filter_map(|agent| agent.spec);
    specs.map(|spec| spec.id).collect()
}

/// The reason why a node refuses the token; empty when it accepts it.
async fn verdict(client: &Client, agent: &Agent, token: &str) -> String {
    let thumbprint = agent.identity().certificate_thumbprint();
    let request = v1::VerifyRequest {
        token: token.to_owned(),
        audience: AUDIENCE.to_owned(),
        certificate_sha256: thumbprint.as_bytes().to_vec(),
        min_revision: String::new(),
    };
    let answer = client.verify_token(request).await;
    answer.unwrap().reason
}

/// The client fails over to a lagging node, which must catch up with the client's writes before it
/// responds, although the caller sets no `min_revision`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_reads_its_own_writes_after_failover() {
    let mut cluster = Cluster::of(3).await;
    let suspended = Agent::register(&cluster, "suspended").await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let behind = (leader + 1) % 3;
    let minted = mint(&suspended.at(&cluster, &[leader])).await.unwrap();
    await_revision(&cluster, behind, &minted.consistency_token).await;
    let operator = Some(cluster.operator_identity());
    let client = cluster.client(&[leader, behind], operator, long_retries());

    cluster.nodes[behind].signal(Signal::STOP);
    until("the process stood still", || async {
        cluster.nodes[behind].is_paused().then_some(())
    })
    .await;
    suspend(&client, &suspended).await;
    let new = Agent::unregistered("new", OWNER);
    register(&client, new.spec()).await.unwrap();

    // The two remaining nodes have to elect a leader before the node that is behind gets the
    // changes. The client's requests are sent to it at once.
    cluster.nodes[leader].kill();
    let (found, was_suspended, all, refused, ()) = tokio::join!(
        get(&client, &new),
        get(&client, &suspended),
        listed(&client),
        verdict(&client, &suspended, &minted.token),
        async { cluster.nodes[behind].signal(Signal::CONT) },
    );
    assert_eq!(found.spec.unwrap().id, new.id);
    assert!(was_suspended.suspended);
    assert_eq!(all, [new.id, suspended.id]);
    assert_eq!(refused, "AGENT_REVOKED");
}

/// A request with a consistency token in its headers, as any client can send it.
fn with_min_revision<T>(message: T, min_revision: &str) -> Request<T> {
    let mut request = Request::new(message);
    let min_revision = min_revision.parse().unwrap();
    request
        .metadata_mut()
        .insert("chancery-min-revision", min_revision);
    request
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn listing_agents_returns_a_consistency_token_and_validates_the_min_revision_header() {
    let cluster = Cluster::of(1).await;
    let channel = cluster.operator_at(0).channel().unwrap();
    let mut agents = AgentServiceClient::new(channel.clone());
    let list = v1::ListRequest::default();
    let answer = agents.list(list.clone()).await.unwrap();
    let header = answer.metadata().get("chancery-consistency-token").unwrap();
    let header = header.to_str().unwrap().to_owned();
    let seen: ConsistencyToken = header.parse().unwrap();
    agents
        .list(with_min_revision(list.clone(), &header))
        .await
        .unwrap();

    let beyond = ConsistencyToken {
        revision: Revision(seen.revision.0 + 1_000_000),
        ..seen
    };
    let elsewhere = ConsistencyToken {
        lineage: ClusterId {
            generation: 9,
            random: 9,
        },
        ..seen
    };
    for (seen, expected) in [
        (beyond.to_string(), "REVISION_UNKNOWN"),
        (elsewhere.to_string(), "OTHER_LINEAGE"),
        ("whatever".to_owned(), "INVALID_FIELD"),
    ] {
        let refused = agents.list(with_min_revision(list.clone(), &seen)).await;
        let refused = refused.unwrap_err();
        assert_eq!(reason(&refused), expected, "{refused}");
        assert!(
            refused.message().contains("chancery-min-revision"),
            "{refused}"
        );
        // `Status` is still answered, so that the reason can be investigated.
        let status = with_min_revision(v1::StatusRequest::default(), &seen);
        let mut cluster = ClusterServiceClient::new(channel.clone());
        cluster.status(status).await.unwrap();
    }
}
