//! Faults of real processes: each node is killed under load, all are restarted at once, a new node
//! joins from a snapshot, and an isolated node refuses requests.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use chancery_client::{Client, Error, Identity, v1};
use chancery_tests::{
    agent::{Agent, OWNER, add_owner, mint, mint_request, register},
    cluster::{Cluster, TRUST_DOMAIN, short_retries},
    method::reason,
    until::until,
};
use rustix::process::Signal;
use v1::token_service_client::TokenServiceClient;

/// The number of concurrent writers.
const WRITERS: usize = 16;
/// The number of writes of each writer.
const WRITES: usize = 130;
/// The default freshness F: how old a node's state may be when it answers.
const F: Duration = Duration::from_secs(2);

/// The acknowledged writes of one writer.
struct Written {
    ids: Vec<String>,
    last_token: String,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn acknowledged_writes_survive_the_loss_of_each_node_in_turn() {
    let mut cluster = Cluster::of(3).await;
    for node in &cluster.nodes {
        snapshot_often(node);
    }
    add_owner(&cluster.operator(), OWNER).await;
    let minting = Agent::register(&cluster, "minting").await;

    // The writers continue while each node is killed and restarted.
    let writers: Vec<_> = (0..WRITERS)
        .map(|writer| tokio::spawn(write(cluster.operator(), writer)))
        .collect();
    let stop = Arc::new(AtomicBool::new(false));
    let minters = tokio::spawn(mint_until(minting.at(&cluster, &[0, 1, 2]), stop.clone()));
    for position in 0..3 {
        cluster.nodes[position].kill();
        let others: Vec<usize> = (0..3).filter(|other| *other != position).collect();
        cluster.leader(&others).await;
        cluster.start(position).await;
    }
    let mut written = Vec::new();
    for writer in writers {
        written.push(writer.await.unwrap());
    }
    stop.store(true, Ordering::Relaxed);
    let minted = minters.await.unwrap();
    assert!(minted > 0, "tokens were minted all along");

    let count: usize = written.iter().map(|writer| writer.ids.len()).sum();
    assert!(count >= 2_000, "{count} writes were acknowledged");
    read_back(&cluster, &[0, 1, 2], &written).await;

    // All nodes are killed, and restarted.
    for node in &mut cluster.nodes {
        node.kill();
    }
    for node in &mut cluster.nodes {
        node.spawn();
    }
    cluster.settled(&[0, 1, 2]).await;
    read_back(&cluster, &[0, 1, 2], &written).await;

    // A fourth node joins from a snapshot, because the log no longer has all entries.
    let fourth = cluster.join().await;
    let log = std::fs::read_to_string(cluster.nodes[fourth].log()).unwrap();
    assert!(
        log.contains("a snapshot was received"),
        "it replayed the log"
    );
    read_back(&cluster, &[fourth], &written).await;
    mint(&minting.at(&cluster, &[fourth]))
        .await
        .expect("a learner mints");
    assert_same_state(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn an_isolated_node_refuses_requests_until_it_is_connected_again() {
    let cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "patient").await;
    let isolated = cluster.client(&[2], Some(agent.identity()), short_retries());
    // Another node handled the registration; this one applies it within the read lease `F`.
    let token = until("the node knew the agent", || async {
        mint(&isolated).await.ok()
    })
    .await;

    // Paused processes close no connection. The node notices only that it cannot renew its read
    // lease.
    for position in [0, 1] {
        cluster.nodes[position].signal(Signal::STOP);
        until("the process stood still", || async {
            cluster.nodes[position].is_paused().then_some(())
        })
        .await;
    }
    // The read lease can no longer be renewed, so every request that starts more than `F` from now
    // is refused, however slow this machine is.
    let isolated_since = Instant::now();
    let refusal = until("the isolated node refused to mint", || async {
        let isolated_for = isolated_since.elapsed();
        let minted = mint_once(&isolated).await;
        assert!(
            minted.is_err() || isolated_for < F,
            "minted, isolated for {isolated_for:?}"
        );
        minted.err()
    })
    .await;
    assert_eq!(reason(&refusal), "STALE", "{refusal}");
    let status = cluster.status(2).await.unwrap();
    assert!(!status.fresh);
    assert!(
        status.age_ms.unwrap() >= 2_000,
        "it refuses because of its age: {:?} ms",
        status.age_ms
    );
    let (line, _) = chancery_tests::jwks::fetch(&cluster.nodes[2].api(), &cluster.root()).await;
    assert!(
        line.contains("503"),
        "keys are not served from an old state either: {line}"
    );

    cluster.nodes[0].signal(Signal::CONT);
    cluster.nodes[1].signal(Signal::CONT);
    cluster.serving(2).await;
    let again = mint(&isolated).await.unwrap();
    assert_ne!(again.token_id, token.token_id);
}

/// Sends one request, without retries.
async fn mint_once(agent: &Client) -> Result<v1::MintResponse, tonic::Status> {
    let mut tokens = TokenServiceClient::new(agent.channel().unwrap());
    tokens
        .mint(mint_request())
        .await
        .map(tonic::Response::into_inner)
}

/// A member whose disk is empty has lost its votes, so it refuses to start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_member_with_an_empty_disk_refuses_to_start() {
    let mut cluster = Cluster::of(1).await;
    cluster.nodes[0].kill();
    let data = cluster.nodes[0].directory().join("data");
    let kept = cluster.path().join("kept");
    std::fs::rename(&data, &kept).unwrap();
    assert_refuses_to_start(&cluster, 0, &data);
    assert!(!data.exists(), "no new data directory was created");

    // An empty directory, as when the disk is not mounted.
    std::fs::create_dir(&data).unwrap();
    assert_refuses_to_start(&cluster, 0, &data);
    assert_eq!(std::fs::read_dir(&data).unwrap().count(), 0);

    // The data is back.
    std::fs::remove_dir(&data).unwrap();
    std::fs::rename(&kept, &data).unwrap();
    cluster.start(0).await;
}

/// Asserts that `serve` exits with 3, after which a supervisor does not restart it.
fn assert_refuses_to_start(cluster: &Cluster, position: usize, data: &std::path::Path) {
    let configuration = cluster.nodes[position].configuration();
    let output = chancery_tests::chancery::run(
        &cluster.path(),
        &["serve", "--config", configuration.to_str().unwrap()],
    );
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(3), "{stderr}");
    let refusal = format!(
        "chancery: refused: node {} has joined, but `{}` does not hold its data: mount the disk",
        position + 1,
        data.display()
    );
    assert!(stderr.contains(&refusal), "{stderr}");
    for verb in ["node request", "node add", "join"] {
        assert!(
            stderr.contains(&format!("`chancery {verb}`")),
            "{verb}: {stderr}"
        );
    }
}

