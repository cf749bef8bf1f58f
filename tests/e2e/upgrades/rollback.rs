//! Nodes go from a released build to this one, back, and forward again. Each build reads what the
//! others wrote, and writes every kind of file itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::Write as _,
    path::PathBuf,
};

use chancery_client::v1::subject::Subject;
use chancery_tests::{
    agent::{Agent, add_owner, mint},
    calls,
    chancery::Build,
    cluster::Cluster,
    network::Network,
    node::Node,
    released::Release,
    stop::suspend,
    until::until,
};
use futures::{StreamExt as _, stream};
use serde_json::Value;

use super::{
    SETTINGS, assert_same_state,
    files::{self, FirstRelease, KINDS, SPENDING},
};

const PROFILE: [&str; 2] = ["--profile", "profile"];
/// A number of mints whose records overflow one 64 KiB issuance log segment.
const SEGMENT: usize = 900;
/// A number of commands that is large enough to trigger a snapshot.
const COMMANDS: usize = 110;
const CONFIGURATION: &str = "snapshot_every = 100\n[records]\nsegment_bytes = 65536\n";
/// The second node deletes old segments, and so writes hourly rollups without waiting for an hour.
const FEW_SEGMENTS: &str = "keep_bytes = 262144\n";
/// The audience whose tokens are signed with persistent signing keys.
const ES256: &str = "https://ledger.example/es256";

fn configure(node: &Node, text: &str) {
    let file = File::options().append(true).open(node.configuration());
    file.unwrap().write_all(text.as_bytes()).unwrap();
}

/// The JSON values that a command prints.
fn values(cluster: &Cluster, build: &Build, line: &str, more: &[&str]) -> Vec<Value> {
    let words: Vec<_> = line.split(' ').chain(["--output", "json"]).collect();
    let output = build.succeed(&cluster.path(), &[&words, more].concat());
    let values = serde_json::Deserializer::from_slice(&output.stdout).into_iter();
    values.map(Result::unwrap).collect()
}

async fn mint_at(cluster: &Cluster, agent: &Agent, position: usize, count: usize) -> Vec<String> {
    let client = agent.at(cluster, &[position]);
    let mints = stream::iter(0..count).map(|_| async { mint(&client).await.unwrap().token_id });
    mints.buffer_unordered(32).collect().await
}

/// The tokens in the first node's issuance log.
fn recorded(cluster: &Cluster, build: &Build) -> BTreeSet<String> {
    let found = values(cluster, build, "records find --data-dir n1", &[]);
    let ids = found
        .iter()
        .map(|record| record["token_id"].as_str().unwrap());
    ids.map(ToOwned::to_owned).collect()
}

async fn run_as(cluster: &mut Cluster, position: usize, build: &Build) {
    cluster.nodes[position].build = build.clone();
    cluster.start(position).await;
}

/// A voter that the release created, and a learner that this build creates.
struct Rollback {
    cluster: Cluster,
    release: Release,
    billing: Agent,
    /// The agents that earlier steps suspended.
    suspended: Vec<Agent>,
    tokens: Vec<String>,
    seen: BTreeSet<&'static str>,
}

impl Rollback {
    const fn is_first_release(&self) -> bool {
        self.release.cluster_version == 1
    }

    /// Has each node write a snapshot, segments and rollups.
    async fn write(&mut self) {
        let (cluster, step) = (&self.cluster, self.suspended.len());
        let operator = cluster.operator();
        let agent = Agent::register(cluster, &format!("agent-{step}")).await;
        suspend(&operator, Subject::Agent(agent.id.clone())).await;
        self.suspended.push(agent);
        let owners = stream::iter(0..COMMANDS).map(|number| format!("owner-{step}-{number}"));
        owners
            .for_each_concurrent(8, async |name| add_owner(&operator, &name).await)
            .await;
        self.tokens
            .extend(mint_at(cluster, &self.billing, 0, SEGMENT).await);
        if cluster.nodes.len() > 1 {
            let segments = if step == 1 { 5 } else { 2 };
            mint_at(cluster, &self.billing, 1, segments * SEGMENT).await;
        }
    }

