//! How a node reacts to signals, and what the systemd unit assumes about that.

use std::{
    cell::RefCell,
    fs,
    path::Path,
    process::{Command, Stdio},
};

use chancery_tests::{chancery::binary, cluster::Cluster, network::Network, until::until};
use rustix::process::Signal;

use super::shell::free_addresses;

/// Resets the action of SIGHUP, which is ignored when the tests were started by nohup(1).
const WITH_DEFAULT_SIGHUP: [&str; 2] = ["env", "--default-signal=HUP"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_a_terminal_keeps_serving_after_sighup_sigusr1_and_sigusr2() {
    let settings = ["--jwks-max-age", "1s"];
    let mut cluster = Cluster::create_on(Network::loopback(), &settings, |node| {
        node.place().enter = WITH_DEFAULT_SIGHUP.map(str::to_owned).to_vec();
    })
    .await;
    let log = cluster.nodes[0].log();
    for (signal, name) in [
        (Signal::HUP, "SIGHUP"),
        (Signal::USR1, "SIGUSR1"),
        (Signal::USR2, "SIGUSR2"),
    ] {
        cluster.nodes[0].signal(signal);
        until("the node had logged the signal", || {
            let log = fs::read_to_string(&log).unwrap();
            async move { log.contains(name).then_some(()) }
        })
        .await;
    }
    cluster.serving(0).await;
    assert_eq!(cluster.nodes[0].ended(), None);
    assert_eq!(cluster.nodes[0].stop(), Some(0));
}

/// A development cluster without a directory leaves no keys behind.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn closing_the_terminal_removes_a_temporary_cluster() {
    let home = tempfile::tempdir().unwrap();
    let count_files = |home: &Path| fs::read_dir(home).unwrap().count();
    let [api, peer, admin] = free_addresses().map(|address: std::net::SocketAddr| address.port());
    let command = format!(
        "{} dev --api-port {api} --peer-port {peer} --admin-port {admin}",
        binary().display()
    );
    // script(1) runs the command in a terminal of its own.
    let mut terminal = Command::new(WITH_DEFAULT_SIGHUP[0])
        .args([
            WITH_DEFAULT_SIGHUP[1],
            "script",
            "--quiet",
            "--command",
            &command,
            "/dev/null",
        ])
        .env("TMPDIR", home.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    until("the cluster had a profile", || {
        let made = fs::read_dir(home.path()).unwrap().flatten();
        let mut profiles = made.map(|entry| entry.path().join("profile/client.toml"));
        let found = profiles.any(|profile| profile.exists());
        async move { found.then_some(()) }
    })
    .await;
    terminal.kill().unwrap();
    terminal.wait().unwrap();
    until("its files were removed", || {
        let left = count_files(home.path());
        async move { (left == 0).then_some(()) }
    })
    .await;
}

/// systemd kills a node only after the longest drain that can be configured.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_systemd_unit_allows_for_the_longest_drain() {
    let unit = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/systemd/chancery.service");
    let unit = fs::read_to_string(unit).unwrap();
    let mut lines = unit.lines();
    let waits = lines.find_map(|line| line.strip_prefix("TimeoutStopSec="));
    let waits: u64 = waits.unwrap().parse().unwrap();

    let mut cluster = Cluster::of(1).await;
    cluster.nodes[0].kill();
    let file = cluster.nodes[0].configuration();
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, format!("drain_seconds = {waits}\n{text}")).unwrap();
    cluster.spawn(0);
    let node = RefCell::new(&mut cluster.nodes[0]);
    let code = until("the node had refused its configuration", || async {
        node.borrow_mut().ended()
    })
    .await;
    assert_ne!(code, 0);
    let log = fs::read_to_string(cluster.nodes[0].log()).unwrap();
    let refusal = format!("`drain_seconds` is {waits}");
    assert!(log.contains(&refusal), "{log}");
}
