//! Sets up a cluster of three voters.

use std::{
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use chancery_client::{Client, Config, Identity, RetryPolicy, v1};
use chancery_testing::Process;

use crate::{
    Outcome,
    chancery::{Answer, Chancery, number},
    say,
};

pub const TRUST_DOMAIN: &str = "demo.internal";
/// How long a node may take to become ready or to be promoted to voter.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_EVERY: Duration = Duration::from_millis(50);

/// One node.
#[derive(Debug)]
pub struct Node {
    /// Its number in the cluster.
    pub number: u64,
    /// The address for clients.
    pub api: String,
    name: String,
    directory: PathBuf,
    process: Option<Process>,
    /// The operator's client, which calls only this node.
    operator: Client,
}

/// The three nodes.
#[derive(Debug)]
pub struct Cluster {
    pub nodes: Vec<Node>,
    binary: PathBuf,
}

/// The three loopback addresses of a node.
struct Addresses {
    api: SocketAddr,
    peer: SocketAddr,
    admin: SocketAddr,
}

impl Cluster {
    /// Creates a cluster with the first node, and admits the other two as voters.
    pub async fn create(chancery: &Chancery) -> Outcome<Self> {
        let addresses = free_addresses(3)?;
        let mut cluster = Self {
            nodes: Vec::new(),
            binary: chancery.binary().to_owned(),
        };
        for (number, addresses) in (1..).zip(&addresses) {
            cluster.admit(chancery, number, addresses).await?;
        }
        for node in cluster.nodes.iter().skip(1) {
            promote(chancery, node).await?;
        }
        let status = cluster.status_of(1).await?;
        let voters = status
            .nodes
            .iter()
            .filter(|node| node.standing() == v1::node::Standing::Voter);
        let voters = voters.count();
        say::result(format!(
            "{voters} voters; node {} is the leader in term {}; state {} at revision {}",
            status.leader,
            status.term,
            status.state_digest.get(..12).unwrap_or_default(),
            status.revision
        ));
        if voters != 3 {
            return Err(format!("{voters} of 3 nodes are voters").into());
        }
        Ok(cluster)
    }

    async fn admit(
        &mut self,
        chancery: &Chancery,
        expected: u64,
        addresses: &Addresses,
    ) -> Outcome<()> {
        let name = format!("node-{expected}");
        let (api, peer) = (addresses.api.to_string(), addresses.peer.to_string());
        let admin = addresses.admin.to_string();
        let request = format!("{name}/request.json");
        let admission = format!("{name}.admission.json");
        chancery
            .run(&[
                "node",
                "request",
                "--dir",
                &name,
                "--name",
                &name,
                "--api",
                &api,
                "--peer",
                &peer,
                "--admin-listen",
                &admin,
            ])
            .await?;
        let answer = if expected == 1 {
            let issuer = format!("https://{TRUST_DOMAIN}");
            let mut init = vec![
                "init",
                "--request",
                &request,
                "--san",
                "127.0.0.1",
                "--trust-domain",
                TRUST_DOMAIN,
                "--issuer-url",
                &issuer,
                "--jwks-max-age",
                "1s",
                "--operator",
                "alice",
                "--ca",
                "ca",
                "--profile",
                "profile",
                "--admission",
                &admission,
            ];
            let others: Vec<String> = std::env::args().skip(1).collect();
            init.extend(others.iter().map(String::as_str));
            chancery.run(&init).await?
        } else {
            chancery
                .run(&[
                    "node",
                    "add",
                    "--request",
                    &request,
                    "--san",
                    "127.0.0.1",
                    "--ca",
                    "ca",
                    "--admission",
                    &admission,
                ])
                .await?
        };
        chancery.run(&["join", "--dir", &name, &admission]).await?;
        let directory = chancery.directory().join(&name);
        say::command(&["serve", "--config", &format!("{name}/node.toml")]);
        let process = serve(&self.binary, &directory)?;
        say::result(format!("{name} is process {}", process.id()));
        let number = number(&answer, "/node");
        if number != expected {
            return Err(format!("{name} was added as node {number}").into());
        }
        let operator = client(chancery, std::slice::from_ref(&api), "profile")?;
        self.nodes.push(Node {
            number,
            api,
            name,
            directory,
            process: Some(process),
            operator,
        });
        self.wait_until_minting(number).await
    }

    /// A node, by its number.
    pub fn node(&self, number: u64) -> Outcome<&Node> {
        let node = self.nodes.iter().find(|node| node.number == number);
        node.ok_or_else(|| format!("there is no node {number}").into())
    }

    /// The nodes whose process runs.
    pub fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.process.is_some())
    }

    /// The status that a node reports.
    pub async fn status_of(&self, number: u64) -> Outcome<v1::StatusResponse> {
        Ok(status(&self.node(number)?.operator).await?)
    }

    /// Kills a node with SIGKILL. Returns the id of its process.
    pub fn kill(&mut self, number: u64) -> Outcome<u32> {
        let node = self.nodes.iter_mut().find(|node| node.number == number);
        let process = node.and_then(|node| node.process.take());
        let mut process = process.ok_or_else(|| format!("node {number} is not running"))?;
        let id = process.id();
        process.kill()?;
        process.wait()?;
        Ok(id)
    }

    /// Starts the node that was killed, and waits until it mints again.
    pub async fn restart_killed(&mut self) -> Outcome<()> {
        let binary = self.binary.clone();
        let killed = self.nodes.iter_mut().find(|node| node.process.is_none());
        let killed = killed.ok_or("no node was killed")?;
        say::command(&["serve", "--config", &format!("{}/node.toml", killed.name)]);
        let began = Instant::now();
        killed.process = Some(serve(&binary, &killed.directory)?);
        let number = killed.number;
        self.wait_until_minting(number).await?;
        let status = self.status_of(number).await?;
        say::result(format!(
            "node {number} mints again {} after its restart, at revision {} with signing key {}",
            say::s(began.elapsed()),
            status.revision,
            status.issuer.unwrap_or_default()
        ));
        Ok(())
    }

    /// Waits until the node holds a read lease and has a signing key.
    async fn wait_until_minting(&mut self, number: u64) -> Outcome<()> {
        self.wait_until(number, |status| status.fresh && status.issuer.is_some())
            .await
    }

    /// Waits until the signing keys of all nodes are older than the rotation lead. Until then the
    /// SDK prefers the other nodes.
    pub async fn wait_until_settled(&mut self) -> Outcome<()> {
        let numbers: Vec<u64> = self.running().map(|node| node.number).collect();
        for number in numbers {
            self.wait_until(number, |status| status.fresh && !status.settling)
                .await?;
        }
        Ok(())
    }

    async fn wait_until(
        &mut self,
        number: u64,
        condition: impl Fn(&v1::StatusResponse) -> bool,
    ) -> Outcome<()> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let last = match status(&self.node(number)?.operator).await {
                Ok(status) if condition(&status) => return Ok(()),
                Ok(status) => format!(
                    "fresh: {}, issuer: {:?}, settling: {}",
                    status.fresh, status.issuer, status.settling
                ),
                Err(error) => error.to_string(),
            };
            let node = self.nodes.iter_mut().find(|node| node.number == number);
            let process = node.and_then(|node| node.process.as_mut());
            if process.is_none_or(Process::has_exited) {
                return Err(format!("node {number} exited unexpectedly").into());
            }
            if Instant::now() > deadline {
                return Err(format!("node {number} is not minting: {last}").into());
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    }
}

