//! Enforcement on real processes: once a suspension is answered as ENFORCED, every node refuses the
//! agent's tokens, also one that was paused, killed or stopped meanwhile.

use std::time::Duration;

use chancery_client::{Client, Error, Minted, meta, v1};
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint},
    cluster::{Cluster, long_retries, short_retries},
    until::until,
};
use rustix::process::Signal;
use tonic::{Code, Status};
use v1::{EnforcementState, Wait, subject::Subject, token_service_client::TokenServiceClient};

/// An operator client for one node, with a long retry deadline.
fn operator_of(cluster: &Cluster, position: usize) -> Client {
    cluster.client(
        &[position],
        Some(cluster.operator_identity()),
        long_retries(),
    )
}

/// Suspends the agent, and waits up to `wait_at_most` for the enforcement stage `wait`.
async fn suspend(
    operator: &Client,
    agent: &Agent,
    wait: Wait,
    wait_at_most: Duration,
) -> v1::Committed {
    let mut meta = meta("a test").unwrap().unwrap();
    meta.set_wait(wait);
    meta.wait_at_most = Some(wait_at_most.try_into().unwrap());
    let request = v1::SuspendRequest {
        meta: Some(meta),
        subject: Some(v1::Subject {
            subject: Some(Subject::Agent(agent.id.clone())),
        }),
    };
    let suspended = operator.suspend(request).await;
    suspended.unwrap().committed.unwrap()
}

/// Suspends the agent, and waits until that is enforced on every node.
async fn suspend_everywhere(operator: &Client, agent: &Agent) -> v1::Enforcement {
    let timeout = Duration::from_secs(20);
    let committed = suspend(operator, agent, Wait::Unspecified, timeout).await;
    await_enforced(operator, &committed).await
}

async fn await_enforced(client: &Client, committed: &v1::Committed) -> v1::Enforcement {
    let token = &committed.consistency_token;
    let enforcement = client
        .await_enforced(token, Wait::Nodes, Duration::from_secs(20))
        .await
        .unwrap();
    assert_eq!(
        enforcement.state(),
        EnforcementState::Enforced,
        "{enforcement:?}"
    );
    enforcement
}

/// Verifies a token at one node, without retries or a minimum revision.
async fn verify_at(
    cluster: &Cluster,
    position: usize,
    agent: &Agent,
    minted: &Minted,
) -> Result<v1::VerifyResponse, Status> {
    let node = cluster.client(
        &[position],
        Some(cluster.operator_identity()),
        short_retries(),
    );
    let certificate = agent.identity().certificate_thumbprint();
    let mut tokens = TokenServiceClient::new(node.channel().unwrap());
    let request = v1::VerifyRequest {
        token: minted.token.clone(),
        audience: AUDIENCE.to_owned(),
        certificate_sha256: certificate.as_bytes().to_vec(),
        min_revision: String::new(),
    };
    tokens
        .verify(request)
        .await
        .map(tonic::Response::into_inner)
}

/// Asserts that the node refused the token, or did not serve at all.
fn assert_refused(position: usize, verdict: &Result<v1::VerifyResponse, Status>) {
    match verdict {
        Ok(response) => assert_eq!(
            response.verdict(),
            v1::verify_response::Verdict::Refused,
            "node {}: {response:?}",
            position + 1
        ),
        Err(status) => assert_eq!(status.code(), Code::Unavailable, "{status}"),
    }
}

