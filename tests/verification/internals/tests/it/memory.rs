//! Signing keys in the memory of a running process. While a key signs, it is only in locked memory
//! that is excluded from core dumps, whatever the libraries do with it. Once it is retired or
//! revoked, it is nowhere.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    process::Command,
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use chancery_client::Client;
use chancery_tests::{
    agent::{Agent, mint, mint_request},
    chancery::{json, succeed},
    cluster::Cluster,
    jwks,
    network::Network,
    until::until,
};

use crate::{
    memory_search::{Found, KeyParts, search},
    seeds::Seeds,
};

/// A node whose keys this test can look for, and an agent that mints there.
struct Node {
    cluster: Cluster,
    client: Client,
    agent: Agent,
    seeds: Seeds,
    /// The last signed messages, whose nonces are also searched for.
    signed: Vec<Vec<u8>>,
}

impl Node {
    /// Starts a one-node cluster with known key seeds and extra `arguments`, and registers an
    /// agent.
    async fn with(arguments: &[&str]) -> Self {
        let mut cluster = Cluster::of(1).await;
        assert_eq!(cluster.nodes[0].stop(), Some(0));
        let seeds = Seeds::start(&mut cluster.nodes[0], arguments);
        cluster.serving(0).await;
        let agent = Agent::register(&cluster, "agent").await;
        Self {
            client: agent.at(&cluster, &[0]),
            cluster,
            agent,
            seeds,
            signed: Vec::new(),
        }
    }

    /// Mints over many connections at once and over a stream, so that the key signs on every
    /// serving thread.
    async fn sign(&mut self) {
        self.signed.clear();
        let many = (0..16).map(|_| {
            let client = self.agent.at(&self.cluster, &[0]);
            async move {
                let mut tokens = Vec::new();
                for _ in 0..8 {
                    tokens.push(mint(&client).await.unwrap().token.to_string());
                }
                tokens
            }
        });
        let many = futures::future::join_all(many).await;
        let mut stream = self.client.mint_stream().await.unwrap();
        stream.send(mint_request()).await.unwrap();
        let streamed = stream.receive().await.unwrap().1.unwrap();
        let mut tokens = many.concat();
        tokens.push(streamed.token.to_string());
        self.signed = tokens
            .iter()
            .map(|token| token.rsplit_once('.').unwrap().0.as_bytes().to_vec())
            .collect();
    }

    /// The number of the current signing key, and the position of the seed of its published key.
    async fn signing(&self) -> (u32, usize) {
        let issuer = self.cluster.status(0).await.unwrap().issuer.unwrap();
        let shown = json(
            &self.cluster.path(),
            &["epoch", "show", "--profile", "profile"],
        );
        let shown = shown.as_array().unwrap().iter();
        let kid = shown
            .filter(|shown| shown["number"] == issuer)
            .map(|shown| shown["key_id"].as_str().unwrap().to_owned())
            .next()
            .unwrap();
        let (_, keys) = jwks::fetch(&self.cluster.nodes[0].api(), &self.cluster.root()).await;
        let keys: serde_json::Value = serde_json::from_str(&keys).unwrap();
        let keys = keys["keys"].as_array().unwrap().iter();
        let published = keys
            .filter(|key| key["kid"] == kid)
            .map(|key| URL_SAFE_NO_PAD.decode(key["x"].as_str().unwrap()).unwrap())
            .next()
            .expect("the issuer's key is published");
        (issuer, self.seeds.position(&published))
    }

    /// Waits until the node replaces signing key `previous`. Returns the new number and seed index.
    async fn await_next_issuer(&self, previous: u32) -> (u32, usize) {
        until("another issuer signed", || async {
            let issuer = self.cluster.status(0).await.ok()?.issuer?;
            (issuer != previous).then_some(())
        })
        .await;
        self.signing().await
    }

    /// Searches the node's memory for the key with this seed index, and for its signatures' nonces.
    fn found(&self, seed: usize) -> Vec<Found> {
        let signed: Vec<&[u8]> = self.signed.iter().map(Vec::as_slice).collect();
        let parts = KeyParts::of(&self.seeds.all[seed], &signed);
        search(self.cluster.nodes[0].pid().unwrap(), &parts)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.cluster.nodes[0].log()).unwrap()
    }

    fn succeed(&self, arguments: &[&str]) {
        let with = ["--reason", "a test", "--profile", "profile"];
        succeed(&self.cluster.path(), &[arguments, &with].concat());
    }
}

