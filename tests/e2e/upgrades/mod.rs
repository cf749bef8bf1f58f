//! Tests rolling upgrades under load, from released builds to this build. `make released` provides
//! the released binaries.

mod advice;
mod approvals;
mod assertions;
mod files;
mod gateways;
mod handover;
mod latest;
mod money;
mod people;
mod records;
mod rollback;
mod rules;
mod shared_key;

use std::{cell::RefCell, fs, sync::atomic::Ordering, time::Instant};

use chancery_client::v1::subject::Subject;
use chancery_tests::{
    agent::{AUDIENCE, Agent, add_owner},
    chancery::{Build, json, succeed},
    cluster::Cluster,
    load::Load,
    network::Network,
    released::Release,
    stop::suspend,
    until::until,
};

const VOTERS: [usize; 3] = [0, 1, 2];
const SETTINGS: [&str; 2] = ["--jwks-max-age", "1s"];
/// The number of mints per second at each node.
const RATE: u32 = 200;

/// Three nodes under load.
struct Upgrade {
    cluster: Cluster,
    load: Load,
    began: Instant,
}

impl Upgrade {
    /// Creates the cluster with the released build, and starts the load.
    async fn begin(released: Build) -> Self {
        let network = Network::loopback();
        let mut cluster = Cluster::create_with(released, network, &SETTINGS, |_| {}).await;
        for _ in 1..VOTERS.len() {
            let joined = cluster.join().await;
            cluster.promote(joined).await;
        }
        let mut load = Load::begin_at(&cluster, RATE).await;
        load.serve(&cluster, &VOTERS);
        Self {
            cluster,
            load,
            began: Instant::now(),
        }
    }

    /// Stops a node gracefully, restarts it with the binary `build`, and waits until it serves.
    async fn run_as(&mut self, position: usize, build: &Build) {
        assert_eq!(self.cluster.nodes[position].stop(), Some(0));
        self.start_as(position, build).await;
    }

    async fn start_as(&mut self, position: usize, build: &Build) {
        self.cluster.nodes[position].build = build.clone();
        self.cluster.start(position).await;
        println!(
            "{:5.1?}: node {} runs as {}",
            self.began.elapsed(),
            position + 1,
            build.path().display()
        );
    }

    /// The positions of all nodes, with the leader first or last.
    async fn order(&self, leader_first: bool) -> Vec<usize> {
        let leader = self.cluster.leader(&VOTERS).await;
        let mut order: Vec<_> = VOTERS.into_iter().filter(|node| *node != leader).collect();
        order.insert(if leader_first { 0 } else { order.len() }, leader);
        order
    }

    /// Ends the load, and checks that no request failed and that all nodes have the same state.
    async fn end(self) {
        let tally = self.load.end().await;
        let written = tally.written.lock().unwrap().0.len();
        println!(
            "{} mints, {} verified, {written} changes; {} first tries that the SDK repeated",
            tally.minted.load(Ordering::Relaxed),
            tally.verified.load(Ordering::Relaxed),
            tally.failed_first_tries.load(Ordering::Relaxed),
        );
        let failed = tally.failed.lock().unwrap().clone();
        assert!(failed.is_empty(), "{failed:?}");
        assert_eq!(tally.unanswered.load(Ordering::Relaxed), 0);
        assert!(written > 0 && tally.minted.load(Ordering::Relaxed) > 0);
        assert_same_state(&self.cluster, &VOTERS).await;
    }
}

/// The newest cluster version that the build of a node supports.
async fn newest_version(cluster: &Cluster, position: usize) -> u32 {
    let status = cluster.status(position).await.unwrap();
    let own = status.nodes.iter().find(|node| node.number == status.node);
    own.unwrap().knows_version.unwrap()
}

/// Waits until all nodes have applied the same revision, and compares their states.
async fn assert_same_state(cluster: &Cluster, positions: &[usize]) {
    until("all nodes had applied the same revision", || async {
        let mut found = Vec::new();
        for position in positions {
            let status = cluster.status(*position).await.ok()?;
            found.push((status.revision, status.state_digest));
        }
        let (revision, digest) = found[0].clone();
        if found.iter().any(|(other, _)| *other != revision) {
            return None;
        }
        assert!(found.iter().all(|(_, other)| *other == digest), "{found:?}");
        Some(())
    })
    .await;
}

