//! An autoscaler, which starts, stops and kills the replicas of a pool.

use std::time::Duration;

use chancery_authority::{Command, PoolChange, PoolJoin, PoolSecret, Pooled, SecretChange, State};
use chancery_credential::{KeyThumbprint, NodeNumber, Revision};

use crate::{client::Client, cluster::peer_signer, network::replica_address};

/// After the cluster has reached its peak size (`Churn::nodes`) once, the pool has at most this
/// many replicas. The limit is small because simulating many nodes is slow.
const USUAL_SIZE: usize = 16;
const ATTEMPT: Duration = Duration::from_secs(2);

/// How much a pool changes in a run.
#[derive(Clone, Copy, Debug)]
pub struct Churn {
    /// How many replicas join, and leave again.
    pub joins: u64,
    /// The number of members at the peak, including the voters.
    pub nodes: usize,
}

fn pooled() -> Pooled {
    Pooled {
        name: "web".parse().expect("a name"),
        secret: KeyThumbprint::of_spki(b"the pool's secret"),
    }
}

pub async fn create(client: &mut Client) {
    let Pooled { name, secret: key } = pooled();
    let change = PoolChange {
        name,
        create: true,
        max_size: Some(128),
        networks: Some(vec!["10.1.0.0/16".parse().expect("a network")]),
        remove_after_s: Some(5),
        secret: Some(SecretChange::Add(PoolSecret {
            key,
            chain: String::new(),
            root: key,
            is_exposed: false,
            first_node: 0,
        })),
    };
    (client.retry_until_applied(Command::PutPool(Box::new(change)))).await;
}

/// Grows the pool until the cluster has `churn.nodes` members. Then resizes the pool at random,
/// until `churn.joins` replicas have joined and left.
pub async fn scale(client: &mut Client, churn: Churn, voters: usize) {
    let counts = |client: &Client| client.oracle.lock().counts;
    let mut running = Vec::new();
    while counts(client).joins < churn.joins {
        let has_peaked = counts(client).most_members >= churn.nodes;
        let peak = churn.nodes - voters;
        let size = match has_peaked {
            true => client.random.usize(1..=peak.min(USUAL_SIZE)),
            false => peak,
        };
        // Delete the machines of replicas that the leader has removed. The leader removes a replica
        // when a fault keeps it unreachable for too long.
        for removed in running.extract_if(.., |it| is_leaving(client, *it)) {
            client.board.scrap(removed);
        }
        while running.len() < size && counts(client).joins < churn.joins {
            running.push(join(client).await);
            client.rest(0..100).await;
        }
        client.rest(1_000..4_000).await;
        if counts(client).most_members >= churn.nodes {
            let staying = client.random.usize(0..=running.len().min(USUAL_SIZE) / 2);
            shrink(client, &mut running, staying).await;
        }
    }
    shrink(client, &mut running, 0).await;
    let most = counts(client).most_members;
    if most < churn.nodes {
        let what = format!("the cluster never had more than {most} members");
        client.oracle.lock().violated(what);
    }
}

fn is_leaving(client: &Client, replica: u64) -> bool {
    client.oracle.lock().truth.removed(replica).is_some()
}

/// Adds a replica to the pool through any node, and starts it once the join is committed. Returns
/// its node number.
async fn join(client: &mut Client) -> u64 {
    let number = client.oracle.lock().next_node();
    let command = Command::JoinPool(Box::new(PoolJoin {
        pool: pooled(),
        peer_address: replica_address(number),
        api_port: 7411,
        peer_key: peer_signer(number).public().clone(),
        version: chancery_authority::CLUSTER_VERSION,
    }));
    while client.oracle.lock().next_node() == number {
        if let Some(through) = client.some_node() {
            propose(client, through, command.clone()).await;
        }
        client.rest(1..50).await;
    }
    let mut oracle = client.oracle.lock();
    oracle.counts.joins += 1;
    oracle.note(format_args!("replica {number} has joined"));
    (client.board).admitted(number, Revision(oracle.truth.newest()));
    client.board.install(number);
    number
}

/// Makes `node` propose `command` on its own behalf, without retrying.
async fn propose(client: &Client, node: u64, command: Command) {
    let asked = client.board.ask(node, move |consensus| async move {
        (consensus.propose_own(command, "a simulation", ATTEMPT)).await
    });
    if let Ok(Some(Err(why))) = tokio::time::timeout(ATTEMPT, asked).await {
        let mut oracle = client.oracle.lock();
        oracle.note(format_args!("node {node} cannot propose: {why}"));
    }
}

/// Shrinks the pool to `staying` replicas. Kills about a third of the others, and shuts down the
/// rest cleanly.
async fn shrink(client: &mut Client, running: &mut Vec<u64>, staying: usize) {
    client.random.shuffle(running);
    for replica in running.split_off(staying) {
        match client.random.u8(0..3) {
            0 => client.board.scrap(replica),
            _ => drop(tokio::spawn(stop(client.another(), replica))),
        }
        client.rest(0..100).await;
    }
}

/// Shuts a replica down as SIGTERM would. Its machine is deleted even if the shutdown fails.
async fn stop(client: Client, replica: u64) {
    propose(&client, replica, Command::RetireNode(NodeNumber(replica))).await;
    let released = client.board.ask(replica, |consensus| async move {
        consensus.release_leadership_and_leases().await;
    });
    let _ = tokio::time::timeout(ATTEMPT, released).await;
    client.board.scrap(replica);
}

/// Waits until every voter has removed all pool replicas from its Raft membership and its state.
pub async fn await_forgotten(client: &mut Client, voters: usize) {
    let is_clean = |state: &State| {
        state.nodes().count() == voters && state.signing_keys().all(|it| it.node.0 <= voters as u64)
    };
    for voter in 1..=voters as u64 {
        while !(client.board.consensus(voter))
            .is_some_and(|it| it.read_state(is_clean) && it.status().members.len() == voters)
        {
            client.rest(200..300).await;
        }
    }
}
