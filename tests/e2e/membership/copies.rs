//! Copies of a node's directory: one of a machine that was cloned, and one that was left behind by a move.

use std::{
    path::Path,
    process::{Command, Stdio},
};

use chancery_tests::{
    agent::{Agent, mint},
    chancery::Build,
    cluster::Cluster,
    directory::copy,
};
use rustix::process::{Pid, Signal};

/// Changes the ports in a copied node's configuration, so that they differ from the original's.
fn change_ports(to: &Path) {
    let configuration = to.join("node.toml");
    let text = std::fs::read_to_string(&configuration).unwrap();
    let changed = text.replace(":74", ":75");
    assert_ne!(changed, text);
    std::fs::write(&configuration, changed).unwrap();
}

/// The error output of a node that must refuse to start from this directory.
fn refused(directory: &Path) -> String {
    // `timeout` stops the node if it wrongly starts serving.
    let serving = Command::new("timeout")
        .arg("30")
        .arg(Build::this().path())
        .args(["serve", "--config"])
        .arg(directory.join("node.toml"))
        .output()
        .unwrap();
    String::from_utf8_lossy(&serving.stderr).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_running_node_refuses_to_start_and_the_original_keeps_serving() {
    let mut cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "steady").await;
    let clone = cluster.path().join("clone");
    copy(&cluster.nodes[1].directory(), &clone);
    change_ports(&clone);
    let stderr = refused(&clone);
    assert!(
        stderr.contains("node 2 is running already, at")
            && stderr.contains("this data directory is a copy"),
        "{stderr}"
    );
    mint(&agent.at(&cluster, &[1])).await.unwrap();

    // The node starts again as usual, at the address that its copy found taken.
    cluster.nodes[1].stop();
    cluster.start(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_moved_does_not_start_from_its_former_directory() {
    let mut cluster = Cluster::of(3).await;
    cluster.nodes[1].stop();
    let (previous, moved) = (cluster.nodes[1].directory(), cluster.path().join("moved"));
    copy(&previous, &moved);
    let mut there = Command::new(Build::this().path())
        .args(["serve", "--config"])
        .arg(moved.join("node.toml"))
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    cluster.serving(1).await;
    let agent = Agent::register(&cluster, "later").await;
    let pid = Pid::from_child(&there);
    rustix::process::kill_process(pid, Signal::TERM).unwrap();
    there.wait().unwrap();

    // The old directory lacks writes that the node has since acknowledged.
    for _ in 0..2 {
        let stderr = refused(&previous);
        assert!(
            stderr.contains("is an older copy of the data of node 2"),
            "{stderr}"
        );
    }
    mint(&agent.at(&cluster, &[0, 2])).await.unwrap();
}
