//! `chancery dev --detach` and `chancery dev --stop`.

use std::{fs, net::TcpStream, process::Output};

use chancery_testing::free_port_pair;
use chancery_tests::chancery::run;
use tempfile::TempDir;

use super::shell::stderr;

/// A development cluster in the directory `d`, which is stopped even if the test panics.
struct Detached {
    home: TempDir,
    /// The first node's API, peer and admin ports, and the gateway's port.
    ports: [u16; 4],
}

impl Detached {
    fn new() -> Self {
        Self {
            home: tempfile::tempdir().unwrap(),
            // A second node's ports are 10 higher.
            ports: std::array::from_fn(|_| free_port_pair(10)),
        }
    }

    fn chancery(&self, line: &str) -> Output {
        run(
            self.home.path(),
            &line.split_whitespace().collect::<Vec<_>>(),
        )
    }

    fn start(&self) -> Output {
        self.start_with("")
    }

    fn start_with(&self, options: &str) -> Output {
        let [api, peer, admin, gateway] = self.ports;
        self.chancery(&format!(
            "dev d --detach --api-port {api} --peer-port {peer} --admin-port {admin} \
             --gateway-port {gateway} {options}"
        ))
    }

    fn listening(&self) -> [bool; 4] {
        self.ports
            .map(|port| TcpStream::connect(("127.0.0.1", port)).is_ok())
    }
}

impl Drop for Detached {
    fn drop(&mut self) {
        self.chancery("dev --stop d");
    }
}

/// Checks that a command succeeded, and returns everything that it printed.
fn succeeded(output: Output) -> String {
    let text = stderr(&output) + &String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{text}");
    text
}

#[test]
fn detach_returns_once_the_cluster_is_ready_and_stop_once_it_has_exited() {
    let dev = Detached::new();
    let guide = succeeded(dev.start());
    assert_eq!(dev.listening(), [true; 4]);
    assert!(guide.contains("export CHANCERY_PROFILE="), "{guide}");
    assert!(
        guide.contains("To stop it: chancery dev --stop "),
        "{guide}"
    );
    let gateways = succeeded(dev.chancery("gateway list --profile d/profile --output json"));
    assert!(gateways.contains(r#""state": "ready""#), "{gateways}");
    let log = fs::read_to_string(dev.home.path().join("d/dev.log")).unwrap();
    assert!(log.contains("chancery runs one node"), "{log}");

    let second = dev.start();
    assert_eq!(second.status.code(), Some(1));
    assert!(stderr(&second).contains("already running"));
    succeeded(dev.chancery("owner add payments --profile d/profile"));

    assert_eq!(dev.chancery("dev --stop typo").status.code(), Some(1));
    assert!(succeeded(dev.chancery("dev --stop d")).starts_with("stopped"));
    assert_eq!(dev.listening(), [false; 4]);
    succeeded(dev.start());
    assert!(succeeded(dev.chancery("owner list --profile d/profile")).contains("payments"));
}

#[test]
fn the_gateway_of_a_development_cluster_follows_the_membership() {
    let dev = Detached::new();
    succeeded(dev.start_with("--nodes 2"));
    let output = dev.chancery("doctor --profile d/profile");
    let report = stderr(&output) + &String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("only two voters"), "{report}");
    assert!(!report.contains("do not follow the membership"), "{report}");
}

#[test]
fn a_failed_background_start_is_reported_and_leaves_nothing_running() {
    let dev = Detached::new();
    succeeded(dev.start());
    succeeded(dev.chancery("dev --stop d"));
    for (file, expected) in [
        ("d/gateway/identity.key", "cannot start the gateway"),
        ("d/node/peer.key", "peer.key"),
    ] {
        fs::write(dev.home.path().join(file), "damaged").unwrap();
        let output = dev.start();
        assert!(!output.status.success(), "{file}");
        assert!(stderr(&output).contains(expected), "{}", stderr(&output));
        assert_eq!(dev.listening(), [false; 4]);
    }
}

#[test]
fn stop_does_not_signal_the_process_named_in_a_copied_pid_file() {
    let dev = Detached::new();
    succeeded(dev.start());
    let home = dev.home.path();
    fs::create_dir(home.join("copy")).unwrap();
    fs::copy(home.join("d/dev.pid"), home.join("copy/dev.pid")).unwrap();
    assert!(succeeded(dev.chancery("dev --stop copy")).starts_with("no development cluster"));
    succeeded(dev.chancery("whoami --profile d/profile"));
}

#[test]
fn commands_say_how_to_start_a_development_cluster_that_is_stopped() {
    let dev = Detached::new();
    succeeded(dev.start());
    succeeded(dev.chancery("dev --stop d"));
    let directory = dev.home.path().canonicalize().unwrap().join("d");
    let advice = format!("`chancery dev {} --detach`", directory.display());
    for command in ["doctor", "agent list"] {
        let output = dev.chancery(&format!("{command} --profile d/profile --timeout 1s"));
        let text = stderr(&output) + &String::from_utf8_lossy(&output.stdout);
        assert!(text.contains(&advice) && !text.contains("--lost"), "{text}");
    }
    succeeded(dev.chancery("dev d --detach"));
    succeeded(dev.chancery("agent list --profile d/profile"));
}
