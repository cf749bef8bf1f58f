//! Opens every fixture of every release.

use std::fs;

use chancery_tests::released::{LATEST, LATEST_CLUSTER_VERSION, commits_with};

use super::fixture::{Fixture, NODES};

/// Declares a module for each commit, with a test for each listed function.
macro_rules! tests {
    ($($module:ident $commit:literal: $($test:ident),+;)+) => {
        const COMMITS: &[&str] = &[$($commit),+];
        $(mod $module {$(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $test() {
                super::$test($commit).await;
            }
        )+})+
    };
}

tests! {
    version_1 "9d3fb3d": one_node, a_state_behind_its_log, three_nodes;
    version_10 "4b39d5ea": one_node;
    version_11 "def14724": one_node, a_state_behind_its_log, three_nodes, a_backup;
    version_13 "b7da7d17": one_node, a_state_behind_its_log, three_nodes, a_backup;
    version_14 "a4ed1cda": one_node;
    version_15 "3c176629": one_node;
    version_16 "158392b8": one_node, a_state_behind_its_log, three_nodes, a_backup;
    version_17 "e2442ffe": one_node;
    version_18 "91ce9033": one_node;
    version_19 "7576f812": one_node;
    version_20 "eabbfc65": one_node, a_state_behind_its_log, three_nodes, a_backup;
    version_22 "5d12a0da": one_node, a_state_behind_its_log, three_nodes, a_backup, chancery_dev;
    version_26 "41b1f43f": one_node, a_state_behind_its_log, three_nodes, a_backup, per_node_keys;
}

#[test]
fn every_fixture_is_tested() {
    let tested = COMMITS.iter().map(|commit| (*commit).to_owned());
    assert_eq!(commits_with("data.tar.gz"), tested.collect());
}

/// Whether a recorded command reads the issuance log, whose answers change with the first mint.
fn is_offline(name: &str) -> bool {
    name.starts_with("records")
}

async fn assert_whole(fixture: &mut Fixture) {
    fixture.assert_answers(|name| !is_offline(name));
    fixture.assert_gateway_has_its_secret().await;
    fixture.assert_mints_and_proves().await;
    assert!(!fixture.has("cluster/node/lasting-issuers"));
}

async fn one_node(commit: &'static str) {
    let mut fixture = Fixture::single(commit);
    fixture.spawn_node(NODES[0]);
    fixture.eventually("settings show").await;
    fixture.assert_answers(is_offline);
    assert_whole(&mut fixture).await;
    assert_eq!(
        fixture.has("cluster/node/data/before-migration"),
        commit != LATEST
    );
    if fixture.has("unused.secret") {
        // The data has an unused enrolment secret and a command that awaits two-person approval.
        fixture.succeed("agent enrol unused.secret enrolled");
        let number = &fixture.json("approve --profile bob")[0]["number"];
        fixture.succeed(&format!("approve {number} --profile bob"));
        assert!(fixture.succeed("operator list").contains("late"));
    }
    fixture.stop(&[NODES[0]]);
    fixture.start(&[NODES[0]]).await;
}

async fn a_state_behind_its_log(commit: &'static str) {
    let mut fixture = Fixture::scenario(commit, "behind");
    // The release may have answered before it had counted its last mint.
    if fixture.has("expected/activity.json") {
        fs::remove_file(fixture.path().join("expected/activity.json")).unwrap();
    }
    fixture.spawn_node(NODES[0]);
    fixture.eventually("agent get straggler").await;
    fixture.assert_answers(is_offline);
    assert_whole(&mut fixture).await;
}

async fn three_nodes(commit: &'static str) {
    let mut fixture = Fixture::scenario(commit, "three");
    if commit != LATEST {
        assert_ne!(
            fixture.migrate(&NODES, ""),
            NODES[0],
            "it lacks the last changes"
        );
    }
    run_three(&mut fixture).await;
}

/// Release 0.12.0 has raised the cluster version, but its shared key does not sign yet.
async fn per_node_keys(commit: &'static str) {
    let mut fixture = Fixture::scenario(commit, "per-node-keys");
    fixture.assert_refused("serve --config cluster/node/node.toml", "shared ES256 key");
    fixture.migrate(&NODES, "");
    run_three(&mut fixture).await;
}

async fn run_three(fixture: &mut Fixture) {
    fixture.assert_answers(is_offline);
    fixture.start(&NODES).await;
    assert_whole(fixture).await;
    fixture.eventually("cluster upgrade").await;
    // Any two nodes form a majority.
    fixture.stop(&[NODES[2]]);
    fixture
        .eventually("suspend agent straggler --reason test")
        .await;
}

async fn chancery_dev(commit: &'static str) {
    // `dev` also checks that the ports which it would give a second node are free.
    let _owner_of_those_ports = Fixture::single("41b1f43f");
    let mut fixture = Fixture::scenario(commit, "three");
    fixture.spawn("dev", "dev ./cluster --no-gateway");
    fixture.until_logged("dev", "Ctrl-C ends it.").await;
    assert!(fixture.log("dev").contains("migrated the cluster's data"));
    fixture.eventually("agent get straggler").await;
    fixture.assert_answers(|name| !is_offline(name));
    fixture.stop(&["dev"]);
}

async fn a_backup(commit: &'static str) {
    let mut fixture = Fixture::scenario(commit, "behind");
    fixture.succeed("backup verify backup.age --key backup");
    let [api, peer, admin] =
        [0, 1, 2].map(|offset| format!("127.0.0.1:{}", fixture.api_port() + offset));
    fs::remove_dir_all(fixture.path().join(NODES[0])).unwrap();
    let restored = fixture.json(&format!(
        "restore backup.age --key backup --ca cluster/ca --dir {} --name restored --api {api} \
         --peer {peer} --api-listen {api} --peer-listen {peer} --admin-listen {admin} --san 127.0.0.1 \
         --profile cluster/profile",
        NODES[0]
    ));
    assert_eq!(restored["cluster_version"], LATEST_CLUSTER_VERSION);
    fixture.spawn_node(NODES[0]);
    fixture.eventually("agent get straggler").await;
    let resume = "resume everything --reason restored";
    if fixture.attempt(resume).is_err() {
        let pending = fixture.json("approve --profile bob");
        let number = &pending.as_array().unwrap().last().unwrap()["number"];
        fixture.succeed(&format!("approve {number} --profile bob"));
    }
    fixture.mint_at(&api).await;
    // A restore ends every token, login and pending change, and signs the connections' accounts out.
    let is_kept = |name: &str| name.ends_with(" list") || name.starts_with("history");
    fixture.assert_answers(|name| is_kept(name) && name != "connection list");
    fixture.assert_gateway_has_its_secret().await;
}
