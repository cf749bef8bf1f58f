//! Verifiers that read the published keys once and never ask for an unknown one, as Envoy and Istio do
//! between two refreshes.

use std::{
    fs::OpenOptions,
    io::Write as _,
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use chancery_client::Client;
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint},
    chancery::{json, succeed},
    cluster::{Cluster, ISSUER},
    http, jwks,
    network::Network,
    node::Node,
    powercut::journal::{self, Call},
    preload::{compile, follow_disk},
    until::until,
};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, jwk::JwkSet};

/// A JWKS that was fetched once and is never refreshed.
struct CachedJwks(JwkSet);

impl CachedJwks {
    async fn at(cluster: &Cluster) -> Self {
        let (_, body) = jwks::fetch(&cluster.nodes[0].api(), &cluster.root()).await;
        Self(serde_json::from_str(&body).unwrap())
    }

    /// Verifies a token against the cached JWKS. Returns the error, or `None` if it is valid.
    fn refuses(&self, token: &str) -> Option<String> {
        let kid = jsonwebtoken::decode_header(token).unwrap().kid.unwrap();
        let Some(key) = self.0.find(&kid) else {
            return Some(format!("the key {kid} is unknown"));
        };
        let mut rules = Validation::new(Algorithm::ES256);
        rules.set_audience(&[AUDIENCE]);
        rules.set_issuer(&[ISSUER]);
        let key = DecodingKey::from_jwk(key).unwrap();
        let judged = jsonwebtoken::decode::<serde_json::Value>(token, &key, &rules);
        judged.err().map(|error| error.to_string())
    }
}

/// Configures ES256 for the test audience, and registers an agent that may mint for it.
async fn es256(cluster: &Cluster) -> Agent {
    let put = ["audience", "put", AUDIENCE, "--algorithm", "ES256"];
    let profile = ["--profile", "profile"];
    succeed(&cluster.path(), &[&put[..], &profile].concat());
    Agent::register(cluster, "foreign").await
}

