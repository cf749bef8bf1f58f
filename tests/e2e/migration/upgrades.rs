//! Older data with release 0.12.0, which runs every earlier cluster version under its own rules.

use std::fs;

use chancery_tests::{chancery::Build, released};

use super::fixture::{Fixture, NODES, write};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the latest release's binary: make test-extended"]
async fn an_omitted_voter_that_returns_with_its_old_binary_learns_of_its_removal() {
    let Some(old) = released::latest() else {
        return;
    };
    let mut fixture = Fixture::scenario("5d12a0da", "three");
    // The omitted voter was the last leader. The first node lacks the last changes.
    let (omitted, others) = (NODES[2], &NODES[..2]);
    fixture.position(others[0], "--without 3");
    fixture.use_build(old.clone());
    fixture.assert_refused("serve --config cluster/node/node.toml", "run a newer build");
    fixture.spawn_node(omitted);

    fixture.use_build(Build::this());
    assert_eq!(fixture.migrate(others, "--without 3"), others[1]);
    fixture.start(others).await;
    fixture
        .until_logged(omitted, "removed from the cluster")
        .await;
    fixture.assert_answers(|name| name.ends_with("list") || name == "tokens");
    fixture.succeed("suspend agent straggler --reason test");
}

/// Moves the copy from before the migration back, as the upgrade guide says.
fn abandon(fixture: &Fixture, node: &str) {
    let node = fixture.path().join(node);
    fs::rename(node.join("data/before-migration"), node.join("data.old")).unwrap();
    fs::rename(node.join("data"), node.join("data.abandoned")).unwrap();
    fs::rename(node.join("data.old"), node.join("data")).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the latest release's binary: make test-extended"]
async fn the_copy_from_before_a_migration_runs_with_the_old_binary() {
    let Some(old) = released::latest() else {
        return;
    };
    let mut fixture = Fixture::scenario("5d12a0da", "behind");
    fixture.migrate(&NODES[..1], "");
    abandon(&fixture, NODES[0]);
    fixture.use_build(old);
    fixture.spawn_node(NODES[0]);
    fixture.eventually("agent get straggler").await;
    assert!(!fixture.succeed("history").contains("migrated"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the latest release's binary: make test-extended"]
async fn founders_that_were_all_replaced_cannot_migrate_their_outdated_data() {
    let Some(old) = released::latest() else {
        return;
    };
    let mut fixture = Fixture::scenario("5d12a0da", "three");
    fixture.use_build(old);
    fixture.start(&NODES).await;
    let (port, successors) = (fixture.api_port(), ["n4", "n5", "n6"]);
    let mut via = String::new();
    for ((founder, name), number) in NODES.into_iter().zip(successors).zip(4..) {
        let [api, peer, admin] =
            [0, 1, 2].map(|offset| format!("127.0.0.{number}:{}", port + offset));
        fixture.succeed(&format!(
            "node request --dir {name} --name {name} --api {api} --peer {peer} --api-listen {api} \
             --peer-listen {peer} --admin-listen {admin}"
        ));
        let add = format!(
            "node add --request {name}/request.json --ca cluster/ca --admission {name}.json"
        );
        fixture
            .eventually(&format!("{add} --san 127.0.0.{number}{via}"))
            .await;
        fixture.succeed(&format!("join {name}.json --dir {name}"));
        fixture.start(&[name]).await;
        via = format!(" --endpoint {api}");
        fixture
            .eventually(&format!("node promote {number}{via}"))
            .await;
        fixture.stop(&[founder]);
        fixture
            .eventually(&format!("node remove {} --lost --force{via}", number - 3))
            .await;
    }
    fixture.succeed(&format!("owner add after-the-founders{via}"));
    fixture.stop(&successors);

    fixture.use_build(Build::this());
    let outdated = NODES.map(|node| fixture.position(node, ""));
    for node in NODES {
        assert!(
            fixture
                .attempt(&write(node, "outdated", &outdated))
                .is_err()
        );
    }
    let alone = format!(
        "cluster migrate position --dir {} --without 4 --without 5 --without 6",
        NODES[2]
    );
    fixture.assert_refused(&alone, "no majority");
    fixture.migrate(&successors, "");
    fixture.start(&successors).await;
    assert!(
        fixture
            .succeed(&format!("owner list{via}"))
            .contains("after-the-founders")
    );
}

/// The log of this cluster has entries of cluster version 1, for which this build has no rules.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the latest release's binary: make test-extended"]
async fn a_replica_never_replays_older_entries_and_joins_once_the_voters_are_upgraded() {
    let Some(old) = released::latest() else {
        return;
    };
    let mut fixture = Fixture::scenario("9d3fb3d", "three");
    fixture.use_build(old);
    fixture.start(&NODES).await;
    fixture.eventually("cluster upgrade").await;
    let pool = "--ca cluster/ca --network 127.0.0.0/8 --max-size 4 --san 127.0.0.9 --secret web";
    fixture.eventually(&format!("pool create web {pool}")).await;

    fixture.use_build(Build::this());
    let [api, peer, admin] =
        [0, 1, 2].map(|offset| format!("127.0.0.9:{}", fixture.api_port() + offset));
    let serve = format!(
        "pool serve --secret web --dir replica --api-listen {api} --peer-listen {peer} --admin-listen {admin}"
    );
    fixture.spawn("replica", &serve);
    fixture.until_logged("replica", "finish the upgrade").await;
    for node in NODES {
        fixture.stop(&[node]);
        fixture.start(&[node]).await;
    }
    fixture.mint_at(&api).await;
    assert!(!fixture.has("cluster/node/data/before-migration"));
}
