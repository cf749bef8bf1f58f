//! Keys rotate every ten seconds under load, while leaders are killed and nodes are restarted:
//! every token verifies until it expires and never afterwards, at every node and with only the
//! published keys.
//!
//! The test takes a minute. `CHANCERY_ROTATION_SECONDS=300` makes it five.

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use chancery_client::{Client, v1};
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint_request},
    chancery::{json, run, succeed},
    cluster::{Cluster, ISSUER},
    jwks,
    spans::SHORT,
    until::until,
};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, jwk::JwkSet};
use v1::revoke_request::Credential;

/// How often the keys rotate.
const EPOCH: Duration = Duration::from_secs(10);
/// The minimum test duration at which the test also checks that old signing keys have expired.
const LONG: Duration = Duration::from_secs(240);
/// The maximum number of epochs that scheduled rotations keep alive.
const MAX_SCHEDULED_EPOCHS: u64 = 14;
/// How long a verifier caches the published keys.
const MAX_AGE: Duration = Duration::from_secs(2);
/// How often a verifier asks for the keys while no node serves them.
const RETRY_EVERY: Duration = Duration::from_millis(200);
/// One of this many tokens is revoked.
const ONE_IN: usize = 10;
/// How often a revoked token is verified.
const VERIFY_EVERY: Duration = Duration::from_secs(1);
/// How many seconds before and after its expiry a token is verified again.
const NEAR: u64 = 2;
/// The lifetimes of the tokens, in seconds.
const LIFETIMES: [u32; 3] = [8, 20, 60];
const MINT_EVERY: Duration = Duration::from_millis(150);

/// How long the test mints tokens.
fn length() -> Duration {
    let seconds = std::env::var("CHANCERY_ROTATION_SECONDS");
    Duration::from_secs(seconds.map_or(60, |seconds| seconds.parse().unwrap()))
}

/// The number of key rotations between faults: more in long runs, so that signing keys can expire.
fn rotations_between_faults() -> u64 {
    if length() > Duration::from_secs(120) {
        3
    } else {
        1
    }
}

fn now() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.unwrap().as_secs()
}

struct Token {
    token: String,
    expires_at: u64,
    /// Whether it is revoked after its first verification.
    revoked: bool,
}

/// The results of the test.
#[derive(Default)]
struct Counts {
    minted: AtomicU64,
    found_valid: AtomicU64,
    found_expired: AtomicU64,
    found_revoked: AtomicU64,
    /// The IDs of signing keys that a valid token used, but that the unexpired JWKS cache lacked.
    refetched: Mutex<BTreeSet<String>>,
    most_keys: AtomicU64,
}

impl Counts {
    fn increment(count: &AtomicU64) {
        count.fetch_add(1, Ordering::Relaxed);
    }

    fn get(count: &AtomicU64) -> u64 {
        count.load(Ordering::Relaxed)
    }
}

/// A verifier that uses only the published keys, and caches them for [`MAX_AGE`].
struct JwksOnly {
    apis: Vec<String>,
    root: String,
    cached: Mutex<Option<(Instant, JwkSet)>>,
}

impl JwksOnly {
    /// Fetches the keys from the first node that answers.
    async fn fetch(&self, counts: &Counts) -> JwkSet {
        loop {
            for api in &self.apis {
                // The node is stopped, or cannot renew its read lease.
                let Some((line, body)) = jwks::try_fetch(api, &self.root).await else {
                    continue;
                };
                if !line.contains("200") {
                    continue;
                }
                let keys: JwkSet = serde_json::from_str(&body).unwrap();
                counts
                    .most_keys
                    .fetch_max(keys.keys.len() as u64, Ordering::Relaxed);
                *self.cached.lock().unwrap() = Some((Instant::now(), keys.clone()));
                return keys;
            }
            tokio::time::sleep(RETRY_EVERY).await;
        }
    }

    async fn keys(&self, counts: &Counts) -> JwkSet {
        let kept = self.cached.lock().unwrap().clone();
        match kept {
            Some((at, keys)) if at.elapsed() < MAX_AGE => keys,
            _ => self.fetch(counts).await,
        }
    }

    /// Verifies a token against the cached JWKS, refetching it if the token's key is unknown.
    async fn verifies(&self, token: &str, counts: &Counts) -> bool {
        let kid = jsonwebtoken::decode_header(token).unwrap().kid.unwrap();
        let mut keys = self.keys(counts).await;
        if keys.find(&kid).is_none() {
            keys = self.fetch(counts).await;
            if keys.find(&kid).is_some() {
                counts.refetched.lock().unwrap().insert(kid.clone());
            }
        }
        let Some(key) = keys.find(&kid) else {
            return false;
        };
        let mut validation = Validation::new(Algorithm::EdDSA);
        validation.set_audience(&[AUDIENCE]);
        validation.set_issuer(&[ISSUER]);
        validation.leeway = 0;
        let key = DecodingKey::from_jwk(key).unwrap();
        jsonwebtoken::decode::<serde_json::Value>(token, &key, &validation).is_ok()
    }
}