    /// Checks the state and the audit log through each node, with the commands of `build`.
    async fn read(&self, build: &Build) {
        let cluster = &self.cluster;
        for (position, node) in cluster.nodes.iter().enumerate() {
            let at = [&PROFILE[..], &["--endpoint"]].concat();
            let api = node.api();
            let at = [&at[..], &[&api]].concat();
            let owners = values(cluster, build, "owner list", &at);
            let owners = owners[0].as_array().unwrap().len();
            assert_eq!(owners, 1 + COMMANDS * self.suspended.len());
            let history = values(cluster, build, "history --limit 0", &at);
            let history = Value::from(history).to_string();
            for agent in &self.suspended {
                assert!(history.contains(&agent.id), "{}", agent.id);
                // This also leaves a refusal in the issuance log.
                let refused = mint(&agent.at(cluster, &[position])).await.unwrap_err();
                assert_eq!(refused.reason(), Some("AGENT_SUSPENDED"));
            }
        }
        if !self.is_first_release() {
            for (step, token) in self.tokens.iter().step_by(SEGMENT).enumerate() {
                let proof = cluster.path().join(format!("{step}.proof"));
                let _ = fs::remove_file(&proof);
                let prove = format!("prove --out {step}.proof");
                values(
                    cluster,
                    build,
                    &prove,
                    &[&PROFILE[..], &["--", token]].concat(),
                );
            }
        }
    }

    /// Stops a node, verifies its issuance log with `build`, and restarts it with that binary.
    /// Returns the contents of the files that the first release ignores.
    async fn restart(&mut self, position: usize, build: &Build) -> BTreeMap<PathBuf, Vec<u8>> {
        if !self.is_first_release() && self.cluster.nodes.len() > 1 {
            self.await_escrow().await;
        }
        assert_eq!(self.cluster.nodes[position].stop(), Some(0));
        let mut ignored = BTreeMap::new();
        for (path, (kind, first)) in files::of_node(&self.cluster.nodes[position].directory()) {
            self.seen.insert(kind);
            match first {
                FirstRelease::MustNotSee => assert!(!self.is_first_release(), "{kind}"),
                FirstRelease::Ignores => {
                    drop(ignored.insert(path.clone(), fs::read(path).unwrap()))
                }
                FirstRelease::Reads => {}
            }
        }
        let verify = format!("records verify --data-dir n{}", position + 1);
        let report = &values(&self.cluster, build, &verify, &[])[0];
        assert_eq!(report["gaps"], serde_json::json!([]), "{report}");
        if position == 0 {
            let tokens = BTreeSet::from_iter(self.tokens.iter().cloned());
            assert!(
                recorded(&self.cluster, build) == tokens,
                "records are missing"
            );
        }
        run_as(&mut self.cluster, position, build).await;
        ignored
    }

    /// Waits until each node holds the other's key-encryption key, which it returns after a restart.
    async fn await_escrow(&self) {
        for node in &self.cluster.nodes {
            until("the key-encryption keys were deposited", || async {
                let (_, metrics) = chancery_tests::http::get(&node.admin(), "/metrics")?;
                metrics
                    .contains("\nchancery_sealing_key_keepers 1\n")
                    .then_some(())
            })
            .await;
        }
    }

    /// The JOSE header, with the key's ID, of each node's ES256 tokens.
    async fn persistent_keys(&mut self) -> Vec<String> {
        let mut headers = Vec::new();
        let nodes = if self.is_first_release() { 0 } else { 2 };
        for position in 0..nodes {
            let client = self.billing.at(&self.cluster, &[position]);
            let minted = until("the node had its persistent key", async || {
                client.mint_for(ES256, &["ledger:read"]).await.ok()
            });
            let minted = minted.await;
            headers.push(minted.token.split('.').next().unwrap().to_owned());
            self.tokens
                .extend((position == 0).then_some(minted.token_id));
        }
        headers
    }
}

