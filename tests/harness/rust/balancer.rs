//! HAProxy and nginx in front of a cluster, with the configurations in `examples/load-balancer`.

use std::{fs, net::TcpStream, path::PathBuf, process::Command};

use chancery_testing::{Process, free_port, repository_path};

use crate::{
    cluster::{Cluster, ISSUER},
    interop,
    tls::loopback_certificate,
    until::until,
};

/// A running load balancer.
pub struct Balancer {
    /// The address on which the balancer listens. Its IP address is listed in the TLS certificate
    /// that clients receive.
    pub address: String,
    /// The certificate that its clients must trust.
    pub root: String,
    log: PathBuf,
    _process: Process,
}

impl Balancer {
    /// Starts HAProxy, which passes TLS through to the nodes. It listens on the first node's IP
    /// address, which only that node's certificate lists. With several nodes, clients must
    /// therefore check certificates against the host name in the issuer URL.
    pub async fn haproxy(cluster: &Cluster) -> Self {
        let address = format!("{}:{}", cluster.nodes[0].address, free_port());
        let file = configure(
            cluster,
            "haproxy.cfg",
            &[("bind :7411", format!("bind {address}"))],
        );
        let libraries = [
            "usr/lib".to_owned(),
            format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH),
        ];
        let libraries = libraries.map(|it| interop::path("haproxy").join(it));
        let mut command = program("haproxy");
        command.env("LD_LIBRARY_PATH", std::env::join_paths(libraries).unwrap());
        command.args(["-db", "-f"]).arg(&file);
        Self::start(command, file, address, cluster.root()).await
    }

    /// Starts nginx, which terminates TLS with a certificate of its own.
    pub async fn nginx(cluster: &Cluster) -> Self {
        let (home, (certificate, key)) = (cluster.path(), loopback_certificate());
        fs::write(home.join("public.pem"), certificate.pem()).unwrap();
        fs::write(home.join("public.key"), key.serialize_pem()).unwrap();
        let address = format!("127.0.0.1:{}", free_port());
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let temporary = temporary.map(|kind| format!("{kind}_temp_path nginx-{kind};"));
        let changes = [
            ("listen 443", format!("listen {address}")),
            ("/etc/ssl/chancery.example.com", "public".to_owned()),
            ("chancery.example.com", ISSUER.replace("https://", "")),
            (
                "http {",
                format!("http {{ access_log off; {}", temporary.concat()),
            ),
        ];
        let file = configure(cluster, "nginx.conf", &changes);
        let mut command = program("nginx");
        command.args([
            "-e",
            "stderr",
            "-g",
            "daemon off; master_process off; pid nginx.pid;",
        ]);
        command.arg("-p").arg(home).arg("-c").arg(&file);
        Self::start(command, file, address, certificate.pem()).await
    }

    async fn start(mut command: Command, file: PathBuf, address: String, root: String) -> Self {
        let log = file.with_extension("log");
        let process = Process::start_logged(&mut command, &log);
        let process = process.expect("the load balancer is missing: run `make setup NAME=interop`");
        until("the load balancer listened", async || {
            TcpStream::connect(&address).ok()
        })
        .await;
        Self {
            address,
            root,
            log,
            _process: process,
        }
    }

    /// HAProxy's log line for each time that it took a node out of service.
    #[must_use]
    pub fn removals(&self) -> Vec<String> {
        let log = fs::read_to_string(&self.log).unwrap();
        log.lines()
            .filter(|line| line.contains(" is DOWN"))
            .map(str::to_owned)
            .collect()
    }
}

/// A command for the program that `make setup NAME=interop` unpacked, or else for the one on `PATH`.
fn program(name: &str) -> Command {
    let unpacked = interop::path(&format!("{name}/usr/sbin/{name}"));
    Command::new(if unpacked.exists() {
        unpacked
    } else {
        name.into()
    })
}

/// Copies an example configuration, with this cluster's node addresses and `changes` substituted.
/// Returns the copy's path.
fn configure(cluster: &Cluster, example: &str, changes: &[(&str, String)]) -> PathBuf {
    let text = fs::read_to_string(repository_path(&format!(
        "examples/load-balancer/{example}"
    )));
    let root = cluster.path().join("profile/root.pem");
    let mut text = text
        .unwrap()
        .replace("/etc/chancery/root.pem", root.to_str().unwrap());
    let third = text
        .lines()
        .find(|line| line.contains(" 10.0.1.3:"))
        .unwrap()
        .to_owned();
    let like_third = |number| {
        third
            .replace("10.0.1.3", &format!("10.0.1.{number}"))
            .replace(" n3 ", &format!(" n{number} "))
    };
    text = text.replace(
        &third,
        &Vec::from_iter((3..=cluster.nodes.len()).map(like_third)).join("\n"),
    );
    for (number, node) in (1..).zip(&cluster.nodes) {
        text = text.replace(&format!("10.0.1.{number}:7411"), &node.api());
    }
    for (from, to) in changes {
        assert!(text.contains(from), "{example} has no `{from}`");
        text = text.replace(from, to);
    }
    let lines = text
        .split_inclusive('\n')
        .filter(|line| !line.contains(" 10.0.1."));
    let file = cluster.path().join(example);
    fs::write(&file, String::from_iter(lines)).unwrap();
    file
}
