//! Kills each step of a migration after one of its writes. Repeating the step must give the same
//! state as an undisturbed migration, whose snapshot is the same to the byte.

use std::{fs, os::unix::process::ExitStatusExt as _, path::Path, process::Command};

use chancery_tests::preload::compile;

use super::fixture::{Fixture, NODES, write};

const SIGKILL: i32 = 9;

/// Runs `line` on copies of the directory `node`, and kills it after its first write, and then after
/// every `stride`th. Calls `check` after each kill. Leaves the directory as it was.
fn kill_after_writes(fixture: &Fixture, node: &str, line: &str, stride: usize, check: impl Fn()) {
    let (directory, saved) = (fixture.path().join(node), fixture.path().join("saved"));
    let library = compile("disk", fixture.path());
    copy(&directory, &saved);
    let mut kills = 0;
    for writes in (1..).step_by(stride) {
        let mut command = fixture.command(line);
        command
            .env("LD_PRELOAD", &library)
            .env("CHANCERY_TEST_ROOT", &directory);
        command.env("CHANCERY_TEST_JOURNAL", "/dev/null");
        let output = command
            .env("CHANCERY_TEST_KILL", writes.to_string())
            .output()
            .unwrap();
        println!("{line}: after {writes} writes: {}", output.status);
        check();
        copy(&saved, &directory);
        if output.status.signal() != Some(SIGKILL) {
            break;
        }
        kills += 1;
    }
    assert!(kills * stride > 20, "{line} was killed only {kills} times");
}

fn copy(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([from, to])
            .status()
            .unwrap()
            .success()
    );
}

/// The snapshot of a node, which is migrated first if necessary.
fn snapshot_of(fixture: &Fixture, node: &str, positions: &[String]) -> Vec<u8> {
    fixture.succeed(&write(node, "again", positions));
    fs::read(fixture.path().join("again")).unwrap()
}

fn interrupt_three_nodes(stride: usize) {
    let undisturbed = Fixture::scenario("5d12a0da", "three").offline();
    let positions = NODES.map(|node| undisturbed.position(node, ""));
    let source = undisturbed.migrate(&NODES, "");
    let expected = fs::read(undisturbed.path().join("snapshot")).unwrap();

    let fixture = Fixture::scenario("5d12a0da", "three").offline();
    let position = format!("cluster migrate position --dir {}", NODES[0]);
    kill_after_writes(&fixture, NODES[0], &position, stride, || {
        assert_eq!(fixture.position(NODES[0], ""), positions[0]);
        assert!(fixture.has("cluster/node/data/before-migration/log/CURRENT"));
    });
    for node in NODES {
        fixture.position(node, "");
    }
    kill_after_writes(
        &fixture,
        source,
        &write(source, "snapshot", &positions),
        stride,
        || {
            assert!(snapshot_of(&fixture, source, &positions) == expected);
        },
    );
    let install = format!("cluster migrate install snapshot --dir {}", NODES[0]);
    kill_after_writes(&fixture, NODES[0], &install, stride, || {
        fixture.succeed(&install);
        assert!(snapshot_of(&fixture, NODES[0], &positions) == expected);
    });
}

fn interrupt_one_node(stride: usize) {
    let undisturbed = Fixture::scenario("5d12a0da", "behind").offline();
    let position = [undisturbed.position(NODES[0], "")];
    let expected = snapshot_of(&undisturbed, NODES[0], &position);

    // The node migrates, and then exits because it cannot listen on an address of another machine.
    let fixture = Fixture::scenario("5d12a0da", "behind").offline();
    let config = fixture.path().join("cluster/node/node.toml");
    let text = fs::read_to_string(&config).unwrap();
    fs::write(
        config,
        text.replace("peer_listen = \"127.0.0.1", "peer_listen = \"192.0.2.1"),
    )
    .unwrap();
    let serve = "serve --config cluster/node/node.toml";
    kill_after_writes(&fixture, NODES[0], serve, stride, || {
        fixture.assert_refused(serve, "cannot listen");
        assert!(snapshot_of(&fixture, NODES[0], &position) == expected);
    });
}

#[test]
fn a_migration_that_is_killed_after_some_of_its_writes_can_be_finished() {
    interrupt_three_nodes(17);
    interrupt_one_node(17);
}

#[test]
#[ignore = "under load or faults: make test-load"]
fn a_migration_of_three_nodes_that_is_killed_after_any_write_can_be_finished() {
    interrupt_three_nodes(1);
}

#[test]
#[ignore = "under load or faults: make test-load"]
fn a_node_that_is_killed_after_any_write_of_its_migration_finishes_it_at_the_next_start() {
    interrupt_one_node(1);
}
