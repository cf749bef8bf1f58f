//! Nodes go from the latest release to this one, back, and forward again. Each build reads what the
//! others wrote, and writes every kind of file itself.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::Write as _,
};

use chancery_client::v1::subject::Subject;
use chancery_tests::{
    agent::{Agent, add_owner, mint},
    calls,
    chancery::Build,
    cluster::Cluster,
    network::Network,
    node::Node,
    released,
    stop::suspend,
    until::until,
};
use futures::{StreamExt as _, stream};
use serde_json::Value;

use super::{
    SETTINGS, assert_same_state,
    files::{self, KINDS},
};

const PROFILE: [&str; 2] = ["--profile", "profile"];
/// A number of mints whose records overflow one 64 KiB issuance log segment.
const SEGMENT: usize = 900;
/// A number of commands that is large enough to trigger a snapshot.
const COMMANDS: usize = 110;
const CONFIGURATION: &str = "snapshot_every = 100\n[records]\nsegment_bytes = 65536\n";
/// The second node deletes old segments, and so writes hourly rollups without waiting for an hour.
const FEW_SEGMENTS: &str = "keep_bytes = 262144\n";
/// The audience whose tokens are signed with the shared key.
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

/// A voter that the release created, and a second voter that this build creates.
struct Rollback {
    cluster: Cluster,
    billing: Agent,
    /// The agents that earlier steps suspended.
    suspended: Vec<Agent>,
    tokens: Vec<String>,
    seen: BTreeSet<&'static str>,
}

impl Rollback {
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

    /// Stops a node, verifies its issuance log with `build`, and restarts it with that binary.
    async fn restart(&mut self, position: usize, build: &Build) {
        assert_eq!(self.cluster.nodes[position].stop(), Some(0));
        self.seen
            .extend(files::of_node(&self.cluster.nodes[position].directory()));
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
    }

    /// The JOSE header, with the key's ID, of each node's ES256 tokens.
    async fn shared_keys(&mut self) -> Vec<String> {
        let mut headers = Vec::new();
        for position in 0..2 {
            let client = self.billing.at(&self.cluster, &[position]);
            let minted = until("the node had the shared key", async || {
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

pub(super) async fn roll_back_and_forth() {
    let Some(released) = released::latest() else {
        return;
    };
    let this = Build::this();
    let prepare = |node: &mut Node| configure(node, CONFIGURATION);
    let cluster =
        Cluster::create_with(released.clone(), Network::loopback(), &SETTINGS, prepare).await;
    let mut rollback = Rollback {
        billing: Agent::register(&cluster, "billing").await,
        cluster,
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
    let settings = [CONFIGURATION, FEW_SEGMENTS, "compress = false\n"].concat();
    let joined = rollback
        .cluster
        .join_as(|node| configure(node, &settings))
        .await;
    rollback.cluster.promote(joined).await;
    let put = format!("audience put {ES256} --algorithm ES256");
    values(&rollback.cluster, &this, &put, &PROFILE);
    rollback.write().await;
    let reported = calls::batch(1, vec![calls::entry(&rollback.billing.id, "", "pay.send")]);
    let operator = rollback.cluster.operator();
    calls::report(&operator, &reported).await.unwrap();
    let keys = rollback.shared_keys().await;

    for build in [&released, &this] {
        for position in 0..2 {
            rollback.restart(position, build).await;
        }
        assert_same_state(&rollback.cluster, &[0, 1]).await;
        rollback.read(build).await;
        let listed = this.run(
            &rollback.cluster.path(),
            &[&["calls"][..], &PROFILE].concat(),
        );
        let text = String::from_utf8(listed.stdout).unwrap();
        assert!(text.contains("total calls: 1"), "{text}");
        assert_eq!(rollback.shared_keys().await, keys);
        rollback.write().await;
    }
    rollback.restart(0, &this).await;

    assert_eq!(rollback.seen, KINDS.into());
}
