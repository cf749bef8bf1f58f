//! Runs nodes and commands on a copy of a release's data, with the clock set to when it was stored.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, SystemTime},
};

use chancery_testing::{Lease, Process};
use chancery_tests::{
    chancery::Build,
    node::LaunchOptions,
    preload::{WallClock, compile},
    released::{unpack, unpack_scenario},
    until::until,
};
use serde_json::Value;
use tempfile::TempDir;

/// The directories of a fixture's nodes. Scenarios with one node have only the first.
pub const NODES: [&str; 3] = ["cluster/node", "cluster/dev-node-2", "cluster/dev-node-3"];
pub const LEDGER: &str = "https://ledger.example/v1";

pub struct Fixture {
    /// The build that runs commands, and the nodes that are started from now on.
    pub build: Build,
    pub commit: &'static str,
    environment: BTreeMap<&'static str, OsString>,
    running: BTreeMap<String, Process>,
    // The nodes listen on the ports in the release's data, so only one test can run them at a time.
    ports: Option<Lease>,
    home: TempDir,
}

impl Fixture {
    /// The release's single node, which was stopped cleanly.
    pub fn single(commit: &'static str) -> Self {
        Self::new(commit, unpack(commit))
    }

    /// A scenario of `tests/releases/README.md`.
    pub fn scenario(commit: &'static str, scenario: &str) -> Self {
        Self::new(commit, unpack_scenario(commit, scenario))
    }

    fn new(commit: &'static str, home: TempDir) -> Self {
        let mut fixture = Self {
            build: Build::this(),
            commit,
            environment: BTreeMap::new(),
            running: BTreeMap::new(),
            ports: None,
            home,
        };
        let mut stopped = SystemTime::UNIX_EPOCH;
        for node in fixture.nodes() {
            let synced = fs::metadata(fixture.path().join(node).join("data/log.synced"));
            stopped = stopped.max(synced.unwrap().modified().unwrap());
            let config = fixture.path().join(node).join("node.toml");
            let text = fs::read_to_string(&config).unwrap();
            let home = fixture.path().to_str().unwrap();
            fs::write(config, text.replace("/srv/chancery", home)).unwrap();
        }
        let (mut launch, home) = (LaunchOptions::default(), fixture.path());
        let clock = WallClock::of(&mut launch, &compile("clock", home), &home.join("clock"));
        // Waiting for the ports comes first, so that no stored token expires meanwhile.
        fixture.ports = Some(Lease::take(&format!("ports of {}", fixture.api_port())));
        match SystemTime::now().duration_since(stopped + Duration::from_secs(10)) {
            Ok(behind) => clock.set(behind, false),
            Err(ahead) => clock.set(ahead.duration(), true),
        }
        fixture.environment = launch.environment;
        fixture.use_build(Build::this());
        fixture
    }

    /// Lets other tests use the ports. This test must start no node afterwards.
    pub fn offline(mut self) -> Self {
        self.ports = None;
        self
    }

    pub fn use_build(&mut self, build: Build) {
        self.build = build.with_all(self.environment.clone());
    }

    pub fn path(&self) -> &Path {
        self.home.path()
    }

    pub fn has(&self, name: &str) -> bool {
        self.path().join(name).exists()
    }

