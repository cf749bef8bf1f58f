//! Enrolling and suspending many instances of one agent, on real nodes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use chancery_client::{Client, Enrolment, Error, Identity, Instance, v1};
use chancery_tests::{
    agent::{Agent, mint, mint_request},
    cluster::{Cluster, long_retries},
    enrolment::{keyless_agent, secret},
    stop::suspend,
};
use futures::future::join_all;
use v1::{check_request::Credential, subject::Subject};

/// The number of instances that enrol at once, like the pods of a Kubernetes deployment.
const PODS: usize = 350;

async fn secrets(cluster: &Cluster, agent: &str, count: usize) -> Vec<Enrolment> {
    join_all((0..count).map(|_| secret(cluster, agent))).await
}

/// A client with a new, unregistered key, which prefers the node at `position` modulo 3.
fn process(cluster: &Cluster, position: usize) -> Client {
    let nodes = [position % 3, (position + 1) % 3, (position + 2) % 3];
    cluster.client(&nodes, Some(Identity::generate().unwrap()), long_retries())
}

/// Enrols and mints, and says how long that took.
async fn begin(
    client: Client,
    enrolment: Enrolment,
) -> Result<(Instance, String, Duration), Error> {
    let began = Instant::now();
    let instance = client.enrol(&enrolment, "a pod").await?;
    let token = client.mint(mint_request()).await?.token;
    Ok((instance, token, began.elapsed()))
}

/// Whether a node says that a token is valid.
async fn is_valid(cluster: &Cluster, position: usize, token: &str) -> bool {
    let request = v1::CheckRequest {
        credential: Some(Credential::Token(token.to_owned())),
        ..v1::CheckRequest::default()
    };
    let operator = cluster.operator_at(position);
    let checked = operator.check_token(request).await;
    checked.unwrap().in_force
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn suspending_an_agent_revokes_its_instances_tokens_and_blocks_further_enrolments() {
    let cluster = Cluster::of(3).await;
    let agent = keyless_agent(&cluster, "deployment").await;
    let neighbour = Agent::register(&cluster, "neighbour").await;
    let neighbour = neighbour.at(&cluster, &[1, 2, 0]);
    let (is_over, minted) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicUsize::new(0)),
    );
    let beside = tokio::spawn({
        let (is_over, minted) = (is_over.clone(), minted.clone());
        async move {
            while !is_over.load(Ordering::Relaxed) {
                neighbour.mint(mint_request()).await.unwrap();
                minted.fetch_add(1, Ordering::Relaxed);
            }
        }
    });

    let (first, late) = (PODS - 50, 50);
    let pods = secrets(&cluster, &agent, PODS).await;
    let processes: Vec<_> = (0..PODS).map(|at| process(&cluster, at)).collect();
    let mut pods = processes.into_iter().zip(pods);
    let began = pods
        .by_ref()
        .take(first)
        .map(|(client, enrolment)| tokio::spawn(begin(client, enrolment)));
    let began = join_all(began.collect::<Vec<_>>()).await;
    let began: Vec<_> = began.into_iter().map(|pod| pod.unwrap().unwrap()).collect();
    let mut took: Vec<Duration> = began.iter().map(|(_, _, took)| *took).collect();
    took.sort();
    println!(
        "{first} pods: half within {:?}, all within {:?}",
        took[first / 2],
        took[first - 1]
    );

    let stop = Subject::Agent(agent.clone());
    suspend(&cluster.operator(), stop).await;
    for (at, (_, token, _)) in began.iter().enumerate().step_by(10) {
        assert!(!is_valid(&cluster, at % 3, token).await, "pod {at}");
    }
    let refused = pods.map(|(client, enrolment)| begin(client, enrolment));
    let refused = join_all(refused).await;
    assert_eq!(refused.len(), late);
    for pod in refused {
        assert_eq!(pod.unwrap_err().reason(), Some("ACTOR_SUSPENDED"));
    }
    let before = minted.load(Ordering::Relaxed);
    assert!(before > 0, "the neighbour minted all the time");
    is_over.store(true, Ordering::Relaxed);
    beside.await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_secret_sent_to_three_nodes_at_once_enrols_only_one_instance() {
    let cluster = Cluster::of(3).await;
    let agent = keyless_agent(&cluster, "raced").await;
    for round in 0..20 {
        let enrolment = secret(&cluster, &agent).await;
        let thieves = (0..3).map(|at| begin(process(&cluster, at), enrolment.clone()));
        let outcomes = join_all(thieves).await;
        let enrolled = outcomes.iter().filter(|outcome| outcome.is_ok()).count();
        assert_eq!(enrolled, 1, "round {round}: {outcomes:?}");
        for refused in outcomes.into_iter().filter_map(Result::err) {
            assert_eq!(refused.reason(), Some("ENROLMENT_UNKNOWN"), "{refused}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn suspending_or_ending_one_instance_does_not_affect_the_others() {
    let cluster = Cluster::of(3).await;
    let agent = keyless_agent(&cluster, "pair").await;
    let [bad, good] = [process(&cluster, 0), process(&cluster, 1)];
    let (instance, stopped, _) = begin(bad.clone(), secret(&cluster, &agent).await)
        .await
        .unwrap();
    let enrolment = secret(&cluster, &agent).await;
    let (other, kept, _) = begin(good.clone(), enrolment.clone()).await.unwrap();
    // Retrying with the same key, as after a lost response, returns the same instance.
    assert_eq!(
        good.enrol(&enrolment, "").await.unwrap().number,
        other.number
    );

    let name = format!("instance@{}", instance.number);
    suspend(&cluster.operator(), Subject::GrantSet(name)).await;
    for node in 0..3 {
        assert!(!is_valid(&cluster, node, &stopped).await);
        assert!(is_valid(&cluster, node, &kept).await);
    }
    let refused = mint(&bad).await.unwrap_err();
    assert_eq!(refused.reason(), Some("INSTANCE_SUSPENDED"), "{refused}");
    let refused = good.end_instance(instance.number, "").await.unwrap_err();
    assert_eq!(refused.reason(), Some("NOT_YOUR_INSTANCE"), "{refused}");

    good.end_instance(other.number, "done").await.unwrap();
    assert!(!is_valid(&cluster, 2, &kept).await);
    assert_eq!(mint(&good).await.unwrap_err().reason(), Some("UNKNOWN_KEY"));
}
