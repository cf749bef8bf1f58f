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
    chancery::{run, succeed},
    cluster::{Cluster, ISSUER},
    http, https, jwks,
    network::Network,
    node::Node,
    oauth::{TOKEN_FORM, ask, body},
    powercut::journal::{self, Call},
    preload::{compile, follow_disk},
    until::until,
    verify::verdict,
};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, jwk::JwkSet};

/// A JWKS that was fetched once and is never refreshed.
pub struct CachedJwks(JwkSet);

impl CachedJwks {
    pub async fn at(cluster: &Cluster) -> Self {
        until("the first node served its JWKS", async || {
            let (_, body) = jwks::fetch(&cluster.nodes[0].api(), &cluster.root()).await;
            serde_json::from_str(&body).ok().map(Self)
        })
        .await
    }

    /// Verifies a token against the cached JWKS. Returns the error, or `None` if it is valid.
    pub fn refuses(&self, token: &str) -> Option<String> {
        let kid = jsonwebtoken::decode_header(token).unwrap().kid.unwrap();
        let Some(key) = self.0.find(&kid) else {
            return Some(format!("the key {kid} is unknown"));
        };
        let mut rules = Validation::new(Algorithm::ES256);
        rules.set_audience(&[AUDIENCE]);
        rules.set_issuer(&[ISSUER]);
        let key = DecodingKey::from_jwk(key).unwrap();
        let validated = jsonwebtoken::decode::<serde_json::Value>(token, &key, &rules);
        validated.err().map(|error| error.to_string())
    }
}

/// Configures ES256 for the test audience, and registers an agent that may mint for it.
pub async fn es256(cluster: &Cluster) -> Agent {
    let put = ["audience", "put", AUDIENCE, "--algorithm", "ES256"];
    let profile = ["--profile", "profile"];
    succeed(&cluster.path(), &[&put[..], &profile].concat());
    Agent::register(cluster, "foreign").await
}

/// Waits until the node at `position` mints an ES256 token.
pub async fn token_at(cluster: &Cluster, agent: &Agent, position: usize) -> String {
    let client = agent.at(cluster, &[position]);
    let minted = until("the node had an ES256 key", async || {
        mint(&client).await.ok()
    });
    minted.await.token
}

/// Waits until the node at `position` has stored the shared keys under its `sealing_key`.
pub async fn sealed(cluster: &Cluster, position: usize) {
    until("the keys were stored", || async {
        let (_, metrics) = http::get(&cluster.nodes[position].admin(), "/metrics")?;
        let is_stored = metrics.contains("\nchancery_shared_keys_sealed 1\n");
        let files = std::fs::read_dir(cluster.nodes[position].directory().join("shared-keys"));
        (is_stored && files.ok()?.count() == 2).then_some(())
    })
    .await;
}

