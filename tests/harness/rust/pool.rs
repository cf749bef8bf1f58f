//! Replicas of a pool.

use std::{
    fs,
    net::Ipv4Addr,
    path::PathBuf,
    process::{Command, Stdio},
};

use chancery_client::{Client, Config};
use chancery_testing::Process;
use rustix::process::Signal;

use crate::{
    agent::{Agent, mint},
    chancery::Build,
    cluster::{Cluster, long_retries},
    until::until,
};

/// The address in the cluster's network whose last octet is `host`.
#[must_use]
pub fn address(cluster: &Cluster, host: u8) -> Ipv4Addr {
    let [a, b, c, _] = cluster.nodes[0].address.octets();
    Ipv4Addr::new(a, b, c, host)
}

/// A `chancery pool serve` process.
pub struct Replica {
    /// The process.
    pub process: Process,
    /// The address that it listens on.
    pub address: Ipv4Addr,
    /// The value of `--dir`.
    pub directory: PathBuf,
}

impl Replica {
    /// Starts a replica of this build, at the [`address`] of `host`.
    #[must_use]
    pub fn start(cluster: &Cluster, secret: &str, host: u8) -> Self {
        Self::start_as(&Build::this(), cluster, secret, host)
    }

    /// Like [`Self::start`], with another build.
    #[must_use]
    pub fn start_as(build: &Build, cluster: &Cluster, secret: &str, host: u8) -> Self {
        let (address, directory) = (
            address(cluster, host),
            cluster.path().join(format!("r{host}")),
        );
        let mut command = Command::new(build.path());
        command
            .args(["pool", "serve", "--secret", secret, "--dir"])
            .arg(&directory);
        for (listener, port) in [("api", 7411), ("peer", 7412), ("admin", 7413)] {
            command.arg(format!("--{listener}-listen={address}:{port}"));
        }
        command.current_dir(cluster.path()).stdin(Stdio::null());
        let process =
            Process::start_logged(&mut command, &directory.with_extension("log")).unwrap();
        Self {
            process,
            address,
            directory,
        }
    }

    /// What the replica has logged.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.directory.with_extension("log")).unwrap()
    }

    /// A client with the agent's key, which calls only this replica.
    #[must_use]
    pub fn client(&self, root: String, agent: &Agent) -> Client {
        let config = Config {
            endpoints: vec![format!("{}:7411", self.address)],
            root,
            identity: Some(agent.identity()),
            retry: long_retries(),
        };
        Client::new(config).unwrap().with_fixed_endpoints()
    }

    /// Mints a token, once the replica serves, and returns its id.
    pub async fn mint(&self, cluster: &Cluster, agent: &Agent) -> String {
        let minted = mint(&self.client(cluster.root(), agent)).await;
        minted
            .unwrap_or_else(|error| panic!("{error}\n{}", self.log()))
            .token_id
    }

    /// Waits until the replica has exited.
    pub async fn exit_code(&mut self) -> Option<i32> {
        let process = std::cell::RefCell::new(&mut self.process);
        until("the replica had exited", async || {
            process.borrow_mut().try_wait().unwrap()
        })
        .await
        .code()
    }

    /// Stops the replica, which must leave the cluster and delete its files.
    pub async fn stop(mut self) {
        self.process.signal(Signal::TERM);
        assert_eq!(self.exit_code().await, Some(0), "{}", self.log());
        assert!(!self.directory.join("replica").exists());
    }

    /// Asserts that the replica exits, because the cluster refuses it for `reason`.
    pub async fn assert_refused(mut self, reason: &str) {
        assert_eq!(self.exit_code().await, Some(3), "{}", self.log());
        assert!(self.log().contains(reason), "{}", self.log());
    }
}
