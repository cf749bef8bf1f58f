//! A cluster of real processes, set up as an operator does it.

use std::{path::PathBuf, time::Duration};

use chancery_client::{Client, Config, Error, Identity, RetryPolicy, v1};
use tempfile::TempDir;

use crate::{
    chancery::Build,
    network::Network,
    node::{LaunchOptions, Node},
    until::until,
};

/// The default trust domain of test clusters.
pub const TRUST_DOMAIN: &str = "test.example";
/// The `iss` of every token.
pub const ISSUER: &str = "https://chancery.test.example";

/// When set, the files and logs of each cluster are kept, to investigate a failure.
const KEEP: &str = "CHANCERY_KEEP_TEST_CLUSTERS";

/// The nodes, and the operator's files.
pub struct Cluster {
    /// The nodes in the order of their numbers, from 1.
    pub nodes: Vec<Node>,
    /// The `chancery` binary that runs the operator's commands and any nodes created from now on.
    pub build: Build,
    home: TempDir,
    network: Network,
}

impl Cluster {
    /// Creates a cluster of one node, and waits until it serves and has finished its startup writes
    /// (the commands that a node itself submits when it starts). `settings` are further flags of
    /// `init`.
    pub async fn create(settings: &[&str]) -> Self {
        Self::create_on(Network::loopback(), settings, |_| {}).await
    }

    /// Like [`Self::create`], on the given network. `prepare` is called with the first node before
    /// its process starts.
    pub async fn create_on(
        network: Network,
        settings: &[&str],
        prepare: impl FnOnce(&mut Node),
    ) -> Self {
        Self::create_with(Build::this(), network, settings, prepare).await
    }

    /// Like [`Self::create_on`], with another build for the operator and the nodes.
    pub async fn create_with(
        build: Build,
        network: Network,
        settings: &[&str],
        prepare: impl FnOnce(&mut Node),
    ) -> Self {
        let cluster = Self::initialize(build, network, settings, prepare).await;
        cluster.settled(&[0]).await;
        cluster
    }

    /// Creates a cluster of one node, and waits until it serves. Does not wait for the commands
    /// that the node itself submits when it starts.
    async fn initialize(
        build: Build,
        mut network: Network,
        settings: &[&str],
        prepare: impl FnOnce(&mut Node),
    ) -> Self {
        let home = tempfile::Builder::new()
            .prefix("chancery-")
            .disable_cleanup(std::env::var_os(KEEP).is_some())
            .tempdir()
            .unwrap();
        let place = network.connect(1).await;
        let mut cluster = Self {
            nodes: Vec::new(),
            build,
            home,
            network,
        };
        let mut first = Node::request_at(&cluster.path(), "n1", place, cluster.build.clone());
        prepare(&mut first);
        let request = first.request_file();
        let san = first.address.to_string();
        let mut init = vec![
            "init",
            "--request",
            request.to_str().unwrap(),
            "--san",
            &san,
            "--issuer-url",
            ISSUER,
            "--operator",
            "root",
            "--ca",
            "ca",
            "--profile",
            "profile",
            "--admission",
            "n1.admission",
        ];
        if !settings.contains(&"--trust-domain") {
            init.extend(["--trust-domain", TRUST_DOMAIN]);
        }
        init.extend(settings);
        cluster.build.succeed(&cluster.path(), &init);
        first.join("n1.admission");
        cluster.nodes.push(first);
        cluster.spawn(0);
        cluster.serving(0).await;
        cluster
    }

    /// Creates a cluster of `size` voters, with a JWKS cache lifetime of one second so that key
    /// rotations finish quickly.
    pub async fn of(size: usize) -> Self {
        Self::of_build(Build::this(), size).await
    }

    /// Like [`Self::of`], with another build.
    pub async fn of_build(build: Build, size: usize) -> Self {
        Self::of_voters(build, Network::loopback(), size, |_| {}).await
    }

    /// Creates a cluster of three voters on hosts of their own: in network namespaces, or behind
    /// proxies where namespaces are not permitted. `prepare` is called with each node before its
    /// process starts.
    pub async fn on_three_hosts(prepare: impl FnMut(&mut Node)) -> Self {
        Self::of_voters(Build::this(), Network::partitionable(), 3, prepare).await
    }

    /// Creates a cluster of `size` voters. The commands that a new node submits at startup take a
    /// second to finish, so this waits for them once, after all nodes have started.
    async fn of_voters(
        build: Build,
        network: Network,
        size: usize,
        mut prepare: impl FnMut(&mut Node),
    ) -> Self {
        let settings = ["--jwks-max-age", "1s"];
        let mut cluster = Self::initialize(build, network, &settings, &mut prepare).await;
        for _ in 1..size {
            let position = cluster.admit_on_network(&mut prepare).await;
            cluster.spawn(position);
            cluster.serving(position).await;
            cluster.promote(position).await;
        }
        cluster.settled(&Vec::from_iter(0..size)).await;
        cluster
    }

