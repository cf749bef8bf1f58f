//! A single-node cluster, started with `chancery dev`.

use std::{
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use chancery_testing::free_port;
use serde_json::Value;
use tempfile::TempDir;

/// A node, with a directory for the profiles of a test.
pub struct Node {
    process: Option<Child>,
    home: TempDir,
}

impl Node {
    pub fn start() -> Self {
        let mut node = Self {
            process: None,
            home: TempDir::new().unwrap(),
        };
        let [api, peer, admin] = [(); 3].map(|()| free_port().to_string());
        let ports = [
            "--api-port",
            &api,
            "--peer-port",
            &peer,
            "--admin-port",
            &admin,
        ];
        assert!(node.run(&ports), "{}", node.log());
        node
    }

    /// Starts the node, and returns whether it is serving.
    fn run(&mut self, ports: &[&str]) -> bool {
        let log = std::fs::File::create(self.path("log")).unwrap();
        let process = Command::new(chancery_testing::chancery_binary())
            .args(["dev", "cluster"])
            .args(ports)
            .current_dir(self.home.path())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn();
        let mut process = process.unwrap();
        // `whoami` waits for the node. A node that failed to start has exited.
        while process.try_wait().unwrap().is_none() {
            let profile = self.path("cluster/profile/client.toml");
            if profile.exists() && self.try_command(&["whoami", "--timeout", "5s"]).is_ok() {
                self.process = Some(process);
                return true;
            }
        }
        false
    }

    pub fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().unwrap();
            process.wait().unwrap();
        }
    }

    /// Restarts the node with the same state and ports.
    pub fn start_again(&mut self) {
        self.stop();
        assert!(self.run(&[]), "{}", self.log());
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    fn try_command(&self, arguments: &[&str]) -> Result<Value, String> {
        let output = Command::new(chancery_testing::chancery_binary())
            .args(arguments)
            .args(["--output", "json"])
            .current_dir(self.home.path())
            .env("CHANCERY_PROFILE", "cluster/profile")
            .output()
            .unwrap();
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        Ok(serde_json::from_slice(&output.stdout).unwrap_or(Value::Null))
    }

    /// Runs a command as the operator.
    pub fn command(&self, arguments: &[&str]) -> Value {
        let done = self.try_command(arguments);
        done.unwrap_or_else(|why| panic!("chancery {}: {why}", arguments.join(" ")))
    }

    /// Suspends an agent, and waits until all verifiers enforce that.
    pub fn suspend(&self, agent: &str) {
        let reason = ["--reason", "a test", "--until", "verifiers"];
        self.command(&[&["suspend", "agent", agent][..], &reason].concat());
    }

    /// Registers an agent with these grants. Returns its profile.
    pub fn agent(&self, name: &str, grants: &[&str]) -> PathBuf {
        let _ = self.try_command(&["owner", "add", "payments"]);
        self.command(&["agent", "key", name]);
        let key = format!("{name}/identity.pub");
        let mut arguments = vec![
            "agent",
            "register",
            name,
            "--owner",
            "payments",
            "--public-key",
            &key,
        ];
        for grant in grants {
            arguments.extend(["--grant", grant]);
        }
        self.command(&arguments);
        self.path(name)
    }

    /// Registers a service with this audience. Returns its profile.
    pub fn service(&self, name: &str, audience: &str) -> PathBuf {
        self.command(&["service", "key", name]);
        let key = format!("{name}/identity.pub");
        self.command(&[
            "service",
            "add",
            name,
            "--audience",
            audience,
            "--public-key",
            &key,
        ]);
        self.path(name)
    }

    pub fn home(&self) -> &Path {
        self.home.path()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop();
    }
}