/// Waits until each node has a persistent signing key whose key-encryption key is held by `keepers`
/// peers.
async fn kept(cluster: &Cluster, keepers: usize) {
    for node in &cluster.nodes {
        let line = format!("\nchancery_sealing_key_keepers {keepers}\n");
        until("the sealing keys were left with the peers", || async {
            let (_, metrics) = http::get(&node.admin(), "/metrics")?;
            metrics.contains(&line).then_some(())
        })
        .await;
    }
    until("each node had a lasting issuer", || async {
        let issuers = json(&cluster.path(), &["epoch", "show", "--profile", "profile"]);
        let issuers = issuers.as_array().unwrap().iter();
        let open = issuers.filter(|issuer| issuer["lasting"] == true && issuer["state"] == "open");
        (open.count() == cluster.nodes.len()).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_file_of_a_persistent_signing_key_is_renamed_durably() {
    let files = tempfile::tempdir().unwrap();
    let (library, log) = (compile("disk", files.path()), files.path().join("journal"));
    let mut cluster = Cluster::create_on(Network::loopback(), &[], |node| {
        let directory = node.directory();
        follow_disk(node.place(), &library, &directory, &log);
    })
    .await;
    let second = cluster.join().await;
    cluster.promote(second).await;
    es256(&cluster).await;
    kept(&cluster, 1).await;
    assert_eq!(cluster.nodes[0].stop(), Some(0));

    let keys = cluster.nodes[0].directory().join("lasting-issuers");
    let directory = keys.metadata().unwrap().ino();
    let calls = journal::parse(&std::fs::read(log).unwrap());
    let last = |is: &dyn Fn(&Call) -> bool| calls.iter().rposition(is).unwrap();
    let renamed =
        last(&|call| matches!(call, Call::Renamed { from, .. } if from.ends_with("next.pem")));
    let synced = last(&|call| matches!(call, Call::Syncing { ino, .. } if *ino == directory));
    assert!(renamed < synced, "a power failure could undo the rename");
}

/// Mints 100 tokens per second, and counts them. `keys` has to accept each one.
async fn mint_on(
    client: Client,
    keys: Arc<CachedJwks>,
    stop: Arc<AtomicBool>,
    minted: Arc<AtomicU64>,
) {
    let mut pace = tokio::time::interval(Duration::from_millis(10));
    while !stop.load(Ordering::Acquire) {
        pace.tick().await;
        let token = mint(&client).await.expect("some node mints").token;
        assert_eq!(keys.refuses(&token), None);
        minted.fetch_add(1, Ordering::AcqRel);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cached_jwks_verifies_every_token_through_a_rolling_restart_and_a_crash() {
    let mut cluster = Cluster::of(3).await;
    let agent = es256(&cluster).await;
    kept(&cluster, 2).await;
    let keys = Arc::new(CachedJwks::at(&cluster).await);
    let (stop, minted) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicU64::new(0)),
    );
    let minting: Vec<_> = [[0, 1, 2], [1, 2, 0], [2, 0, 1]]
        .map(|order| {
            let client = agent.at(&cluster, &order);
            tokio::spawn(mint_on(client, keys.clone(), stop.clone(), minted.clone()))
        })
        .into();

    succeed(
        &cluster.path(),
        &["epoch", "rotate", "--profile", "profile"],
    );
    for position in 0..3 {
        cluster.restart(position).await;
    }
    kept(&cluster, 2).await;
    cluster.nodes[1].kill();
    cluster.start(1).await;
    for position in 0..3 {
        let client = agent.at(&cluster, &[position]);
        let minted = until("the node had its key again", async || {
            mint(&client).await.ok()
        });
        let refused = keys.refuses(&minted.await.token);
        assert_eq!(refused, None, "node {position}, restarted");
    }
    stop.store(true, Ordering::Release);
    for minting in minting {
        minting.await.unwrap();
    }
    assert!(minted.load(Ordering::Acquire) > 100);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_missed_an_emergency_rotation_discards_its_signing_key() {
    let mut cluster = Cluster::of(3).await;
    let agent = es256(&cluster).await;
    kept(&cluster, 2).await;
    let keys = CachedJwks::at(&cluster).await;
    cluster.nodes[2].kill();
    let rotate = ["epoch", "rotate", "--profile", "profile"];
    succeed(&cluster.path(), &[&rotate[..], &["--emergency"]].concat());
    succeed(&cluster.path(), &rotate);
    cluster.start(2).await;
    let client = agent.at(&cluster, &[2]);
    let minted = until("the node had another key", async || {
        mint(&client).await.ok()
    })
    .await;
    let refused = keys.refuses(&minted.token).unwrap();
    assert!(refused.ends_with("is unknown"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_external_sealing_key_can_be_added_and_changed_without_losing_the_signing_key() {
    let elsewhere = tempfile::tempdir().unwrap();
    let secret = elsewhere.path().join("sealing-key");
    let mut cluster = Cluster::of(2).await;
    let agent = es256(&cluster).await;
    kept(&cluster, 1).await;
    let keys = CachedJwks::at(&cluster).await;
    for (round, letter) in ["a", "b"].into_iter().enumerate() {
        write_private(&secret, &letter.repeat(32));
        assert_eq!(cluster.nodes[1].stop(), Some(0));
        if round == 0 {
            set_sealing_key(&cluster.nodes[1], &secret);
        }
        cluster.start(1).await;
        let client = agent.at(&cluster, &[1]);
        let minted = until("the node had its key again", async || {
            mint(&client).await.ok()
        })
        .await;
        assert_eq!(keys.refuses(&minted.token), None, "secret {letter}");
    }
}

/// A single node has no peer to hold its key-encryption key.
#[tokio::test]
async fn an_external_sealing_key_preserves_a_single_nodes_signing_key_across_a_crash() {
    let elsewhere = tempfile::tempdir().unwrap();
    let secret = elsewhere.path().join("sealing-key");
    write_private(&secret, "0123456789abcdef0123456789abcdef\n");
    let prepare = |node: &mut Node| set_sealing_key(node, &secret);
    let mut cluster = Cluster::create_on(Network::loopback(), &[], prepare).await;
    let agent = es256(&cluster).await;
    kept(&cluster, 0).await;
    let keys = CachedJwks::at(&cluster).await;
    cluster.nodes[0].kill();
    cluster.start(0).await;
    let token = mint(&agent.at(&cluster, &[0])).await.unwrap().token;
    assert_eq!(keys.refuses(&token), None);

    // Without the right sealing key, the stored signing key cannot be decrypted.
    cluster.nodes[0].kill();
    write_private(&secret, "another secret of thirty-two bytes and more");
    cluster.start(0).await;
    let token = mint(&agent.at(&cluster, &[0])).await.unwrap().token;
    let refused = keys.refuses(&token).unwrap();
    assert!(refused.ends_with("is unknown"), "{refused}");
}

/// Writes a file that only its owner can read.
fn write_private(path: &Path, text: &str) {
    let mut options = OpenOptions::new();
    let file = options.create(true).write(true).truncate(true).mode(0o600);
    file.open(path).unwrap().write_all(text.as_bytes()).unwrap();
}

fn set_sealing_key(node: &Node, secret: &Path) {
    let file = node.configuration();
    let text = std::fs::read_to_string(&file).unwrap();
    let line = format!("sealing_key = {:?}\n", secret.display().to_string());
    std::fs::write(&file, line + &text).unwrap();
}