async fn roll_followers_first(release: Release) {
    let Some(released) = release.build() else {
        return;
    };
    let mut upgrade = Upgrade::begin(released.clone()).await;
    let order = upgrade.order(false).await;
    upgrade.run_as(order[0], &Build::this()).await;
    let newest = newest_version(&upgrade.cluster, order[0]).await;
    let is_outdated = release.cluster_version < newest;
    if is_outdated {
        let refused = upgrade.cluster.raise_version(order[0]).await.unwrap_err();
        assert_eq!(refused.reason(), Some("VERSION_UNKNOWN"), "{refused}");
    }

    // An upgraded node can go back until the cluster version is raised.
    upgrade.run_as(order[0], &released).await;
    for position in &order {
        upgrade.run_as(*position, &Build::this()).await;
    }
    let version = until(
        "every node had reported the versions that it supports",
        || async { upgrade.cluster.raise_version(order[0]).await.ok() },
    )
    .await;
    assert_eq!(version, newest);

    let last = order[2];
    if !is_outdated {
        // The release supports the newest version, so a node can still go back.
        upgrade.run_as(last, &released).await;
        return upgrade.end().await;
    }
    // Now a node with the released binary ends and logs the reason. The other nodes continue.
    assert_eq!(upgrade.cluster.nodes[last].stop(), Some(0));
    upgrade.cluster.nodes[last].build = released;
    upgrade.cluster.spawn(last);
    let node = RefCell::new(&mut upgrade.cluster.nodes[last]);
    let code = until("the released binary had ended", || async {
        node.borrow_mut().ended()
    })
    .await;
    assert_ne!(code, 0);
    let log = fs::read_to_string(upgrade.cluster.nodes[last].log()).unwrap();
    assert!(log.contains("upgrade this node to the build"), "{log}");
    upgrade.start_as(last, &Build::this()).await;
    upgrade.end().await;
}

async fn roll_leader_first_with_a_crash(release: Release) {
    let Some(released) = release.build() else {
        return;
    };
    let mut upgrade = Upgrade::begin(released.clone()).await;
    let order = upgrade.order(true).await;
    upgrade.run_as(order[0], &Build::this()).await;
    upgrade.cluster.nodes[order[1]].kill();
    upgrade.start_as(order[1], &released).await;
    for position in &order[1..] {
        upgrade.run_as(*position, &Build::this()).await;
    }
    upgrade.end().await;
}