pub(super) async fn roll_back_and_forth(release: Release) {
    let Some(released) = release.build() else {
        return;
    };
    let this = Build::this();
    let prepare = |node: &mut Node| configure(node, CONFIGURATION);
    let cluster =
        Cluster::create_with(released.clone(), Network::loopback(), &SETTINGS, prepare).await;
    let mut rollback = Rollback {
        billing: Agent::register(&cluster, "billing").await,
        cluster,
        release,
        suspended: Vec::new(),
        tokens: Vec::new(),
        seen: BTreeSet::new(),
    };
    rollback.write().await;

    rollback.restart(0, &this).await;
    rollback.read(&this).await;
    // This build pins the profile, and creates a node, which receives the release's snapshot.
    values(&rollback.cluster, &this, "profile pin", &PROFILE);
    rollback.cluster.build = this.clone();
    let is_first_release = rollback.is_first_release();
    let prepare = |node: &mut Node| {
        configure(node, &[CONFIGURATION, FEW_SEGMENTS].concat());
        if !is_first_release {
            configure(node, "compress = false\n");
        }
    };
    rollback.cluster.join_as(prepare).await;
    if !is_first_release {
        let put = format!("audience put {ES256} --algorithm ES256");
        values(&rollback.cluster, &this, &put, &PROFILE);
    }
    rollback.write().await;
    let reported = calls::batch(1, vec![calls::entry(&rollback.billing.id, "", "pay.send")]);
    let operator = rollback.cluster.operator();
    calls::report(&operator, &reported).await.unwrap();
    let keys = rollback.persistent_keys().await;

    let mut ignored = [BTreeMap::new(), BTreeMap::new()];
    for (build, is_rollback) in [(&released, true), (&this, false)] {
        for (position, before) in ignored.iter_mut().enumerate() {
            let now = rollback.restart(position, build).await;
            if is_first_release && !is_rollback {
                assert!(
                    now == *before,
                    "the release changed a file that it does not know"
                );
            }
            *before = now;
        }
        assert_same_state(&rollback.cluster, &[0, 1]).await;
        rollback.read(build).await;
        let listed = this.run(
            &rollback.cluster.path(),
            &[&["calls"][..], &PROFILE].concat(),
        );
        let has_call_log = release.cluster_version > Release::BEFORE_GATEWAYS.cluster_version;
        let (text, expected) = match is_rollback && !has_call_log {
            true => (listed.stderr, "older release"),
            false => (listed.stdout, "total calls: 1"),
        };
        let text = String::from_utf8(text).unwrap();
        assert!(text.contains(expected), "{text}");
        assert_eq!(rollback.persistent_keys().await, keys);
        rollback.write().await;
    }
    rollback.restart(0, &this).await;

    // A node saves its spending totals at a time of its own choosing.
    if release.cluster_version >= 16 {
        rollback.seen.remove(SPENDING.0);
    }
    let written = KINDS.into_iter();
    let written =
        written.filter(|(_, first)| !is_first_release || *first != FirstRelease::MustNotSee);
    assert_eq!(rollback.seen, written.map(|(kind, _)| kind).collect());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn every_kind_of_file_survives_a_rollback_to_the_first_release() {
    roll_back_and_forth(Release::FIRST).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn every_kind_of_file_survives_a_rollback_to_the_release_before_operations() {
    roll_back_and_forth(Release::BEFORE_OPERATIONS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn every_kind_of_file_survives_a_rollback_to_0_2_0() {
    roll_back_and_forth(Release::V0_2_0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn every_kind_of_file_survives_a_rollback_to_the_release_before_gateways() {
    roll_back_and_forth(Release::BEFORE_GATEWAYS).await;
}

/// Release `def14724` writes issuance records that the first release cannot read, even at cluster
/// version 1.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn issuance_records_set_aside_by_a_rollback_are_readable_after_the_upgrade() {
    let (Some(first), Some(later)) = (Release::FIRST.build(), Release::BEFORE_GATEWAYS.build())
    else {
        return;
    };
    let (this, network) = (Build::this(), Network::loopback());
    let mut cluster = Cluster::create_with(first.clone(), network, &SETTINGS, |_| {}).await;
    let agent = Agent::register(&cluster, "billing").await;
    let mut tokens = BTreeSet::new();
    for build in [&later, &later, &first, &this] {
        tokens.extend(mint_at(&cluster, &agent, 0, 5).await);
        assert_eq!(cluster.nodes[0].stop(), Some(0));
        run_as(&mut cluster, 0, build).await;
    }
    assert_eq!(recorded(&cluster, &this), tokens);
    let report = &values(&cluster, &this, "records verify --data-dir n1", &[])[0];
    assert_eq!(report["gaps"][0]["cause"], "rollback");

    // Once the version is raised, mints are recorded with their scopes, and all can be proved.
    until("the version was raised", async || {
        cluster.raise_version(0).await.ok()
    })
    .await;
    until("a record had its scope", async || {
        mint_at(&cluster, &agent, 0, 1).await;
        let found = values(&cluster, &this, "records find --data-dir n1", &[]);
        (found.last()?["scope"] == "ledger:read").then_some(())
    })
    .await;
    for (number, token) in tokens.iter().enumerate() {
        let prove = format!("prove --out {number}.proof");
        values(
            &cluster,
            &this,
            &prove,
            &[&PROFILE[..], &["--", token]].concat(),
        );
    }
}
