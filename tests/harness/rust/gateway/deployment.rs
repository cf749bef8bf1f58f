//! A cluster with gateways, an upstream server and one connection.

use std::{
    fs,
    path::PathBuf,
    process::{Command, Output, Stdio},
};

use chancery_client::v1;
use serde_json::Value;

use super::{Caller, Gateway, Upstream};
use crate::{
    agent::{Agent, OWNER, add_owner, register},
    chancery::write_secret,
    cluster::Cluster,
    until::until,
};

/// The connection that every deployment has. Its secret goes in `Authorization: Bearer`, and its
/// key variable is `API_KEY`.
pub const CONNECTION: &str = "api";
/// The first host of [`CONNECTION`]. The second is `http1.test`, which has no HTTP/2.
pub const HOST: &str = "api.test";
/// The secret of [`CONNECTION`].
pub const SECRET: &str = "Zq7-upstream-secret-4f9c2e71b8d05a36";

/// A test cluster with its gateways and a mock upstream API.
pub struct Deployment {
    /// The gateways `g1`, `g2`, …, which share a sealing key. They are dropped before the cluster,
    /// whose directory has their logs.
    pub gateways: Vec<Gateway>,
    /// The cluster.
    pub cluster: Cluster,
    /// The outside API.
    pub upstream: Upstream,
    flags: Vec<String>,
}

impl Deployment {
    /// Starts one node and one gateway. `flags` are further flags of `gateway run`.
    pub async fn start(flags: &[&str]) -> Self {
        Self::on(Cluster::of(1).await, 1, flags).await
    }

    /// Starts a number of gateways for a cluster.
    pub async fn on(cluster: Cluster, gateways: usize, flags: &[&str]) -> Self {
        Self::with_upstream(cluster, Upstream::start(), gateways, flags).await
    }

    /// Like [`Self::on`], with a given upstream server.
    pub async fn with_upstream(
        cluster: Cluster,
        upstream: Upstream,
        gateways: usize,
        flags: &[&str],
    ) -> Self {
        let mut all_flags = upstream.flags(&cluster.path());
        all_flags.extend(flags.iter().map(ToString::to_string));
        let mut deployment = Self {
            gateways: Vec::new(),
            cluster,
            upstream,
            flags: all_flags,
        };
        for number in 1..=gateways {
            let (name, first) = (format!("g{number}"), deployment.gateways.first());
            let mut gateway = Gateway::register(&deployment.cluster, &name, first).await;
            gateway.start(&deployment.flags).await;
            deployment.gateways.push(gateway);
        }
        let options = [
            "--host=api.test",
            "--host=http1.test",
            "--header=Authorization: Bearer {}",
            "--key-variable=API_KEY",
        ];
        deployment
            .add_connection(CONNECTION, SECRET, &options)
            .await;
        deployment
    }

    /// The flags with which the gateways were started.
    #[must_use]
    pub fn flags(&self) -> Vec<String> {
        self.flags.clone()
    }

    /// Builds a `chancery` command that runs as the first operator, and inherits only `PATH`.
    #[must_use]
    pub fn command(&self, arguments: &[&str]) -> Command {
        let home = self.cluster.path();
        let mut command = Command::new(self.cluster.build.path());
        command
            .args(arguments)
            .current_dir(&home)
            .env_clear()
            .envs(self.cluster.build.environment())
            .env("PATH", std::env::var_os("PATH").unwrap())
            .env("HOME", &home)
            .env("CHANCERY_PROFILE", home.join("profile"))
            .stdin(Stdio::null());
        command
    }

    /// Runs a command of the first operator.
    #[must_use]
    pub fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Runs a command that must succeed, and returns its standard output.
    #[track_caller]
    pub fn succeed(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        let stdout = String::from_utf8(output.stdout).unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{arguments:?}: {stdout}{stderr}");
        stdout
    }