/// Each build replays the whole log of the other. The released build creates the clusters: this one
/// would raise the cluster version at once.
async fn replay_both_ways(release: Release) {
    let Some(released) = release.build() else {
        return;
    };
    for (first, second) in [
        (released.clone(), Build::this()),
        (Build::this(), released.clone()),
    ] {
        let network = Network::loopback();
        let mut cluster = Cluster::create_with(released.clone(), network, &SETTINGS, |_| {}).await;
        assert_eq!(cluster.nodes[0].stop(), Some(0));
        cluster.nodes[0].build = first;
        cluster.start(0).await;
        let operator = cluster.operator();
        for number in 0..20 {
            let agent = Agent::register(&cluster, &format!("agent-{number}")).await;
            if number % 3 == 0 {
                suspend(&operator, Subject::Agent(agent.id)).await;
            }
        }
        add_owner(&operator, "travel").await;
        suspend(&operator, Subject::Owner("travel".to_owned())).await;
        let joined = cluster.join_as(|node| node.build = second).await;
        assert_same_state(&cluster, &[0, joined]).await;
        // Every ten seconds the leader compares the complete states, and a node that differs ends.
        // An idle cluster has one entry per second.
        let now = cluster.status(joined).await.unwrap().revision;
        until("the states had been compared", || async {
            let status = cluster.status(joined).await.ok()?;
            (status.revision > now + 13).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn a_cluster_of_the_first_release_is_upgraded_under_load_without_a_failed_request() {
    roll_followers_first(Release::FIRST).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn a_cluster_from_before_gateways_is_upgraded_under_load_without_a_failed_request() {
    roll_followers_first(Release::BEFORE_GATEWAYS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn a_cluster_from_before_operations_is_upgraded_under_load_without_a_failed_request() {
    roll_followers_first(Release::BEFORE_OPERATIONS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn a_cluster_of_0_2_0_is_upgraded_under_load_without_a_failed_request() {
    roll_followers_first(Release::V0_2_0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn a_cluster_of_0_10_1_is_upgraded_under_load_without_a_failed_request() {
    roll_followers_first(Release::V0_10_1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn a_leader_of_the_first_release_is_upgraded_first_and_a_node_is_killed_in_between() {
    roll_leader_first_with_a_crash(Release::FIRST).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn a_leader_of_0_2_0_is_upgraded_first_and_a_node_is_killed_in_between() {
    roll_leader_first_with_a_crash(Release::V0_2_0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn a_leader_of_the_latest_release_is_upgraded_first_and_a_node_is_killed_in_between() {
    roll_leader_first_with_a_crash(Release::LATEST).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn the_first_release_and_this_build_replay_a_log_to_the_same_state() {
    replay_both_ways(Release::FIRST).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn the_release_before_operations_and_this_build_replay_a_log_to_the_same_state() {
    replay_both_ways(Release::BEFORE_OPERATIONS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn release_0_2_0_and_this_build_replay_a_log_to_the_same_state() {
    replay_both_ways(Release::V0_2_0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn release_0_10_1_and_this_build_replay_a_log_to_the_same_state() {
    replay_both_ways(Release::V0_10_1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn the_latest_release_and_this_build_replay_a_log_to_the_same_state() {
    replay_both_ways(Release::LATEST).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn an_older_client_cannot_drop_grant_conditions_that_it_does_not_know() {
    let Some(released) = Release::FIRST.build() else {
        return;
    };
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let grant = format!("{AUDIENCE} ledger:read until=1h tool=ledger.find(amount<=500)");
    succeed(&home, &["allow", "billing", &grant, "--profile", "profile"]);
    let id = "spiffe://test.example/billing";
    let get = ["agent", "get", id, "--profile", "profile"];
    let before = json(&home, &get);
    for change in [
        vec!["agent", "update", id, "--rate", "5", "--reason", "a test"],
        vec!["allow", id, "https://ledger.example/v2 ledger:read"],
    ] {
        let changed = released.run(&home, &[&change[..], &["--profile", "profile"]].concat());
        assert!(!changed.status.success(), "{change:?}");
    }
    assert_eq!(json(&home, &get), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn a_0_10_1_cluster_can_renew_certificates_and_replace_its_root_but_not_set_server_name() {
    let Some(released) = Release::V0_10_1.build() else {
        return;
    };
    let cluster = Cluster::of_build(released, 1).await;
    let home = cluster.path();
    for step in [
        "node renew --all",
        "root replace",
        "root switch",
        "root retire",
    ] {
        let line = format!("{step} --ca ca --profile profile");
        succeed(&home, &Vec::from_iter(line.split(' ')));
    }
    let names = crate::server_names::dns_names(&home.join("n1"));
    assert_eq!(names, ["chancery.test.example"]);
    let set = "settings set --server-name lb.test --ttl 4m --profile profile";
    let refused = Build::this().run(&home, &Vec::from_iter(set.split(' ')));
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(said.contains("needs cluster version 23"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs a released binary: make test-extended"]
async fn diff_and_apply_work_with_nodes_of_older_releases() {
    for released in [
        Release::BEFORE_GATEWAYS,
        Release::BEFORE_OPERATIONS,
        Release::V0_2_0,
        Release::V0_10_1,
        Release::LATEST,
    ]
    .into_iter()
    .filter_map(Release::build)
    {
        let cluster = Cluster::create_with(released, Network::loopback(), &SETTINGS, |_| {}).await;
        let home = cluster.path();
        succeed(&home, &["agent", "key", "k"]);
        let text = "[owner.a]\n[agent.one]\nowners=['a']\npublic-keys=['k/identity.pub']\n";
        fs::write(home.join("r.toml"), text).unwrap();
        for verb in ["diff", "apply"] {
            succeed(&home, &[verb, "-f", "r.toml", "--profile", "profile"]);
        }
    }
}
