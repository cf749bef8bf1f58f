//! A registry of many agents, written through the real storage: a node starts with it,
//! and another is brought up by a snapshot of it.

use std::time::Duration;

use chancery_authority::{AgentRecord, AgentSpec, Principal, State};
use chancery_credential::{Grant, KeyThumbprint, Revision, SpiffeId};

use super::cluster::{Cluster, eventually};
use crate::{Clocks as _, Compaction, MembershipChange, SnapshotProgress, SystemClocks, prefill};

fn key(number: usize) -> KeyThumbprint {
    KeyThumbprint::of_spki(format!("the key of agent {number}").as_bytes())
}

fn id(number: usize) -> SpiffeId {
    format!("spiffe://example.org/fleet/worker-{number:09}")
        .parse()
        .unwrap()
}

/// An ordinary registration: one key, one owner, two grants.
fn agent(number: usize) -> AgentRecord {
    let grant = |audience: &str, scope: &str| Grant {
        audience: audience.parse().unwrap(),
        scopes: vec![scope.parse().unwrap()],
        max_ttl_seconds: 300,
        bearer: false,
        limited: None,
    };
    let mut spec = AgentSpec::new(id(number), "payments".parse().unwrap(), key(number));
    spec.description = "one of many".into();
    let terms = spec.terms_mut();
    terms.limits.rate = 10;
    terms.grants = [
        grant("https://ledger.example/*", "ledger:read"),
        grant("https://mail.example/*", "mail:*"),
    ]
    .into();
    AgentRecord {
        spec,
        registered_at: Revision(1),
        changed_at: Revision(1),
        templates: Box::default(),
    }
}

/// A cluster of one node with `count` agents, and how long its start took.
async fn start_with(count: usize, compaction: Compaction) -> (Cluster, Duration) {
    let mut cluster = Cluster::with_compaction(compaction).await;
    cluster.add_owner(1, "payments").await;
    cluster.stop(1).await;
    let machine = &cluster.machines[&1];
    let (data, identity) = (machine.directory(), machine.directory_identity());
    let prefilled = || prefill(&data, &identity, (0..count).map(agent));
    tokio::task::block_in_place(prefilled).unwrap();
    let began = SystemClocks.boot();
    cluster.start(1).await;
    let took = SystemClocks.boot().since(began);
    (cluster, took.unwrap_or_default())
}

/// Checks that the node finds agents by their keys, and accepts new commands.
async fn serves(cluster: &Cluster, number: u64, count: usize) {
    let node = &cluster.nodes[&number];
    assert_eq!(node.read_state(State::agent_count), count);
    for number in [0, count / 2, count - 1] {
        let found = node.directory().principal(&key(number));
        assert!(
            matches!(found, Some(Principal::Agent(entry)) if entry.id == id(number)),
            "worker {number}"
        );
    }
    cluster.add_owner(number, "after").await;
    assert!(cluster.knows_owner(number, "after"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_node_starts_with_all_the_agents_that_it_had() {
    const AGENTS: usize = 50_000;
    let (cluster, _) = start_with(AGENTS, Compaction::default()).await;
    serves(&cluster, 1, AGENTS).await;
    cluster.end().await;
}

/// The time limit assumes an optimized build, which `make test-scale` makes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes a gigabyte: make test-scale"]
async fn a_node_starts_with_a_million_agents_in_less_than_a_minute() {
    const AGENTS: usize = 1_000_000;
    let (cluster, took) = start_with(AGENTS, Compaction::default()).await;
    println!("a node started with {AGENTS} agents in {took:.1?}");
    serves(&cluster, 1, AGENTS).await;
    assert!(took < Duration::from_secs(60), "{took:?}");
    cluster.end().await;
}

/// The progress of a joining node is visible on the node that sends and on the one that receives.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn the_progress_of_a_joining_node_is_reported() {
    const AGENTS: usize = 50_000;
    let compaction = Compaction {
        entries_per_snapshot: 20,
        entries_kept: 2,
        min_entries_purged: 1,
        lag_for_snapshot: 10,
    };
    let (mut cluster, _) = start_with(AGENTS, compaction).await;
    for round in 0..60 {
        cluster.add_owner(1, &format!("owner-{round}")).await;
    }
    eventually("the log is cut", async || {
        cluster.nodes[&1].status().purged > Revision(20)
    })
    .await;
    cluster.install_machine(2).await;
    cluster.admit(2).await;
    cluster.start(2).await;
    let (leader, joining) = (&cluster.nodes[&1], &cluster.nodes[&2]);
    let mut seen: (Vec<SnapshotProgress>, Vec<SnapshotProgress>) = Default::default();
    let within = super::cluster::TIMEOUT;
    leader
        .change_membership(MembershipChange::Enrol(joining.node()), within)
        .await
        .unwrap();
    eventually("it has caught up", async || {
        let status = leader.status();
        let sending = status.members.iter().find_map(|member| member.sending);
        seen.0.extend(sending);
        seen.1.extend(joining.status().receiving);
        joining.status().applied >= status.applied
    })
    .await;
    for seen in [&seen.0, &seen.1] {
        let (first, last) = (seen.first().unwrap(), seen.last().unwrap());
        assert!(first.rows <= last.rows && first.bytes <= last.bytes);
        assert!(last.of_rows >= AGENTS as u64, "{last:?}");
        assert!(last.rows <= last.of_rows + 100, "{last:?}");
    }
    assert!(seen.1.iter().any(|progress| progress.rows > 0));
    assert_eq!(joining.status().receiving, None, "it is over");
    eventually("nothing is lacking", async || joining.status().behind == 0).await;
    serves(&cluster, 2, AGENTS).await;
    cluster.end().await;
}