    /// Runs a command that must succeed, and returns its JSON output.
    #[track_caller]
    pub fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.succeed(&[arguments, &["--output=json"]].concat())).unwrap()
    }

    /// Runs `connection add` with further options, and waits until the gateways have the
    /// connection.
    pub async fn add_connection(&self, name: &str, secret: &str, options: &[&str]) {
        let file = self.cluster.path().join("connection.secret");
        write_secret(&file, secret);
        let add = [
            "connection",
            "add",
            name,
            "--secret-file=connection.secret",
            "--sealing-key=g1/sealing-key.pub",
            "--until=nodes",
        ];
        self.succeed(&[&add, options].concat());
        fs::remove_file(file).unwrap();
        self.connections_delivered().await;
    }

    /// Like [`Self::add_connection`], for a provider that needs no secret.
    pub async fn add_connection_without_secret(&self, name: &str, options: &[&str]) {
        self.succeed(&[&["connection", "add", name, "--until=nodes"], options].concat());
        self.connections_delivered().await;
    }

    /// Waits until every running gateway is ready and has the latest version of all connections.
    pub async fn connections_delivered(&self) {
        let operator = self.cluster.operator();
        let listed = operator.list_connections(v1::ListConnectionsRequest::default());
        let connections = listed.await.unwrap().connections;
        let latest = connections.iter().map(|it| it.changed_revision).max();
        for gateway in self.gateways.iter().filter(|it| it.pid().is_some()) {
            until("the gateway had the connections", || async {
                let status = gateway.status().await.ok()?;
                (status.ready && Some(status.revision) >= latest).then_some(())
            })
            .await;
        }
    }

    /// Registers an agent with grants in the syntax of `chancery allow`, and writes its profile.
    pub async fn agent(&self, name: &str, grants: &[&str]) -> Agent {
        let (agent, operator) = (Agent::unregistered(name, OWNER), self.cluster.operator());
        add_owner(&operator, OWNER).await;
        let spec = v1::AgentSpec {
            grants: Vec::new(),
            ..agent.spec()
        };
        register(&operator, spec).await.unwrap();
        if !grants.is_empty() {
            let mut update = vec!["agent", "update", &agent.id, "--until=nodes"];
            update.extend(grants.iter().flat_map(|grant| ["--grant", grant]));
            self.succeed(&update);
        }
        let (profile, identity) = (self.profile(name), agent.identity());
        fs::create_dir_all(&profile).unwrap();
        write_secret(&profile.join("identity.key"), &identity.private_key_pem());
        fs::write(profile.join("identity.pem"), identity.certificate_pem()).unwrap();
        fs::write(profile.join("root.pem"), self.cluster.root()).unwrap();
        let endpoints: Vec<_> = self.cluster.nodes.iter().map(|node| node.api()).collect();
        let settings = "root = \"root.pem\"\nidentity = \"identity.key\"";
        let settings = format!("endpoints = {endpoints:?}\n{settings}\n");
        fs::write(profile.join("client.toml"), settings).unwrap();
        agent
    }

    /// The profile directory of an agent.
    #[must_use]
    pub fn profile(&self, name: &str) -> PathBuf {
        self.cluster.path().join("agents").join(name)
    }

    /// Mints a token for a connection, bound to the agent's certificate, with its grant's rules.
    pub async fn token(&self, agent: &Agent, connection: &str) -> String {
        let request = v1::MintRequest {
            audience: format!("connection:{connection}"),
            ..v1::MintRequest::default()
        };
        let nodes: Vec<usize> = (0..self.cluster.nodes.len()).collect();
        let client = agent.at(&self.cluster, &nodes);
        client.mint(request).await.unwrap().token
    }

    /// Connects to a gateway by HTTP/2 with a new token, for requests to [`HOST`].
    pub async fn caller(&self, gateway: usize, agent: &Agent, connection: &str) -> Caller {
        let (token, identity) = (self.token(agent, connection).await, agent.identity());
        let prefix = format!("/{connection}/{HOST}");
        Caller::connect(&self.gateways[gateway], Some(&identity), &token, &prefix).await
    }

    /// Like [`Self::caller`], by HTTP/1.1.
    pub async fn http1_caller(&self, gateway: usize, agent: &Agent, connection: &str) -> Caller {
        let (token, identity) = (self.token(agent, connection).await, agent.identity());
        let prefix = format!("/{connection}/{HOST}");
        Caller::connect_http1(&self.gateways[gateway], Some(&identity), &token, &prefix).await
    }

    /// The command that runs a program as an agent.
    #[must_use]
    pub fn agent_run(&self, name: &str, program: &[&str]) -> Command {
        self.command(&[&["agent", "run", name, "--"], program].concat())
    }
}
