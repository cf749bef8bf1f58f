//! No mistake in the steps of a migration loses an acknowledged write.

use std::fs;

use super::fixture::{Fixture, NODES, files, write};

const RELEASE: &str = "5d12a0da";

fn three() -> Fixture {
    Fixture::scenario(RELEASE, "three")
}

#[test]
fn a_node_with_older_data_and_peers_prints_the_steps_and_changes_nothing() {
    let fixture = three().offline();
    let directory = fixture.path().join(NODES[1]);
    let before = files(&directory);
    let serve = format!("serve --config {}/node.toml", NODES[1]);
    for step in [
        "cluster version 22",
        "cluster migrate position",
        "release 0.12.0",
    ] {
        fixture.assert_refused(&serve, step);
    }
    assert!(files(&directory) == before);
}

#[test]
fn only_the_longest_log_of_a_majority_of_the_same_cluster_is_migrated() {
    let (fixture, other) = (
        three().offline(),
        Fixture::scenario("eabbfc65", "three").offline(),
    );
    let [first, second, third] = NODES.map(|node| fixture.position(node, ""));
    let foreign = other.position(NODES[2], "");
    let mistyped = second.replacen('2', "3", 1);
    let before = files(&fixture.path().join("cluster"));
    for (node, positions, cause) in [
        (0, vec![&first], "position of node 2 is missing"),
        (0, vec![&first, &second, &third], "on that node"),
        (1, vec![&first, &second], "position of node 3 is missing"),
        (1, vec![&first, &second, &second], "two positions of node 2"),
        (1, vec![&first, &second, &foreign], "another cluster"),
        (1, vec![&first, &third], "own position"),
        (0, vec![&first, &mistyped], "not a position"),
    ] {
        fixture.assert_refused(&write(NODES[node], "snapshot", &positions), cause);
    }
    let position = format!("cluster migrate position --dir {}", NODES[0]);
    fixture.assert_refused(
        &format!("{position} --without 2 --without 3"),
        "no majority",
    );
    fixture.assert_refused(&format!("{position} --without 1"), "itself");
    assert!(files(&fixture.path().join("cluster")) == before && !fixture.has("snapshot"));
}

#[test]
fn a_damaged_or_foreign_snapshot_is_refused_and_the_right_one_still_installs() {
    let (fixture, other) = (
        three().offline(),
        Fixture::scenario("eabbfc65", "three").offline(),
    );
    let positions = NODES.map(|node| fixture.position(node, ""));
    let is_written = |node| {
        fixture
            .attempt(&write(node, "snapshot", &positions))
            .is_ok()
    };
    assert!(NODES.into_iter().any(is_written));
    other.migrate(&NODES, "");
    let snapshot = fs::read(fixture.path().join("snapshot")).unwrap();
    let mut changed = snapshot.clone();
    changed[snapshot.len() / 2] ^= 1;
    let install = |file| format!("cluster migrate install {file} --dir {}", NODES[0]);
    for (content, cause) in [
        (snapshot[..snapshot.len() - 50].to_vec(), "cannot be read"),
        (changed, "cannot be read"),
        (b"text".to_vec(), "cannot be read"),
        (
            fs::read(other.path().join("snapshot")).unwrap(),
            "another cluster",
        ),
    ] {
        fs::write(fixture.path().join("wrong"), content).unwrap();
        fixture.assert_refused(&install("wrong"), cause);
    }
    fixture.succeed(&install("snapshot"));
    fixture.succeed(&install("snapshot"));
}

/// The operator migrates one node as the source, believes it lost, and starts again without it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_two_attempted_sources_only_one_can_form_a_cluster() {
    let mut fixture = three();
    let positions = NODES.map(|node| fixture.position(node, ""));
    let is_written = |node: &&str| fixture.attempt(&write(node, "first", &positions)).is_ok();
    let abandoned = NODES.into_iter().find(is_written).unwrap();
    let others = Vec::from_iter(NODES.into_iter().filter(|node| *node != abandoned));
    let without = format!("--without {}", fixture.number(abandoned));

    // A node that has given its new position no longer installs the first snapshot.
    fixture.position(others[0], &without);
    let install = |file, node| format!("cluster migrate install {file} --dir {node}");
    fixture.assert_refused(&install("first", others[0]), "latest position");
    let position = format!("cluster migrate position --dir {}", others[0]);
    fixture.assert_refused(&position, "must stay out");
    fixture.migrate(&others, &without);
    fixture.assert_refused(&install("first", others[0]), "second snapshot");
    fixture.assert_refused(&install("snapshot", abandoned), "second snapshot");

    fixture.spawn_node(abandoned);
    fixture.start(&others).await;
    fixture
        .until_logged(abandoned, "removed from the cluster")
        .await;
    fixture.eventually("agent get straggler").await;
    assert_eq!(fixture.json("node list").as_array().unwrap().len(), 2);
}
