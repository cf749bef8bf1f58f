//! Clients and peers connect although one of several addresses of a name does not answer (RFC
//! 8305), and the leader logs the names of nodes that do not answer.

use std::{
    fs::{self, File},
    io::Write,
    net::{Ipv6Addr, SocketAddr},
    path::Path,
    process::Command,
    time::Duration,
};

use chancery_testing::{Lease, skip};
use chancery_tests::{chancery::binary, cluster::Cluster, network::Network, until::until};
use tokio::net::{TcpSocket, TcpStream};

/// An address that neither accepts nor refuses connections.
struct Unresponsive {
    _listener: tokio::net::TcpListener,
    _queue: Vec<TcpStream>,
}

impl Unresponsive {
    /// Listens on `[::1]:port` and fills the accept backlog. Returns `None` without IPv6.
    async fn at(port: u16) -> Option<Self> {
        let address = SocketAddr::from((Ipv6Addr::LOCALHOST, port));
        let socket = TcpSocket::new_v6().ok()?;
        socket.set_reuseaddr(true).unwrap();
        socket.bind(address).ok()?;
        let listener = socket.listen(1).unwrap();
        let mut queue = Vec::new();
        // Once the accept backlog is full, further connections get no response (listen(2)).
        let timeout = Duration::from_millis(500);
        while let Ok(connected) = tokio::time::timeout(timeout, TcpStream::connect(address)).await {
            queue.push(connected.unwrap());
        }
        Some(Self {
            _listener: listener,
            _queue: queue,
        })
    }
}

/// A command prefix that resolves names with the file `hosts`, or `None` without permission to
/// mount.
fn resolving_by(hosts: &Path) -> Option<Vec<String>> {
    let hosts = hosts.to_str().unwrap();
    let script = format!("mount --bind {hosts} /etc/hosts && exec \"$@\"");
    let enter = ["unshare", "--mount", "sh", "-c", &script, "sh"].map(str::to_owned);
    let tried = Command::new(&enter[0])
        .args(&enter[1..])
        .arg("true")
        .output();
    tried
        .is_ok_and(|output| output.status.success())
        .then(|| enter.to_vec())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connecting_by_dns_name_succeeds_when_one_address_is_unresponsive() {
    let files = tempfile::tempdir().unwrap();
    let path = files.path().join("hosts");
    let mut hosts = File::create(&path).unwrap();
    let _ports = Lease::take("ports of ::1");
    let unresponsive = (Unresponsive::at(7411).await, Unresponsive::at(7412).await);
    let (Some(enter), (Some(_), Some(_))) = (resolving_by(&path), &unresponsive) else {
        skip("no permission to mount, or no IPv6");
        return;
    };
    let mut prepare = |node: &mut chancery_tests::node::Node| {
        for name in ["nodes.test", "clients.test"] {
            for address in ["::1", &node.address.to_string()] {
                writeln!(hosts, "{address} {}.{name}", node.name).unwrap();
            }
        }
        node.place().enter.clone_from(&enter);
    };
    let settings = ["--jwks-max-age", "1s", "--san", "n1.clients.test"];
    let mut cluster = Cluster::create_on(Network::of_names(), &settings, &mut prepare).await;
    // The second node joins, catches up and becomes a voter, using only names.
    let joined = cluster.join_as(&mut prepare).await;
    cluster.promote(joined).await;

    let listed = Command::new(&enter[0])
        .args(&enter[1..])
        .arg(binary())
        .args(["owner", "list", "--endpoint", "n1.clients.test:7411"])
        .args(["--profile", "profile", "--timeout", "10s"])
        .current_dir(cluster.path())
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&listed.stderr);
    assert!(listed.status.success(), "{stderr}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_logs_the_name_of_a_node_that_does_not_answer() {
    let mut cluster = Cluster::of(3).await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    let stopped = (leader + 1) % 3;
    let (name, log) = (
        cluster.nodes[stopped].name.clone(),
        cluster.nodes[leader].log(),
    );
    let await_log = |what: &'static str| {
        let (log, name) = (log.clone(), format!("name={name}"));
        until(what, move || {
            let log = fs::read_to_string(&log).unwrap();
            let is_logged = log
                .lines()
                .any(|line| line.contains(what) && line.contains(&name));
            async move { is_logged.then_some(()) }
        })
    };
    cluster.nodes[stopped].kill();
    await_log("a node is not responding to the leader").await;
    cluster.spawn(stopped);
    await_log("the node is responding again").await;
}
