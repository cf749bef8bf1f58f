//! Many concurrent requests to real processes: tasks that share a client, a flood beside single
//! requests, a shared token during a suspension, and a fleet.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use chancery_client::{Client, MintStream, TokenPolicy, TokenSource, meta, v1};
use chancery_tests::{
    agent::{Agent, OWNER, add_owner, mint_request},
    cluster::{Cluster, long_retries},
    until::until,
};
use futures::future::join_all;
use v1::{Subject, subject::Subject as Of};

/// Mints `count` tokens one after another, and returns their ids. Each mint has to succeed.
async fn mint_in_turn(client: Client, count: usize, minted: Arc<AtomicUsize>) -> Vec<String> {
    let mut ids = Vec::new();
    for _ in 0..count {
        ids.push(client.mint(mint_request()).await.unwrap().token_id);
        minted.fetch_add(1, Ordering::Relaxed);
    }
    ids
}

/// 200 tasks share one client. Requests that wait on the streams to a killed node are sent to
/// another node, each by itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn tasks_that_share_a_client_lose_no_mint_when_a_node_is_killed() {
    const TASKS: usize = 200;
    const MINTS: usize = 40;
    let mut cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "many-tasks").await;
    let client = agent.at(&cluster, &[0, 1, 2]);
    let minted = Arc::new(AtomicUsize::new(0));
    let tasks: Vec<_> = (0..TASKS)
        .map(|_| tokio::spawn(mint_in_turn(client.clone(), MINTS, minted.clone())))
        .collect();
    let so_far = || minted.load(Ordering::Relaxed);
    until("the tasks were well under way", || async {
        (so_far() > TASKS * 5).then_some(())
    })
    .await;
    cluster.nodes[0].kill();
    assert!(so_far() < TASKS * MINTS, "it was killed under load");

    let mut ids = BTreeSet::new();
    for task in tasks {
        ids.extend(task.await.unwrap());
    }
    assert_eq!(ids.len(), TASKS * MINTS, "each task got tokens of its own");
    let statistics = client.statistics();
    assert_eq!(statistics.calls, (TASKS * MINTS) as u64);
    assert_eq!(statistics.unanswered, 0);
}

/// Requests `count` tokens over one stream, of which up to 100 are pending.
async fn flood(mut stream: MintStream, count: usize, answered: Arc<AtomicUsize>) {
    const AHEAD: usize = 100;
    for sent in 0..count + AHEAD {
        if sent < count {
            stream.send(mint_request()).await.unwrap();
        }
        if sent >= AHEAD {
            let (_, outcome) = stream.receive().await.unwrap();
            outcome.unwrap();
            answered.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_flood_of_mints_by_one_agent_does_not_starve_another_agent() {
    const STREAMS: usize = 64;
    const EACH: usize = 400;
    let cluster = Cluster::of(1).await;
    let greedy = Agent::register(&cluster, "greedy").await;
    let modest = Agent::register(&cluster, "modest").await;
    let flooding = greedy.at(&cluster, &[0]);
    let answered = Arc::new(AtomicUsize::new(0));
    let mut streams = Vec::new();
    for _ in 0..STREAMS {
        streams.push(flooding.mint_stream().await.unwrap());
    }
    let floods = streams
        .into_iter()
        .map(|stream| flood(stream, EACH, answered.clone()));
    let floods: Vec<_> = floods.map(tokio::spawn).collect();
    let so_far = || answered.load(Ordering::Relaxed);
    until("the flood had begun", || async {
        (so_far() > STREAMS).then_some(())
    })
    .await;

    let single = modest.at(&cluster, &[0]);
    for _ in 0..10 {
        single.mint(mint_request()).await.unwrap();
    }
    assert!(
        so_far() < STREAMS * EACH,
        "the flood ended before ten single mints did"
    );
    for flood in floods {
        flood.await.unwrap();
    }
}

fn subject(agent: &Agent) -> Option<Subject> {
    Some(Subject {
        subject: Some(Of::Agent(agent.id.clone())),
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_source_reports_a_suspension_and_recovers_after_it() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "kept").await;
    let policy = TokenPolicy {
        first_pause: Duration::from_millis(100),
        longest_pause: Duration::from_millis(400),
        ..TokenPolicy::default()
    };
    let client = cluster.client(&[0], Some(agent.identity()), long_retries());
    let source = TokenSource::new(client.clone(), mint_request(), policy);
    let all = join_all((0..50).map(|_| source.token())).await;
    let first = all[0].as_ref().unwrap().clone();
    assert!(
        all.iter()
            .all(|token| token.as_ref().unwrap().token_id == first.token_id)
    );
    assert_eq!(client.statistics().calls, 1, "all callers share one mint");

    cluster
        .operator()
        .suspend(v1::SuspendRequest {
            meta: meta("odd").unwrap(),
            subject: subject(&agent),
        })
        .await
        .unwrap();
    // A verifier refused the token. The source finds out the reason.
    source.refused(&first);
    let refused = source.token().await.unwrap_err();
    assert_eq!(refused.reason(), Some("AGENT_SUSPENDED"), "{refused}");

    cluster
        .operator()
        .resume(v1::ResumeRequest {
            meta: meta("tried").unwrap(),
            subject: subject(&agent),
            guarded: false,
        })
        .await
        .unwrap();
    let next = until("the agent got tokens again", || async {
        source.token().await.ok()
    })
    .await;
    assert_ne!(next.token_id, first.token_id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_token_source_replaces_a_token_with_less_than_half_of_its_life_left() {
    let cluster = Cluster::of(1).await;
    let client = Agent::register(&cluster, "idle").await.at(&cluster, &[0]);
    let request = v1::MintRequest {
        ttl_seconds: 6,
        ..mint_request()
    };
    // `token()` waits only one second for a replacement, and then returns the old token. Minting
    // can take longer on a busy machine, so retry.
    until("a caller got the next token", || async {
        let source = TokenSource::new(client.clone(), request.clone(), TokenPolicy::default());
        let old = source.token().await.unwrap();
        tokio::time::sleep(old.lasts / 2).await;
        (source.token().await.unwrap().token_id != old.token_id).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fleet_that_is_registered_in_one_message_mints_at_any_node() {
    let cluster = Cluster::of(3).await;
    let operator = cluster.client(&[1], Some(cluster.operator_identity()), long_retries());
    add_owner(&operator, OWNER).await;
    let agent = |number| Agent::unregistered(&format!("fleet/{number}"), OWNER);
    let fleet: Vec<Agent> = (0..100).map(agent).collect();
    let register = async |agents: Vec<v1::AgentSpec>| {
        operator
            .batch_register(v1::BatchRegisterRequest {
                meta: meta("a new fleet").unwrap(),
                agents,
            })
            .await
    };
    let mut specs: Vec<_> = fleet.iter().map(Agent::spec).collect();
    specs[70].owners = vec!["nobody".to_owned()];
    let refused = register(specs.clone()).await.unwrap_err();
    assert_eq!(refused.reason(), Some("OWNER_UNKNOWN"));
    assert!(refused.to_string().contains("fleet/70"), "{refused}");
    let unregistered = fleet[0].at(&cluster, &[0]).mint(mint_request()).await;
    assert_eq!(unregistered.unwrap_err().reason(), Some("UNKNOWN_KEY"));

    specs[70].owners = vec![OWNER.to_owned()];
    register(specs).await.unwrap();
    for (agent, node) in fleet.iter().zip([0, 1, 2].into_iter().cycle()).take(9) {
        until("the node knew the agent", || async {
            agent.at(&cluster, &[node]).mint(mint_request()).await.ok()
        })
        .await;
    }
}
