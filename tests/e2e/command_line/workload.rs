//! `chancery workload`: the workload agent, which has exclusive use of its key.

use std::{
    io::{Read, Write},
    os::unix::net::UnixStream,
    path::Path,
};

use chancery_testing::{Dev, Process};
use chancery_tests::{directory, until::until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::quickstart::{AUDIENCE, begin, chancery, file, is_accepted, run, succeed};

/// A workload agent process, which is killed when dropped.
struct Endpoint(Process);

impl Endpoint {
    fn start(home: &Path, directory: &str) -> Self {
        let socket = format!("{directory}.sock");
        let arguments = [
            "workload", "--agent", "billing", "--dir", directory, "--socket", &socket,
        ];
        Self(Process::start(&mut chancery(home, &arguments)))
    }

    fn stop(mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        assert!(self.0.wait().unwrap().success());
    }
}

/// Requests a token from the workload agent's socket over plain HTTP.
fn ask(home: &Path, directory: &str) -> Option<Value> {
    let mut stream = UnixStream::connect(home.join(format!("{directory}.sock"))).ok()?;
    let request = format!("GET /token?resource={AUDIENCE} HTTP/1.0\r\nhost: localhost\r\n\r\n");
    stream.write_all(request.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    let (_, body) = answer.split_once("\r\n\r\n")?;
    serde_json::from_str(body).ok()
}

/// Waits until the workload agent has enrolled and returns a token.
async fn token(home: &Path, directory: &str) {
    until("the endpoint gave a token", || async {
        let answer = ask(home, directory)?;
        let token = answer["access_token"].as_str()?;
        std::fs::write(home.join("token"), token).unwrap();
        Some(())
    })
    .await;
}

fn instances(home: &Path) -> Vec<Value> {
    let listed = succeed(home, &["agent", "instances", "billing", "--output", "json"]);
    serde_json::from_str(&listed).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copied_workload_agent_is_detected_on_its_first_call() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let _dev: Dev = begin(home).await;
    succeed(
        home,
        &["allow", "billing", &format!("{AUDIENCE} tools:call bearer")],
    );
    let own = Endpoint::start(home, "own");
    token(home, "own").await;
    assert!(is_accepted(home, "token"));

    // The workload agent keeps its instance across a restart and a crash.
    own.stop();
    let own = Endpoint::start(home, "own");
    token(home, "own").await;
    drop(own);
    let _own = Endpoint::start(home, "own");
    token(home, "own").await;
    assert_eq!(instances(home).len(), 1);
    let second = run(
        home,
        &[
            "workload",
            "--agent",
            "billing",
            "--dir",
            "own",
            "--socket",
            "second.sock",
        ],
    );
    assert!(!second.status.success(), "two endpoints with one key");

    directory::copy(&home.join("own"), &home.join("copy"));
    // Other commands cannot use its directory as a profile by accident.
    assert!(!run(home, &["whoami", "--profile", "own"]).status.success());
    assert_eq!(instances(home)[0]["suspended"], false);
    let _copy = Endpoint::start(home, "copy");
    until("the instance was suspended", || async {
        (instances(home)[0]["suspended"] == true).then_some(())
    })
    .await;
    assert!(!is_accepted(home, "token"));
}

/// The wrapped program gets time to shut down, and its exit code is passed on.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_workload_agent_forwards_signals_to_its_program() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let _dev: Dev = begin(home).await;
    let script = "trap 'echo tidy >end; exit 7' TERM; echo >began; while :; do sleep 0.1; done";
    let arguments = ["workload", "cluster/profile", "--", "sh", "-c", script];
    let mut endpoint = Endpoint(Process::start(&mut chancery(home, &arguments)));
    file(home, "began").await;
    kill_process(Pid::from_child(&endpoint.0), Signal::TERM).unwrap();
    assert_eq!(endpoint.0.wait().unwrap().code(), Some(7));
    assert!(home.join("end").exists());
}