/// All verifiers of the test: the nodes, and one with only the published keys.
struct Verifiers {
    nodes: Vec<Client>,
    operator: Client,
    jwks: JwksOnly,
    certificate: Vec<u8>,
    counts: Arc<Counts>,
}

impl Verifiers {
    /// The responses of all nodes: the reason to refuse the token, or `None` if it is valid. Nodes
    /// that are stopped or not fresh do not answer.
    async fn verdicts(&self, token: &str, min_revision: &str) -> Vec<Option<String>> {
        let mut verdicts = Vec::new();
        for node in &self.nodes {
            let request = v1::VerifyRequest {
                token: token.to_owned(),
                audience: AUDIENCE.to_owned(),
                certificate_sha256: self.certificate.clone(),
                min_revision: min_revision.to_owned(),
            };
            if let Ok(response) = node.verify_token(request).await {
                let valid = response.verdict() == v1::verify_response::Verdict::Valid;
                verdicts.push((!valid).then_some(response.reason));
            }
        }
        verdicts
    }

    async fn must_be_valid(&self, token: &Token) {
        let verdicts = self.verdicts(&token.token, "").await;
        let by_jwks = self.jwks.verifies(&token.token, &self.counts).await;
        // On a busy machine the token may have expired meanwhile.
        if now() + 1 < token.expires_at {
            assert!(verdicts.iter().all(Option::is_none), "{verdicts:?}");
            assert!(by_jwks, "the published keys do not verify it");
            Counts::increment(&self.counts.found_valid);
        }
    }

    /// Revokes the token, and checks that every node that answers refuses it until it expires.
    async fn must_stay_revoked(&self, token: &Token) {
        let request = v1::RevokeRequest {
            meta: chancery_client::meta("a slip").unwrap(),
            credential: Some(Credential::Token(token.token.clone())),
        };
        let revoked = self.operator.revoke_token(request).await;
        let revoked = revoked.expect("no revocation fails through the SDK");
        let since = revoked.committed.unwrap().consistency_token;
        while now() < token.expires_at {
            let verdicts = self.verdicts(&token.token, &since).await;
            assert!(verdicts.iter().all(Option::is_some), "{verdicts:?}");
            if !verdicts.is_empty() {
                Counts::increment(&self.counts.found_revoked);
            }
            tokio::time::sleep(VERIFY_EVERY).await;
        }
    }

    async fn must_be_expired(&self, token: &Token) {
        let verdicts = self.verdicts(&token.token, "").await;
        assert!(verdicts.iter().all(Option::is_some), "{verdicts:?}");
        assert!(!self.jwks.verifies(&token.token, &self.counts).await);
        Counts::increment(&self.counts.found_expired);
    }

    /// Verifies a token from its mint until after its expiry.
    async fn follow(self: Arc<Self>, token: Token) {
        self.must_be_valid(&token).await;
        if token.revoked {
            self.must_stay_revoked(&token).await;
        } else {
            until_second(token.expires_at - NEAR).await;
            self.must_be_valid(&token).await;
        }
        until_second(token.expires_at + NEAR).await;
        self.must_be_expired(&token).await;
    }
}