/// Asserts that a key is only in locked memory that is not dumped.
pub fn assert_protected(found: &[Found]) {
    assert!(!found.is_empty(), "the key that signs is found");
    let elsewhere: Vec<&Found> = found
        .iter()
        .filter(|found| !found.mapping.is_locked() || !found.mapping.is_undumped())
        .collect();
    assert!(elsewhere.is_empty(), "{elsewhere:#?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_is_in_locked_memory_while_it_signs_and_nowhere_after_its_retirement() {
    let mut node = Node::with(&[]).await;
    node.sign().await;
    let (first, seed) = node.signing().await;
    assert_protected(&node.found(seed));

    node.succeed(&["epoch", "rotate", "--emergency"]);
    let (second, next) = node.await_next_issuer(first).await;
    assert_eq!(node.found(seed), [], "retired by a rotation");
    node.sign().await;
    assert_protected(&node.found(next));

    node.succeed(&["epoch", "revoke", "--issuer", &second.to_string()]);
    let (_, last) = node.await_next_issuer(second).await;
    assert_eq!(node.found(next), [], "revoked");
    node.sign().await;
    assert_protected(&node.found(last));

    node.cluster.nodes[0].signal(rustix::process::Signal::TERM);
    until("the node had drained", || async {
        node.log().contains("drained, and waiting").then_some(())
    })
    .await;
    for retired in [seed, next, last] {
        assert_eq!(node.found(retired), [], "retired by a drain");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_cannot_lock_memory_logs_that_and_still_wipes_its_keys() {
    let mut node = Node::with(&["--no-locked-memory"]).await;
    node.sign().await;
    assert!(
        node.log().contains("may be written to swap"),
        "{}",
        node.log()
    );
    let exposed = metric(
        &node.cluster.nodes[0].admin(),
        "chancery_signing_keys_exposed_total",
    );
    assert_eq!(
        exposed.as_deref(),
        Some("3"),
        "its own key, the shared key and the standby"
    );

    let (first, seed) = node.signing().await;
    let found = node.found(seed);
    assert!(!found.is_empty());
    for found in found {
        assert!(
            found.mapping.is_undumped() && !found.mapping.is_locked(),
            "{found:?}"
        );
    }
    node.succeed(&["epoch", "rotate", "--emergency"]);
    node.await_next_issuer(first).await;
    assert_eq!(node.found(seed), []);
}

/// The value of a metric without labels.
fn metric(admin: &str, name: &str) -> Option<String> {
    let mut stream = TcpStream::connect(admin).unwrap();
    let request = format!("GET /metrics HTTP/1.1\r\nhost: {admin}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let value = answer
        .lines()
        .find_map(|line| line.strip_prefix(&format!("{name} ")));
    value.map(str::to_owned)
}

/// Other processes of the same user cannot read the memory of `chancery serve`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_writes_no_core_dump_and_hides_its_memory() {
    // With its capabilities, root can read any process.
    let mut unprivileged = vec!["setpriv".to_owned()];
    if rustix::process::geteuid().is_root() {
        unprivileged.extend(["--bounding-set", "--inh-caps"].map(|set| format!("{set}=-all")));
    }
    let enter = unprivileged.clone();
    let cluster =
        Cluster::create_on(Network::loopback(), &[], |node| node.place().enter = enter).await;
    let pid = cluster.nodes[0].pid().unwrap();
    let limits = fs::read_to_string(format!("/proc/{pid}/limits")).unwrap();
    let core = limits
        .lines()
        .find_map(|line| line.strip_prefix("Max core file size"))
        .unwrap();
    let core: Vec<&str> = core.split_whitespace().take(2).collect();
    assert_eq!(core, ["0", "0"], "{limits}");
    let can_read = |file: &str| {
        let mut reader = Command::new(&unprivileged[0]);
        reader
            .args(&unprivileged[1..])
            .args(["head", "-c0", &format!("/proc/{pid}/{file}")]);
        reader.output().unwrap().status.success()
    };
    assert!(can_read("limits"));
    assert!(!can_read("mem"));
    // Yama may protect `mem` whatever the node does, but not `environ`.
    assert!(!can_read("environ"));
}