/// Asserts that the node mints no token for the agent.
async fn assert_mints_nothing(cluster: &Cluster, position: usize, agent: &Agent) {
    let node = cluster.client(&[position], Some(agent.identity()), short_retries());
    let refused = mint(&node).await.unwrap_err();
    match refused {
        Error::Refused(refusal) => assert_eq!(refusal.reason, "AGENT_SUSPENDED"),
        Error::Unavailable { .. } | Error::Unknown { .. } => {}
        other => panic!("{other}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_enforced_every_node_refuses_the_agent_and_its_tokens() {
    let cluster = Cluster::of(3).await;
    for round in 0..10 {
        let agent = Agent::register(&cluster, &format!("agent-{round}")).await;
        let minted = mint(&agent.at(&cluster, &[round % 3])).await.unwrap();
        let operator = operator_of(&cluster, round % 3);
        suspend_everywhere(&operator, &agent).await;
        for position in 0..3 {
            let verdict = verify_at(&cluster, position, &agent, &minted).await;
            assert_refused(position, &verdict);
            assert_mints_nothing(&cluster, position, &agent).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_paused_during_a_suspension_refuses_afterwards() {
    let cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "paused").await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let paused = (leader + 1) % 3;
    let minted = mint(&agent.at(&cluster, &[paused])).await.unwrap();
    until("the node accepted it", || async {
        let verdict = verify_at(&cluster, paused, &agent, &minted).await.ok()?;
        (verdict.verdict() == v1::verify_response::Verdict::Valid).then_some(())
    })
    .await;
    cluster.nodes[paused].signal(Signal::STOP);
    until("the process stood still", || async {
        cluster.nodes[paused].is_paused().then_some(())
    })
    .await;

    let operator = operator_of(&cluster, leader);
    let at_once = Duration::from_millis(1);
    let committed = suspend(&operator, &agent, Wait::Nodes, at_once).await;
    let enforcement = committed.enforcement.clone().unwrap();
    assert_ne!(enforcement.state(), EnforcementState::Unknown);
    let enforcement = await_enforced(&operator_of(&cluster, (leader + 2) % 3), &committed).await;
    assert!(
        enforcement.waited_out.is_empty() || enforcement.waited_out == [paused as u64 + 1],
        "{enforcement:?}"
    );
    // This request is sent before the node can know of the suspension.
    let early = tokio::spawn({
        let node = cluster.client(&[paused], Some(agent.identity()), short_retries());
        async move { mint(&node).await }
    });
    cluster.nodes[paused].signal(Signal::CONT);
    assert!(
        early.await.unwrap().is_err(),
        "it minted for a suspended agent"
    );
    let verdict = verify_at(&cluster, paused, &agent, &minted).await;
    assert_refused(paused, &verdict);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enforcement_waits_out_the_read_lease_of_a_killed_node_but_not_of_a_drained_one() {
    let mut cluster = Cluster::of(3).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let stopped = (leader + 1) % 3;
    let operator = operator_of(&cluster, leader);

    let first = Agent::register(&cluster, "drained").await;
    assert_eq!(cluster.nodes[stopped].stop(), Some(0));
    let enforcement = suspend_everywhere(&operator, &first).await;
    assert!(
        enforcement.waited_out.is_empty(),
        "it had given its proofs back: {enforcement:?}"
    );

    cluster.spawn(stopped);
    cluster.serving(stopped).await;
    let second = Agent::register(&cluster, "killed").await;
    cluster.nodes[stopped].kill();
    suspend_everywhere(&operator, &second).await;
    cluster.spawn(stopped);
    cluster.serving(stopped).await;
    assert_mints_nothing(&cluster, stopped, &first).await;
    assert_mints_nothing(&cluster, stopped, &second).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_draining_leader_transfers_leadership_and_delays_no_enforcement() {
    let mut cluster = Cluster::of(3).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let others: Vec<usize> = (0..3).filter(|other| *other != leader).collect();
    let agent = Agent::register(&cluster, "steady").await;
    assert_eq!(cluster.nodes[leader].stop(), Some(0));
    let next = cluster.leader(&others).await;
    let enforcement = suspend_everywhere(&operator_of(&cluster, next), &agent).await;
    assert!(enforcement.waited_out.is_empty(), "{enforcement:?}");
}

/// An empty list of pending nodes would wrongly suggest that the change is already enforced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_leader_the_enforcement_status_lists_every_node_as_pending() {
    let cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "stranded").await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let [asked, other] = [(leader + 1) % 3, (leader + 2) % 3];
    let operator = operator_of(&cluster, asked);
    let committed = suspend(&operator, &agent, Wait::Committed, Duration::from_secs(5)).await;
    for position in [leader, other] {
        let node = &cluster.nodes[position];
        node.signal(Signal::STOP);
        until("the node paused", || async {
            node.is_paused().then_some(())
        })
        .await;
    }
    let token = &committed.consistency_token;
    let waiting = operator.await_enforced(token, Wait::Nodes, Duration::from_secs(1));
    let enforcement = waiting.await.unwrap();
    for position in [leader, other] {
        cluster.nodes[position].signal(Signal::CONT);
    }
    assert_eq!(enforcement.state(), EnforcementState::Committed);
    assert_eq!(enforcement.waiting_for, [1, 2, 3]);
    await_enforced(&operator, &committed).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_suspension_can_return_at_commit_and_its_enforcement_be_awaited_later() {
    let cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "hasty").await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let operator = operator_of(&cluster, leader);
    let span = Duration::from_secs(5);
    let committed = suspend(&operator, &agent, Wait::Committed, span).await;
    let enforcement = committed.enforcement.clone().unwrap();
    assert_eq!(enforcement.state(), EnforcementState::Committed);
    await_enforced(&operator_of(&cluster, (leader + 1) % 3), &committed).await;
    // Without subscribers, a change is enforced in all verifiers once the nodes have run long
    // enough to know that.
    let token = &committed.consistency_token;
    let timeout = Duration::from_secs(30);
    let enforcement = operator
        .await_enforced(token, Wait::Verifiers, timeout)
        .await;
    assert!(enforcement.unwrap().verifiers);

    let garbled = operator.await_enforced("AAAA", Wait::Nodes, span).await;
    let Err(Error::Refused(refusal)) = garbled else {
        panic!("{garbled:?}");
    };
    assert_eq!(refusal.code, Code::InvalidArgument);
}