    /// Admits another node as a learner, and starts it. Returns its position.
    pub async fn join(&mut self) -> usize {
        self.join_as(|_| {}).await
    }

    /// Like [`Self::join`]; `prepare` is called with the node before its process starts.
    pub async fn join_as(&mut self, prepare: impl FnOnce(&mut Node)) -> usize {
        let position = self.admit_on_network(prepare).await;
        self.start(position).await;
        position
    }

    async fn admit_on_network(&mut self, prepare: impl FnOnce(&mut Node)) -> usize {
        let position = self.request_on_network().await;
        prepare(&mut self.nodes[position]);
        self.admit_requested(position, &[]);
        position
    }

    /// Starts a node, and waits until it serves and its startup commands have been applied (see
    /// [`Self::settled`]).
    pub async fn start(&mut self, position: usize) {
        self.spawn(position);
        self.settled(&[position]).await;
    }

    /// Stops a node cleanly, and [starts](Self::start) it again.
    pub async fn restart(&mut self, position: usize) {
        assert_eq!(self.nodes[position].stop(), Some(0));
        self.start(position).await;
    }

    /// Starts a node's process without waiting for it to serve. Use this for a node that needs
    /// others to start first, or that is not expected to serve.
    pub fn spawn(&mut self, position: usize) {
        self.nodes[position].spawn();
        if let (Network::Proxies(_, proxies), Some(pid)) =
            (&self.network, self.nodes[position].pid())
        {
            proxies.set_process(u8::try_from(position + 1).unwrap(), pid);
        }
    }

    /// The network between the nodes.
    #[must_use]
    pub const fn network(&self) -> &Network {
        &self.network
    }

    /// Admits another node as a learner, without starting it. Returns its index in `nodes`.
    pub fn admit(&mut self) -> usize {
        self.admit_as(&[])
    }

    /// Like [`Self::admit`], with further flags of `node add`.
    pub fn admit_as(&mut self, flags: &[&str]) -> usize {
        let position = self.request();
        self.admit_requested(position, flags);
        position
    }

    /// Adds the node at `position` to the cluster with `node add` and the extra `flags`. The node
    /// must have been created with [`Self::request`].
    pub fn admit_requested(&self, position: usize, flags: &[&str]) {
        let node = &self.nodes[position];
        let admission = format!("{}.admission", node.name);
        let (request, san) = (node.request_file(), node.address.to_string());
        let mut add = vec!["node", "add", "--request", request.to_str().unwrap()];
        add.extend(["--san", &san, "--ca", "ca", "--profile", "profile"]);
        add.extend(["--admission", &admission]);
        add.extend(flags);
        self.build.succeed(&self.path(), &add);
        node.join(&admission);
    }

    /// Creates another node's keys and its request file. Returns its position.
    ///
    /// # Panics
    /// On a network other than the loopback; use [`Self::join_as`] there.
    pub fn request(&mut self) -> usize {
        let number = self.nodes.len() + 1;
        let name = format!("n{number}");
        let Network::Loopback(subnet) = &self.network else {
            panic!("{name} needs a network connection: use `join_as`");
        };
        let address = subnet.address(u8::try_from(number).unwrap());
        let place = (address, LaunchOptions::default());
        let node = Node::request_at(&self.path(), &name, place, self.build.clone());
        self.nodes.push(node);
        number - 1
    }

    /// Like [`Self::request`], on any network.
    async fn request_on_network(&mut self) -> usize {
        let number = self.nodes.len() + 1;
        let name = format!("n{number}");
        let place = self.network.connect(u8::try_from(number).unwrap()).await;
        let node = Node::request_at(&self.path(), &name, place, self.build.clone());
        self.nodes.push(node);
        number - 1
    }

    /// Makes a learner a voter once it has caught up.
    pub async fn promote(&self, position: usize) {
        let number = position as u64 + 1;
        let client = self.operator();
        until("the learner had caught up", || async {
            client
                .promote_node(v1::PromoteRequest { meta: None, number })
                .await
                .ok()
        })
        .await;
    }

    /// Waits until a node responds, holds a read lease and has a signing key.
    pub async fn serving(&self, position: usize) {
        until(
            &format!("{} was serving", self.nodes[position].name),
            || async {
                let status = self.status(position).await.ok()?;
                (status.fresh && status.issuer.is_some()).then_some(())
            },
        )
        .await;
    }