/// Follows the replacement procedure that the empty-disk error recommends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_node_that_lost_its_disk_is_replaced_by_one_with_a_new_node_number() {
    let mut cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "steady").await;
    cluster.nodes[2].kill();
    let data = cluster.nodes[2].directory().join("data");
    std::fs::remove_dir_all(&data).unwrap();
    assert_refuses_to_start(&cluster, 2, &data);

    let again = cluster.join().await;
    cluster.promote(again).await;
    let status = cluster.status(again).await.unwrap();
    assert_eq!(status.node, 4);
    mint(&agent.at(&cluster, &[again])).await.unwrap();
}

fn snapshot_often(node: &chancery_tests::node::Node) {
    use std::io::Write;
    let path = node.directory().join("node.toml");
    let mut file = std::fs::File::options().append(true).open(path).unwrap();
    // Applies from the node's next start.
    writeln!(file, "snapshot_every = 500").unwrap();
}

async fn write(operator: Client, writer: usize) -> Written {
    let mut written = Written {
        ids: Vec::new(),
        last_token: String::new(),
    };
    for write in 0..WRITES {
        let identity = Identity::generate().unwrap();
        let id = format!("spiffe://{TRUST_DOMAIN}/written/{writer}/{write}");
        let spec = v1::AgentSpec {
            id: id.clone(),
            owners: vec![OWNER.to_owned()],
            public_keys: vec![identity.public_key().to_vec()],
            ..v1::AgentSpec::default()
        };
        match register(&operator, spec).await {
            Ok(response) => {
                written.last_token = response.committed.unwrap().consistency_token;
                written.ids.push(id);
            }
            // Not acknowledged, so it may be lost.
            Err(Error::Unavailable { .. } | Error::Unknown { .. }) => {}
            Err(error) => panic!("write {id}: {error}"),
        }
    }
    written
}

/// Mints until `stop` is set. Returns the number of tokens.
async fn mint_until(agent: Client, stop: Arc<AtomicBool>) -> usize {
    let mut minted = 0;
    let mut pace = tokio::time::interval(Duration::from_millis(10));
    while !stop.load(Ordering::Relaxed) {
        pace.tick().await;
        agent
            .mint(mint_request())
            .await
            .expect("one node of three is lost at a time");
        minted += 1;
    }
    minted
}

/// Reads every acknowledged write on each of `positions`, with the consistency token of the
/// writer's last write.
async fn read_back(cluster: &Cluster, positions: &[usize], written: &[Written]) {
    for position in positions {
        let client = cluster.operator_at(*position);
        for writer in written {
            for id in &writer.ids {
                let request = v1::GetRequest {
                    id: id.clone(),
                    min_revision: writer.last_token.clone(),
                };
                let found = client.get_agent(request).await;
                assert!(found.is_ok(), "{id} on node {}: {found:?}", position + 1);
            }
        }
    }
}

async fn assert_same_state(cluster: &Cluster) {
    until("all nodes had the same state", || async {
        let mut digests = Vec::new();
        for position in 0..cluster.nodes.len() {
            digests.push(cluster.status(position).await.ok()?.state_digest);
        }
        digests
            .windows(2)
            .all(|pair| pair[0] == pair[1])
            .then_some(())
    })
    .await;
}