/// Waits until this second of the wall clock.
async fn until_second(second: u64) {
    while now() < second {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Mints at every node in turn, through the SDK, and starts a task that follows each token.
async fn mint_until(
    clients: Vec<Client>,
    verifiers: Arc<Verifiers>,
    until: Instant,
) -> Vec<tokio::task::JoinHandle<()>> {
    let mut followed = Vec::new();
    let mut every = tokio::time::interval(MINT_EVERY);
    let turns = clients.iter().cycle().zip(LIFETIMES.iter().cycle());
    for (number, (client, lifetime)) in turns.enumerate() {
        every.tick().await;
        let left = until.saturating_duration_since(Instant::now()).as_secs();
        if left == 0 {
            return followed;
        }
        // No token outlives the test by much.
        let most = u32::try_from(left).unwrap() + 8;
        let request = v1::MintRequest {
            ttl_seconds: (*lifetime).min(most),
            ..mint_request()
        };
        let minted = client
            .mint(request)
            .await
            .expect("no mint fails through the SDK");
        Counts::increment(&verifiers.counts.minted);
        let token = Token {
            token: minted.token,
            expires_at: minted.expires_at,
            revoked: number % ONE_IN == 0,
        };
        followed.push(tokio::spawn(verifiers.clone().follow(token)));
    }
    followed
}

/// The epochs that have an unexpired signing key, ignoring persistent keys.
fn epochs(cluster: &Cluster) -> BTreeSet<u64> {
    let issuers = json(&cluster.path(), &["epoch", "show", "--profile", "profile"]);
    let issuers = issuers.as_array().unwrap().iter();
    issuers
        .filter(|issuer| issuer["lasting"] == false)
        .map(|issuer| issuer["epoch"].as_u64().unwrap())
        .collect()
}

fn newest_epoch(cluster: &Cluster) -> u64 {
    epochs(cluster).into_iter().next_back().unwrap()
}

/// Shortens token lifetimes and cache ages, then sets a ten-second key rotation period. Retries
/// until the earlier settings no longer prevent that.
async fn rotate_quickly(cluster: &Cluster) {
    let home = cluster.path();
    let set = ["settings", "set", "--profile", "profile"];
    succeed(&home, &[&set[..], &SHORT].concat());
    let epoch = [&set[..], &["--epoch", "10s"]].concat();
    until("the former durations no longer applied", || {
        let has_set = run(&home, &epoch).status.success();
        async move { has_set.then_some(()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn tokens_verify_until_they_expire_while_keys_rotate_and_leaders_are_killed() {
    let mut cluster = Cluster::of(3).await;
    rotate_quickly(&cluster).await;
    let agent = Agent::register(&cluster, "rotating").await;
    let first_epoch = newest_epoch(&cluster);

    let counts = Arc::new(Counts::default());
    let verifiers = Arc::new(Verifiers {
        nodes: (0..3)
            .map(|position| cluster.operator_at(position))
            .collect(),
        operator: cluster.operator(),
        jwks: JwksOnly {
            apis: cluster
                .nodes
                .iter()
                .map(chancery_tests::node::Node::api)
                .collect(),
            root: cluster.root(),
            cached: Mutex::default(),
        },
        certificate: agent
            .identity()
            .certificate_thumbprint()
            .as_bytes()
            .to_vec(),
        counts: counts.clone(),
    });
    let clients = [[0, 1, 2], [1, 2, 0], [2, 0, 1]].map(|order| agent.at(&cluster, &order));
    let until = Instant::now() + length();
    let minting = tokio::spawn(mint_until(clients.to_vec(), verifiers.clone(), until));

    // In turn, the leader is killed, and the node that was killed last is restarted gracefully.
    // This is not faster than the rotation, or no process would run long enough to let a signing
    // key expire.
    let mut restarts = 0;
    let mut killed = None;
    while Instant::now() + EPOCH < until {
        match killed.take() {
            None => {
                let leader = cluster.leader(&[0, 1, 2]).await;
                cluster.nodes[leader].kill();
                let others: Vec<usize> = (0..3).filter(|other| *other != leader).collect();
                cluster.leader(&others).await;
                cluster.start(leader).await;
                killed = Some(leader);
            }
            Some(node) => {
                assert_eq!(cluster.nodes[node].stop(), Some(0), "SIGTERM drains");
                cluster.start(node).await;
            }
        }
        restarts += 1;
        let next = newest_epoch(&cluster) + rotations_between_faults();
        chancery_tests::until::until("the keys rotated", || async {
            (newest_epoch(&cluster) >= next || Instant::now() > until).then_some(())
        })
        .await;
    }

    for followed in minting.await.unwrap() {
        followed.await.unwrap();
    }
    let rotations = newest_epoch(&cluster) - first_epoch;
    let (minted, valid, expired) = (
        Counts::get(&counts.minted),
        Counts::get(&counts.found_valid),
        Counts::get(&counts.found_expired),
    );
    println!(
        "{rotations} rotations, {restarts} restarts, {minted} minted, {valid} times valid, \
         {expired} expired, at most {} keys published, {} refetches",
        Counts::get(&counts.most_keys),
        counts.refetched.lock().unwrap().len(),
    );
    let expected = length().as_secs() / EPOCH.as_secs();
    assert!(
        rotations >= expected / 2,
        "{rotations} rotations of {expected}"
    );
    assert_eq!(expired, minted, "each was followed until it had expired");
    assert!(valid > minted, "most were found valid at both ends");
    let revoked = Counts::get(&counts.found_revoked);
    assert!(
        revoked > minted / ONE_IN as u64,
        "{revoked} verifications of revoked tokens"
    );
    // After a planned rotation every cache has the new keys in time. Only the first signing key of
    // a process signs before its key is in every cache.
    let refetched = counts.refetched.lock().unwrap().len() as u64;
    assert!(
        refetched <= restarts,
        "{refetched} keys were not known in time, {restarts} processes began"
    );
    // A signing key for each node in each epoch that is kept, and one for each restart, with two
    // keys each.
    let bound = 2 * (3 * MAX_SCHEDULED_EPOCHS + restarts);
    let most = Counts::get(&counts.most_keys);
    assert!(
        most <= bound,
        "{most} keys are published, {bound} expected at most"
    );
    // After this time the signing keys of the second epoch have expired, whichever node leads.
    // Those of the first epoch were opened when tokens could be valid for longer.
    if length() >= LONG {
        let early = first_epoch + 1;
        assert!(
            !epochs(&cluster).contains(&early),
            "epoch {early} has not expired"
        );
    }
}