    /// Waits until the nodes at `positions` serve, and the commands that they submit at startup
    /// have been applied. Also waits for every other serving node with the same leader to apply
    /// those commands.
    pub async fn settled(&self, positions: &[usize]) {
        let mut latest = v1::StatusResponse::default();
        for &position in positions {
            self.serving(position).await;
            let status = self.offered_ca(position).await;
            latest = std::cmp::max_by_key(latest, status, |it| it.revision);
        }
        // Wait only for nodes with the same leader: after a restore, some nodes may still belong to
        // the original cluster.
        let is_behind = |status: v1::StatusResponse| {
            status.fresh && status.leader == latest.leader && status.revision < latest.revision
        };
        for (position, node) in self.nodes.iter().enumerate() {
            if node.pid().is_none() || node.is_paused() {
                continue;
            }
            until(&format!("{} had caught up", node.name), || async {
                (!self.status(position).await.is_ok_and(is_behind)).then_some(())
            })
            .await;
        }
    }

    /// Waits until a node has submitted the key of its issuing CA, which is the last command that
    /// it submits at startup. Returns the node's status after that command.
    async fn offered_ca(&self, position: usize) -> v1::StatusResponse {
        let what = format!("{} had offered its CA", self.nodes[position].name);
        let operator = self.operator_at(position);
        until(&what, || async {
            let known = operator.authorities(v1::AuthoritiesRequest::default());
            let issuing = known.await.map(|it| it.issuing).unwrap_or_default();
            let status = operator.status(v1::StatusRequest::default()).await.ok()?;
            let has_offered = issuing.iter().any(|ca| ca.node == status.node);
            has_offered.then_some(status)
        })
        .await
    }

    /// Waits until one of `positions` leads, and returns its position.
    pub async fn leader(&self, positions: &[usize]) -> usize {
        until("a leader was known", || async {
            for position in positions {
                let Ok(status) = self.status(*position).await else {
                    continue;
                };
                let leader = usize::try_from(status.leader).unwrap();
                if status.fresh && leader > 0 && positions.contains(&(leader - 1)) {
                    return Some(leader - 1);
                }
            }
            None
        })
        .await
    }

    /// A node's status, with its view of the cluster.
    ///
    /// # Errors
    /// When it does not answer.
    pub async fn status(&self, position: usize) -> Result<v1::StatusResponse, Error> {
        self.operator_at(position)
            .status(v1::StatusRequest::default())
            .await
    }

    /// Has a node raise the cluster version, and returns the new one.
    ///
    /// # Errors
    /// When a member does not know the next version.
    pub async fn raise_version(&self, position: usize) -> Result<u32, Error> {
        let client = self.client(&[position], Some(self.operator_identity()), long_retries());
        let upgraded = client
            .upgrade_cluster(v1::UpgradeRequest::default())
            .await?;
        Ok(upgraded.version)
    }

    /// A client with the first operator's identity, which fails over between all nodes.
    #[must_use]
    pub fn operator(&self) -> Client {
        let all: Vec<usize> = (0..self.nodes.len()).collect();
        self.client(&all, Some(self.operator_identity()), long_retries())
    }

    /// A client of the first operator at one node, which does not retry for long.
    #[must_use]
    pub fn operator_at(&self, position: usize) -> Client {
        self.client(&[position], Some(self.operator_identity()), short_retries())
    }

    /// A client of only the nodes at `positions`, in that order.
    #[must_use]
    pub fn client(
        &self,
        positions: &[usize],
        identity: Option<Identity>,
        retry: RetryPolicy,
    ) -> Client {
        let endpoints = positions
            .iter()
            .map(|position| self.nodes[*position].api())
            .collect();
        Client::new(Config {
            endpoints,
            root: self.root(),
            identity,
            retry,
        })
        .unwrap()
        .with_fixed_endpoints()
    }

    /// The first operator's key and certificate.
    #[must_use]
    pub fn operator_identity(&self) -> Identity {
        let profile = self.path().join("profile");
        let key = std::fs::read_to_string(profile.join("identity.key")).unwrap();
        let certificate = std::fs::read_to_string(profile.join("identity.pem")).unwrap();
        Identity::from_pem(&key, Some(&certificate)).unwrap()
    }

    /// The root certificate that clients trust, in PEM.
    #[must_use]
    pub fn root(&self) -> String {
        std::fs::read_to_string(self.path().join("profile/root.pem")).unwrap()
    }

    /// The directory with all files: `n1`, `n2`, … `ca`, `profile`.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.home.path().to_owned()
    }
}

/// The SDK's default policy, with a longer deadline for busy machines.
#[must_use]
pub fn long_retries() -> RetryPolicy {
    RetryPolicy {
        deadline: Duration::from_secs(30),
        ..RetryPolicy::default()
    }
}

/// A retry policy that gives up after 1.5 seconds.
#[must_use]
pub fn short_retries() -> RetryPolicy {
    RetryPolicy {
        deadline: Duration::from_millis(1500),
        try_timeout: Duration::from_millis(1500),
        ..RetryPolicy::default()
    }
}
