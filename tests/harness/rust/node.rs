//! One node on an address of its own: its files and its process.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use chancery_testing::Process;

use crate::chancery::Build;

/// The client API port of every test node. Each node has its own IP address, so none collide.
const API_PORT: u16 = 7411;
pub(crate) const PEER_PORT: u16 = 7412;
const ADMIN_PORT: u16 = 7413;
/// The port of the proxy in front of a node, if there is one.
pub(crate) const PROXY_PORT: u16 = 7422;

/// A node's files, and how it runs.
#[derive(Debug)]
pub struct Node {
    /// The node's name: `n1`, `n2`, …
    pub name: String,
    /// The node's address.
    pub address: Ipv4Addr,
    /// The build that creates the node's files and that its next processes run.
    pub build: Build,
    home: PathBuf,
    place: LaunchOptions,
    running: Option<Process>,
}

/// The network namespace, environment and peer address with which a node's process runs.
#[derive(Debug, Clone, Default)]
pub struct LaunchOptions {
    /// A command prefix, such as `ip netns exec NAME`, for the node's process.
    pub enter: Vec<String>,
    /// Environment variables in addition to the test's own.
    pub environment: BTreeMap<&'static str, OsString>,
    /// Peers reach the node through a proxy, at another port of the same address.
    pub behind_proxy: bool,
    /// Peers reach the node by this name, and not by its address.
    pub peer_name: Option<String>,
}

/// A node's metrics in Prometheus's text format.
#[derive(Debug)]
pub struct Metrics(String);

impl Metrics {
    /// The value of a series such as `name{label="value"}`, or the sum of all series of a name.
    #[must_use]
    pub fn sum(&self, series: &str) -> f64 {
        let rests = self.0.lines().filter_map(|line| line.strip_prefix(series));
        let values = rests.filter(|rest| rest.starts_with([' ', '{']));
        (values.filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok())).sum()
    }
}

impl Node {
    /// Creates the node's keys and its request file, as its administrator does.
    #[must_use]
    pub fn request(home: &Path, name: &str, address: Ipv4Addr) -> Self {
        Self::request_at(
            home,
            name,
            (address, LaunchOptions::default()),
            Build::this(),
        )
    }

    /// Like [`Self::request`], with the given launch options and build.
    #[must_use]
    pub fn request_at(
        home: &Path,
        name: &str,
        (address, place): (Ipv4Addr, LaunchOptions),
        build: Build,
    ) -> Self {
        let node = Self {
            name: name.to_owned(),
            address,
            build,
            home: home.to_owned(),
            place,
            running: None,
        };
        let (api, peer, peer_listen) = (node.api(), node.peer(), node.peer_listen());
        let admin = node.admin();
        node.build.succeed(
            home,
            &[
                "node",
                "request",
                "--dir",
                name,
                "--name",
                name,
                "--api",
                &api,
                "--peer",
                &peer,
                "--api-listen",
                &api,
                "--peer-listen",
                &peer_listen,
                "--admin-listen",
                &admin,
            ],
        );
        node
    }

    /// Installs the join bundle that the operator made.
    pub fn join(&self, admission: &str) {
        let join = ["join", "--dir", &self.name, admission];
        self.build.succeed(&self.home, &join);
    }

    /// The address for clients.
    #[must_use]
    pub fn api(&self) -> String {
        format!("{}:{API_PORT}", self.address)
    }

    /// The address that peers dial to reach this node, which may be a proxy or a DNS name.
    #[must_use]
    pub fn peer(&self) -> String {
        let port = if self.place.behind_proxy {
            PROXY_PORT
        } else {
            PEER_PORT
        };
        match &self.place.peer_name {
            Some(name) => format!("{name}:{port}"),
            None => format!("{}:{port}", self.address),
        }
    }

    /// The address at which it listens for peers.
    #[must_use]
    pub fn peer_listen(&self) -> String {
        format!("{}:{PEER_PORT}", self.address)
    }

    /// The address of its admin listener, which only its own machine reaches.
    #[must_use]
    pub fn admin(&self) -> String {
        if self.address.is_loopback() {
            format!("{}:{ADMIN_PORT}", self.address)
        } else {
            format!("127.0.0.1:{ADMIN_PORT}")
        }
    }