    pub fn nodes(&self) -> Vec<&'static str> {
        NODES.into_iter().filter(|node| self.has(node)).collect()
    }

    /// The API port of every node. The fixture also has the next nine ports, on every address.
    pub fn api_port(&self) -> u16 {
        let config = fs::read_to_string(self.path().join(NODES[0]).join("node.toml")).unwrap();
        let line = config.lines().find(|line| line.starts_with("api_listen"));
        let (_, port) = line
            .unwrap()
            .trim_end_matches('"')
            .rsplit_once(':')
            .unwrap();
        port.parse().unwrap()
    }

    /// A command, by default as the first operator. No argument may contain a space.
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(self.build.path());
        command.args(line.split(' ')).current_dir(self.path());
        command.envs(self.build.environment()).stdin(Stdio::null());
        command.env("CHANCERY_PROFILE", self.path().join("cluster/profile"));
        command
    }

    /// The standard output of a command, or its standard error if it fails.
    pub fn attempt(&self, line: &str) -> Result<String, String> {
        let output = self.command(line).output().unwrap();
        match output.status.success() {
            true => Ok(String::from_utf8(output.stdout).unwrap()),
            false => Err(String::from_utf8(output.stderr).unwrap()),
        }
    }

    #[track_caller]
    pub fn succeed(&self, line: &str) -> String {
        match self.attempt(line) {
            Ok(output) => output,
            Err(error) => panic!("{}: {line}: {error}", self.commit),
        }
    }

    #[track_caller]
    pub fn json(&self, line: &str) -> Value {
        parsed(&self.succeed(&format!("{line} --output json")))
    }

    #[track_caller]
    pub fn assert_refused(&self, line: &str, cause: &str) {
        let refusal = self.attempt(line).expect_err(line);
        assert!(refusal.contains(cause), "{line}: {refusal}");
    }

    pub async fn eventually(&self, line: &str) -> String {
        until(&format!("`{line}` succeeded"), async || {
            self.attempt(line).ok()
        })
        .await
    }

    /// Starts a command in the background, under a name for [`Self::stop`] and [`Self::log`].
    pub fn spawn(&mut self, name: &str, line: &str) {
        let process = Process::start_logged(&mut self.command(line), &self.log_file(name));
        self.running.insert(name.to_owned(), process.unwrap());
    }

    fn log_file(&self, name: &str) -> PathBuf {
        self.path().join(name).with_extension("log")
    }

    pub fn log(&self, name: &str) -> String {
        fs::read_to_string(self.log_file(name)).unwrap()
    }

    pub async fn until_logged(&self, name: &str, text: &str) {
        until(&format!("{name} had logged `{text}`"), async || {
            self.log(name).contains(text).then_some(())
        })
        .await;
    }

    pub fn spawn_node(&mut self, node: &str) {
        self.spawn(node, &format!("serve --config {node}/node.toml"));
    }

    /// Starts nodes, and waits until each of them mints.
    pub async fn start(&mut self, nodes: &[&str]) {
        for node in nodes {
            self.spawn_node(node);
        }
        for node in nodes {
            let config = fs::read_to_string(self.path().join(node).join("node.toml")).unwrap();
            let listen = config.lines().find(|line| line.starts_with("api_listen"));
            self.mint_at(listen.unwrap().split('"').nth(1).unwrap())
                .await;
        }
    }

    /// Mints a token for the agent `billing`, once the node at `address` serves.
    pub async fn mint_at(&self, address: &str) -> String {
        let mint = format!("token mint --audience {LEDGER} --scope ledger:read --profile billing");
        self.eventually(&format!("{mint} --endpoint {address}"))
            .await
    }

    pub fn stop(&mut self, names: &[&str]) {
        for name in names {
            let status = self.running.remove(*name).unwrap().terminate();
            assert!(status.success(), "{name}: {}", self.log(name));
        }
    }

    pub fn kill(&mut self, name: &str) {
        self.running.remove(name);
    }

    /// The cluster's number for a node.
    pub fn number(&self, node: &str) -> u64 {
        let bundle = fs::read_to_string(self.path().join(node).join("admission.json")).unwrap();
        parsed(&bundle)["node"].as_u64().unwrap()
    }

    /// Runs `cluster migrate position`, with further `options`.
    #[track_caller]
    pub fn position(&self, node: &str, options: &str) -> String {
        let line = format!("cluster migrate position --dir {node} {options}");
        let position = &self.json(line.trim_end())["position"];
        position.as_str().unwrap().to_owned()
    }

    /// Migrates `nodes` as the upgrade guide says, with the snapshot in the file `snapshot`. Returns
    /// the node that wrote it.
    pub fn migrate<'a>(&self, nodes: &[&'a str], options: &str) -> &'a str {
        let positions = Vec::from_iter(nodes.iter().map(|node| self.position(node, options)));
        let sources = nodes.iter().filter(|node| {
            let written = self.attempt(&write(node, "snapshot", &positions));
            written
                .inspect_err(|why| assert!(why.contains("on that node"), "{why}"))
                .is_ok()
        });
        let [source] = *Vec::from_iter(sources) else {
            panic!("there must be one source");
        };
        for node in nodes.iter().filter(|node| *node != source) {
            self.succeed(&format!("cluster migrate install snapshot --dir {node}"));
        }
        source
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for name in self.running.keys() {
                let log = fs::read_to_string(self.log_file(name)).unwrap_or_default();
                eprintln!("{name}:\n{log}");
            }
        }
    }
}

/// The command that migrates `node`, and writes its snapshot to `file`.
pub fn write(node: &str, file: &str, positions: &[impl AsRef<str>]) -> String {
    let positions = Vec::from_iter(positions.iter().map(AsRef::as_ref)).join(" ");
    format!("cluster migrate write --dir {node} --out {file} {positions}")
}

/// Parses JSON output. Several values, one on each line, become a list.
pub fn parsed(text: &str) -> Value {
    let values = serde_json::Deserializer::from_str(text).into_iter();
    let mut values: Vec<Value> = values.map(Result::unwrap).collect();
    match values.len() {
        1 => values.remove(0),
        _ => Value::Array(values),
    }
}

/// The content of every file below `directory`.
pub fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), fs::read(path).unwrap());
        }
    }
    found
}
