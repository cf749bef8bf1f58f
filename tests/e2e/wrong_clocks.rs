//! The wall clocks of one or two nodes jump an hour ahead or back. No suspension or revocation may
//! be refused because of its timestamp, either while the clocks are wrong or afterwards. The test
//! prints which other commands had to wait.
//!
//! With `CHANCERY_CLOCK_SECONDS=3600`, each clock stays wrong for that long, and the cases run
//! concurrently in separate clusters. `CHANCERY_CLOCK_STEPS=two` selects the cases with `two` in
//! their names.
//!
//! ```console
//! $ CHANCERY_CLOCK_SECONDS=3600 cargo test --workspace --test e2e wrong_clocks::no_ -- --ignored --nocapture
//! ```

use std::time::{Duration, Instant};

use chancery_client::{Client, Error, meta, v1};
use chancery_tests::{
    agent::{Agent, mint, register},
    cluster::Cluster,
    network::Network,
    node::Node,
    preload::{WallClock, compile},
    stop::suspend,
};
use futures::future::join_all;
use tempfile::TempDir;
use v1::subject::Subject;

const HOUR: Duration = Duration::from_secs(3_600);

/// A jump of some clocks by an hour.
struct Step {
    name: &'static str,
    /// The number of followers whose clocks jump.
    followers: usize,
    /// Whether the leader's clock jumps.
    leader: bool,
    /// Whether the clocks jump ahead, not back.
    ahead: bool,
}

const STEPS: [Step; 4] = [
    Step {
        name: "the leader's an hour ahead",
        followers: 0,
        leader: true,
        ahead: true,
    },
    Step {
        name: "the leader's an hour back",
        followers: 0,
        leader: true,
        ahead: false,
    },
    Step {
        name: "two an hour ahead",
        followers: 1,
        leader: true,
        ahead: true,
    },
    Step {
        name: "two an hour back",
        followers: 1,
        leader: true,
        ahead: false,
    },
];

const VOTERS: [usize; 3] = [0, 1, 2];

/// A cluster whose clocks can be set, an operator, and an agent that mints.
struct Scenario {
    cluster: Cluster,
    clocks: Vec<WallClock>,
    operator: Client,
    agent: Client,
    /// The number of times that [`Self::act`] has run.
    count: usize,
    /// The library and the clocks, which the nodes read until they end.
    _files: TempDir,
}

impl Scenario {
    async fn begin() -> Self {
        let files = tempfile::tempdir().unwrap();
        let library = compile("clock", files.path());
        let mut clocks = Vec::new();
        let mut prepare = |node: &mut Node| {
            let file = files.path().join(&node.name);
            clocks.push(WallClock::of(node.place(), &library, &file));
        };
        let settings = ["--jwks-max-age", "1s"];
        let mut cluster =
            Cluster::create_on(Network::partitionable(), &settings, &mut prepare).await;
        for _ in 1..VOTERS.len() {
            let joined = cluster.join_as(&mut prepare).await;
            cluster.promote(joined).await;
        }
        chancery_tests::agent::add_owner(&cluster.operator(), "travel").await;
        let agent = Agent::register(&cluster, "busy").await;
        Self {
            operator: cluster.operator(),
            agent: agent.at(&cluster, &VOTERS),
            count: 0,
            cluster,
            clocks,
            _files: files,
        }
    }

    /// Sets the clocks wrong for `seconds`, and then right again, and calls [`Self::act`] meanwhile
    /// and afterwards.
    async fn run_step(&mut self, step: &Step, seconds: u64) {
        let leader = self.cluster.leader(&VOTERS).await;
        let followers = VOTERS.into_iter().filter(|other| *other != leader);
        let followers = followers.take(step.followers);
        let hit: Vec<usize> = followers.chain(step.leader.then_some(leader)).collect();
        let off = |off, ahead| {
            hit.iter()
                .for_each(|position| self.clocks[*position].set(off, ahead))
        };
        off(HOUR, step.ahead);
        let began = Instant::now();
        self.act(step.name).await;
        while began.elapsed() < Duration::from_secs(seconds) {
            // More often at first, because a changed clock is trusted after a minute.
            let next = if began.elapsed() < Duration::from_secs(90) {
                10
            } else {
                300
            };
            tokio::time::sleep(Duration::from_secs(next)).await;
            let after = began.elapsed().as_secs();
            self.act(&format!("{}, for {after} s", step.name)).await;
        }
        let off = |off, ahead| {
            hit.iter()
                .for_each(|position| self.clocks[*position].set(off, ahead))
        };
        off(Duration::ZERO, true);
        self.act(&format!("{}, right again", step.name)).await;
    }

    /// Registers, mints, revokes and suspends. The revocation and suspension must succeed; the
    /// other outcomes are only printed.
    async fn act(&mut self, when: &str) {
        self.count += 1;
        let victim = Agent::unregistered(&format!("victim-{}", self.count), "payments");
        let registered = register(&self.operator, victim.spec()).await;
        let minted = mint(&self.agent).await;
        if let Ok(minted) = &minted {
            revoke(&self.operator, minted.token.clone()).await.unwrap();
        }
        let took = suspend(&self.operator, Subject::Owner("travel".to_owned())).await;
        let outcome = |error: Option<&Error>| {
            error.map_or("ok".to_owned(), |error| {
                error.reason().unwrap_or("unavailable").to_owned()
            })
        };
        println!(
            "{when:44} suspend ok ({took:.1?})  revoke {}  register {}  mint {}",
            if minted.is_ok() { "ok" } else { "-" },
            outcome(registered.as_ref().err()),
            outcome(minted.as_ref().err()),
        );
    }
}

async fn revoke(operator: &Client, token: String) -> Result<v1::RevokeResponse, Error> {
    let request = v1::RevokeRequest {
        meta: meta("a test").unwrap(),
        credential: Some(v1::revoke_request::Credential::Token(token)),
    };
    operator.revoke_token(request).await
}

/// Runs every clock jump in turn on one cluster. With a nonzero `CHANCERY_CLOCK_SECONDS`, runs them
/// concurrently on separate clusters.
async fn run_all_steps() {
    let seconds = std::env::var("CHANCERY_CLOCK_SECONDS").map_or(0, |text| text.parse().unwrap());
    if seconds == 0 {
        let mut scenario = Scenario::begin().await;
        for step in &STEPS {
            scenario.run_step(step, 0).await;
        }
        return;
    }
    let mut stories = Vec::new();
    let selected = std::env::var("CHANCERY_CLOCK_STEPS").unwrap_or_default();
    for step in STEPS.iter().filter(|step| step.name.contains(&selected)) {
        stories.push((step, Scenario::begin().await));
    }
    let each = stories
        .iter_mut()
        .map(async |(step, scenario)| scenario.run_step(step, seconds).await);
    join_all(each).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn no_suspension_or_revocation_is_refused_while_clocks_are_wrong() {
    run_all_steps().await;
}