    /// Fetches the node's current metrics.
    ///
    /// # Panics If the node does not answer.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        Metrics(crate::http::get(&self.admin(), "/metrics").unwrap().1)
    }

    /// The launch settings that apply from the node's next start.
    pub const fn place(&mut self) -> &mut LaunchOptions {
        &mut self.place
    }

    /// Its directory: keys, join bundle, configuration, data.
    #[must_use]
    pub fn directory(&self) -> PathBuf {
        self.home.join(&self.name)
    }

    /// Its log file, which all of its processes share.
    #[must_use]
    pub fn log(&self) -> PathBuf {
        self.home.join(format!("{}.log", self.name))
    }

    /// Its request file, as `node request` writes it.
    #[must_use]
    pub fn request_file(&self) -> PathBuf {
        self.directory().join("request.json")
    }

    /// Its configuration, as `node request` writes it.
    #[must_use]
    pub fn configuration(&self) -> PathBuf {
        self.directory().join("node.toml")
    }

    /// Starts the node's process, without waiting for the node to serve.
    ///
    /// # Panics If the process is already running.
    pub fn spawn(&mut self) {
        self.spawn_with(&["--log", "info,openraft=error"]);
    }

    /// Starts the node with these `chancery serve` options.
    ///
    /// # Panics
    /// If the process is already running.
    pub fn spawn_with(&mut self, options: &[&str]) {
        assert!(self.running.is_none(), "{} runs already", self.name);
        let mut command = match self.place.enter.split_first() {
            None => Command::new(self.build.path()),
            Some((enter, arguments)) => {
                let mut command = Command::new(enter);
                command.args(arguments).arg(self.build.path());
                command
            }
        };
        command
            .envs(&self.place.environment)
            .envs(self.build.environment())
            .arg("serve")
            .arg("--config")
            .arg(self.configuration())
            .args(options)
            .stdin(Stdio::null());
        self.running = Some(Process::start_logged(&mut command, &self.log()).unwrap());
    }

    /// Starts another program in place of the node, with the configuration, `arguments` and
    /// standard input.
    ///
    /// # Panics
    /// If the process is already running.
    pub fn spawn_as(&mut self, program: &Path, arguments: &[&str], stdin: impl Into<Stdio>) {
        assert!(self.running.is_none(), "{} runs already", self.name);
        let mut command = Command::new(program);
        command
            .arg(self.configuration())
            .args(arguments)
            .stdin(stdin);
        self.running = Some(Process::start_logged(&mut command, &self.log()).unwrap());
    }

    /// Its process id; `None` when it is not running.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.running.as_ref().map(|process| process.id())
    }

    /// A field of its process's status that is in KiB, such as `VmRSS` (proc(5)).
    #[must_use]
    pub fn memory_kib(&self, field: &str) -> u64 {
        let pid = self.pid().unwrap();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let mut lines = status.lines();
        let value = lines.find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
        let value = value.unwrap().split_whitespace().next().unwrap();
        value.parse().unwrap()
    }

    /// Whether its process is stopped by SIGSTOP (proc(5): the state after the name in
    /// parentheses).
    #[must_use]
    pub fn is_paused(&self) -> bool {
        let pid = self.pid().unwrap();
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        stat.rsplit_once(") ")
            .is_some_and(|(_, rest)| rest.starts_with('T'))
    }

    /// Kills the process with `kill -9`, and waits until it has ended.
    pub fn kill(&mut self) {
        self.running = None;
    }

    /// Sends SIGTERM, and returns the exit code once the node has drained.
    ///
    /// # Panics
    /// When it is not running.
    pub fn stop(&mut self) -> Option<i32> {
        self.signal(rustix::process::Signal::TERM);
        self.running.take()?.wait().unwrap().code()
    }

    /// The exit code of a process that ended by itself; `None` while it runs.
    pub fn ended(&mut self) -> Option<i32> {
        let status = self.running.as_mut()?.try_wait().unwrap()?;
        self.running = None;
        status.code()
    }

    /// Sends a signal to its process.
    ///
    /// # Panics
    /// When it is not running.
    pub fn signal(&self, signal: rustix::process::Signal) {
        let Some(child) = &self.running else {
            panic!("{} does not run", self.name);
        };
        child.signal(signal);
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.log()).unwrap_or_default();
            let tail: Vec<&str> = log.lines().rev().take(15).collect();
            for line in tail.iter().rev() {
                eprintln!("{}: {line}", self.name);
            }
        }
        self.kill();
    }
}