/// Starts `chancery serve` for the node in `directory`, logging to the file `log` there.
fn serve(binary: &Path, directory: &Path) -> Outcome<Process> {
    let mut command = Command::new(binary);
    command
        .args(["serve", "--config"])
        .arg(directory.join("node.toml"))
        .stdin(Stdio::null());
    Ok(Process::start_logged(&mut command, &directory.join("log"))?)
}

/// Promotes a learner to voter, retrying refusals while the learner catches up.
async fn promote(chancery: &Chancery, node: &Node) -> Outcome<()> {
    let number = node.number.to_string();
    let words = ["node", "promote", &number];
    say::command(&words);
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match chancery.try_run(&words).await? {
            Answer::Done(_) => return Ok(()),
            Answer::Refused { reason, message } if Instant::now() > deadline => {
                return Err(format!("node {number} was not promoted [{reason}]: {message}").into());
            }
            Answer::Refused { .. } => tokio::time::sleep(POLL_EVERY).await,
        }
    }
}

async fn status(operator: &Client) -> Result<v1::StatusResponse, chancery_client::Error> {
    operator.status(v1::StatusRequest::default()).await
}

/// A client with the identity of a profile and its own connections. It prefers the first endpoint.
pub fn client(chancery: &Chancery, endpoints: &[String], profile: &str) -> Outcome<Client> {
    let directory = chancery.directory().join(profile);
    let read = |file: &str| std::fs::read_to_string(directory.join(file));
    let identity = Identity::from_pem(&read("identity.key")?, Some(&read("identity.pem")?))?;
    Ok(Client::new(Config {
        endpoints: endpoints.to_vec(),
        root: read("root.pem")?,
        identity: Some(identity),
        retry: RetryPolicy::default(),
    })?
    .with_fixed_endpoints())
}

/// Finds three free loopback ports per node. All stay bound during the search, so they are
/// distinct.
fn free_addresses(nodes: usize) -> Outcome<Vec<Addresses>> {
    let mut listeners = Vec::new();
    let mut free = || -> Outcome<SocketAddr> {
        let listener = TcpListener::bind(("127.0.0.1", 0))?;
        let address = listener.local_addr()?;
        listeners.push(listener);
        Ok(address)
    };
    (0..nodes)
        .map(|_| {
            Ok(Addresses {
                api: free()?,
                peer: free()?,
                admin: free()?,
            })
        })
        .collect()
}