/// Kills the nodes at `positions`, and then starts them all.
async fn crash_together(cluster: &mut Cluster, positions: &[usize]) {
    positions.iter().for_each(|it| cluster.nodes[*it].kill());
    positions.iter().for_each(|it| cluster.spawn(*it));
    cluster.settled(positions).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_file_of_a_shared_signing_key_is_renamed_durably() {
    let files = tempfile::tempdir().unwrap();
    let (library, log) = (compile("disk", files.path()), files.path().join("journal"));
    let secret = files.path().join("sealing-key");
    write_private(&secret, &"a".repeat(32));
    let mut cluster = Cluster::create_on(Network::loopback(), &[], |node| {
        let directory = node.directory();
        follow_disk(node.place(), &library, &directory, &log);
        set_sealing_key(node, &secret);
    })
    .await;
    sealed(&cluster, 0).await;
    assert_eq!(cluster.nodes[0].stop(), Some(0));

    let keys = cluster.nodes[0].directory().join("shared-keys");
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
async fn a_cached_jwks_verifies_every_token_while_nodes_restart_crash_join_and_leave() {
    let mut cluster = Cluster::of(3).await;
    let agent = es256(&cluster).await;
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
    cluster.nodes[1].kill();
    cluster.start(1).await;
    let joined = cluster.join().await;
    // Remove node 1, which registered the shared keys. They must stay in use without it.
    succeed(
        &cluster.path(),
        &["node", "remove", "1", "--profile", "profile"],
    );
    for position in 1..=joined {
        let refused = keys.refuses(&token_at(&cluster, &agent, position).await);
        assert_eq!(refused, None, "node {position}");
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
    let keys = CachedJwks::at(&cluster).await;
    cluster.nodes[2].kill();
    let rotate = ["epoch", "rotate", "--profile", "profile"];
    succeed(&cluster.path(), &[&rotate[..], &["--emergency"]].concat());
    succeed(&cluster.path(), &rotate);
    cluster.start(2).await;
    let refused = keys.refuses(&token_at(&cluster, &agent, 2).await).unwrap();
    assert!(refused.ends_with("is unknown"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_default_the_shared_key_survives_a_crash_of_all_nodes_and_only_voters_store_it() {
    let mut cluster = Cluster::of(1).await;
    let learner = cluster.join().await;
    let agent = es256(&cluster).await;
    token_at(&cluster, &agent, learner).await;
    let keys = CachedJwks::at(&cluster).await;
    sealed(&cluster, 0).await;
    crash_together(&mut cluster, &[0, learner]).await;
    assert_eq!(
        keys.refuses(&token_at(&cluster, &agent, learner).await),
        None
    );
    assert!(
        !cluster.nodes[learner]
            .directory()
            .join("shared-keys")
            .exists()
    );

    // A file that cannot be read stops the node, instead of costing the cluster its key.
    cluster.nodes[learner].kill();
    cluster.nodes[0].kill();
    let files = chancery_tests::exporter::files(&cluster.nodes[0].directory().join("shared-keys"));
    let set_mode = |mode| {
        let permissions = std::os::unix::fs::PermissionsExt::from_mode(mode);
        std::fs::set_permissions(&files[0], permissions).unwrap();
    };
    set_mode(0o640);
    cluster.spawn(0);
    let code = until("the node ended", || {
        std::future::ready(cluster.nodes[0].ended())
    })
    .await;
    assert_eq!(code, 3);
    set_mode(0o600);
    cluster.start(0).await;
    assert_eq!(keys.refuses(&token_at(&cluster, &agent, 0).await), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_sealing_key_the_shared_key_survives_only_while_any_node_runs() {
    let mut cluster = Cluster::of(3).await;
    for node in &cluster.nodes {
        set_sealing_key(node, Path::new(""));
    }
    let replica = cluster.join().await;
    let agent = es256(&cluster).await;
    token_at(&cluster, &agent, replica).await;
    let keys = CachedJwks::at(&cluster).await;
    crash_together(&mut cluster, &[0, 1, 2]).await;
    for position in 0..=replica {
        assert_eq!(
            keys.refuses(&token_at(&cluster, &agent, position).await),
            None
        );
    }

    crash_together(&mut cluster, &[0, 1, 2, replica]).await;
    let token = token_at(&cluster, &agent, replica).await;
    assert!(keys.refuses(&token).unwrap().ends_with("is unknown"));
    assert_eq!(CachedJwks::at(&cluster).await.refuses(&token), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_voters_sealing_key_preserves_the_shared_key_when_all_nodes_crash() {
    let elsewhere = tempfile::tempdir().unwrap();
    let secret = elsewhere.path().join("sealing-key");
    let mut cluster = Cluster::of(2).await;
    let agent = es256(&cluster).await;
    let keys = CachedJwks::at(&cluster).await;
    set_sealing_key(&cluster.nodes[0], Path::new(""));
    set_sealing_key(&cluster.nodes[1], &secret);
    // Set the sealing key, and then change it. After each restart, the node fetches the shared keys
    // from its peer.
    for letter in ["a", "b"] {
        write_private(&secret, &letter.repeat(32));
        cluster.restart(1).await;
        token_at(&cluster, &agent, 1).await;
        sealed(&cluster, 1).await;
        crash_together(&mut cluster, &[0, 1]).await;
        let refused = keys.refuses(&token_at(&cluster, &agent, 0).await);
        assert_eq!(refused, None, "secret {letter}");
    }

    write_private(&secret, "a secret that decrypts none of the stored keys");
    crash_together(&mut cluster, &[0, 1]).await;
    let refused = keys.refuses(&token_at(&cluster, &agent, 1).await).unwrap();
    assert!(refused.ends_with("is unknown"), "{refused}");
    let kept = cluster.nodes[1]
        .directory()
        .join("shared-keys.undecryptable");
    // The key and its standby, under each of the two previous secrets.
    assert!(std::fs::read_dir(kept).unwrap().count() >= 4);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn declaring_removed_replicas_compromised_revokes_the_shared_key_but_not_the_standby() {
    let mut cluster = Cluster::of(1).await;
    let agent = es256(&cluster).await;
    for _ in 0..2 {
        let replica = cluster.join().await;
        cluster.nodes[replica].kill();
    }
    let (keys, before) = (
        CachedJwks::at(&cluster).await,
        token_at(&cluster, &agent, 0).await,
    );
    for (how, expected) in [("--lost", None), ("--compromised", Some("ISSUER_REVOKED"))] {
        for node in ["2", "3"] {
            let remove = format!("node remove {node} {how} --reason theft --profile profile");
            // Retry, because `--lost` is accepted only after the node has been silent for a moment.
            until("the removal was accepted", async || {
                let output = run(&cluster.path(), &Vec::from_iter(remove.split(' ')));
                output.status.success().then_some(())
            })
            .await;
        }
        assert_eq!(
            verdict(&cluster, 0, &agent, &before, "").await.as_deref(),
            expected
        );
    }
    assert_eq!(keys.refuses(&token_at(&cluster, &agent, 0).await), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_ready_node_mints_es256_tokens_at_its_first_request() {
    let mut cluster = Cluster::of(1).await;
    let agent = es256(&cluster).await;
    let keys = CachedJwks::at(&cluster).await;
    let joining = cluster.admit();
    cluster.spawn(joining);
    let admin = cluster.nodes[joining].admin();
    until("the node was ready", async || {
        http::get(&admin, "/readyz").filter(|(status, _)| *status == 200)
    })
    .await;
    let identity = Some(agent.identity());
    let answer = ask(
        &cluster,
        joining,
        identity.as_ref(),
        "/oauth/token",
        TOKEN_FORM,
    )
    .await;
    let token = body(&answer)["access_token"].as_str().map(str::to_owned);
    assert_eq!(keys.refuses(&token.expect("a token")), None);

    let path = "/.well-known/jwks.json?alg=ES256";
    let answer = https::get(&cluster.nodes[joining].api(), &cluster.root(), None, path).await;
    assert_eq!(body(&answer)["keys"].as_array().unwrap().len(), 2);
}

/// Writes a file that only its owner can read.
pub fn write_private(path: &Path, text: &str) {
    let mut options = OpenOptions::new();
    let file = options.create(true).write(true).truncate(true).mode(0o600);
    file.open(path).unwrap().write_all(text.as_bytes()).unwrap();
}

pub fn set_sealing_key(node: &Node, secret: &Path) {
    let file = node.configuration();
    let text = std::fs::read_to_string(&file).unwrap();
    let line = format!("sealing_key = {:?}\n", secret.display().to_string());
    std::fs::write(&file, line + &text).unwrap();
}
