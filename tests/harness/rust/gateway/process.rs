//! One gateway: its directory, its registration and its process.

use std::{
    ffi::OsString,
    fs::{self},
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::{Command, Stdio},
    time::Duration,
};

use axum::body::Body;
use chancery_client::{Identity, v1};
use chancery_testing::Process;
use chancery_testing::free_port;
use rustix::process::{Pid, Signal};
use serde::Deserialize;

use super::{Caller, read_to_end};
use crate::{
    background::BACKGROUND, chancery::Build, cluster::Cluster, http::get, network::Proxies,
    until::until,
};

/// The IDs by which [`Proxies`] identify the two sides of a link: the nodes and the gateway.
const NODES: u8 = 1;
const GATEWAY: u8 = 0;
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);

/// A gateway's response to `GET /`.
#[derive(Clone, Debug, Deserialize)]
pub struct GatewayStatus {
    /// Whether it forwards requests.
    pub ready: bool,
    /// The revision of the latest connection change that the gateway has received.
    pub revision: u64,
    /// The ids of its sealing keys.
    pub key_ids: Vec<String>,
    /// The revisions of the connections whose secrets the gateway cannot decrypt.
    pub unusable_revisions: Vec<u64>,
}

/// A registered gateway. It reaches the nodes through relays, which a test can cut.
pub struct Gateway {
    /// Its name.
    pub name: String,
    /// Where it listens for agents.
    pub address: SocketAddr,
    /// Where it serves health checks and metrics.
    pub health: SocketAddr,
    /// The environment for the gateway's next start. It inherits no variable from the test.
    pub environment: Vec<(&'static str, OsString)>,
    /// The `--endpoint` flags that restrict the gateway to the relays from its next start. Without
    /// them, it discovers the nodes and connects directly.
    pub endpoint_flags: Vec<String>,
    pub(super) identity: Identity,
    /// The binary that the gateway runs from its next start.
    pub build: Build,
    home: PathBuf,
    relays: Proxies,
    running: Option<Process>,
}

impl Gateway {
    /// Runs `gateway init` and `gateway add`. The cluster must be on loopback.
    pub async fn register(cluster: &Cluster, name: &str, sealing_key_from: Option<&Self>) -> Self {
        let (home, build) = (cluster.path(), cluster.build.clone());
        let mut init = format!("gateway init {name} --root profile/root.pem");
        let mut routes = Vec::new();
        for node in &cluster.nodes {
            // A node's certificate names its IP address, so its relay differs only in the port.
            let relay = SocketAddr::from((node.address, free_port()));
            init += &format!(" --endpoint {relay}");
            routes.push((relay, node.api().parse().unwrap()));
        }
        let endpoint_flags = (routes
            .iter()
            .map(|(relay, _)| format!("--endpoint={relay}")))
        .collect();
        let relays = BACKGROUND.spawn(async {
            let mut relays = Proxies::default();
            for (relay, node) in routes {
                relays.listen_in_front_of(NODES, relay, node).await;
            }
            relays
        });
        if let Some(other) = sealing_key_from {
            init += &format!(" --sealing-key-from {}", other.name);
        }
        let [address, health] = [(); 2].map(|()| (Ipv4Addr::LOCALHOST, free_port()).into());
        let add = format!(
            "gateway add {name} --public-key {name}/identity.pub --address {address} \
             --profile profile --until nodes"
        );
        for command in [init, add] {
            build.succeed(&home, &command.split(' ').collect::<Vec<_>>());
        }
        Self {
            name: name.to_owned(),
            address,
            health,
            environment: Vec::new(),
            endpoint_flags,
            identity: Identity::from_file(&home.join(name).join("identity.key")).unwrap(),
            build,
            home,
            relays: relays.await.unwrap(),
            running: None,
        }
    }

    /// Runs `gateway run` with further flags, and waits until the gateway is ready.
    pub async fn start(&mut self, flags: &[impl AsRef<str>]) {
        assert!(self.running.is_none(), "{} runs already", self.name);
        let mut command = Command::new(self.build.path());
        command
            .args(["gateway", "run", &self.name])
            .arg(format!("--listen={}", self.address))
            .arg(format!("--health-listen={}", self.health))
            .args(&self.endpoint_flags)
            .args(flags.iter().map(AsRef::as_ref))
            .current_dir(&self.home)
            .env_clear()
            .envs(self.build.environment())
            .envs(self.environment.clone())
            .stdin(Stdio::null());
        let child = Process::start_logged(&mut command, &self.log_file());
        let child = self.running.insert(child.unwrap());
        let (health, name) = (self.health.to_string(), &self.name);
        until("the gateway listened", || {
            assert_eq!(child.try_wait().unwrap(), None, "{name} has exited");
            std::future::ready(get(&health, "/healthz"))
        })
        .await;
        self.ready().await;
    }

    /// Waits until the gateway forwards requests.
    pub async fn ready(&self) {
        until(&format!("{} was ready", self.name), || async {
            self.status().await.ok().filter(|status| status.ready)
        })
        .await;
    }

    /// Its response to `GET /`.
    ///
    /// # Errors
    /// Why it did not answer.
    pub async fn status(&self) -> Result<GatewayStatus, String> {
        let fetch = async {
            let stream = self.connect(None, b"http/1.1").await?;
            let caller = Caller::over(stream, &self.address.to_string()).await;
            let request = caller.request("GET", "/").body(Body::empty())?;
            let body = read_to_end(caller.send(request).await?.into_body()).await?;
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(serde_json::from_slice(&body)?)
        };
        match tokio::time::timeout(STATUS_TIMEOUT, fetch).await {
            Ok(status) => status.map_err(|error| error.to_string()),
            Err(elapsed) => Err(elapsed.to_string()),
        }
    }

    /// Its metrics, in Prometheus's text format.
    pub async fn metrics(&self) -> String {
        let health = self.health.to_string();
        let response = tokio::task::spawn_blocking(move || get(&health, "/metrics"));
        response.await.unwrap().unwrap().1
    }

    /// The sum of all series of a metric.
    pub async fn counter(&self, name: &str) -> f64 {
        let metrics = self.metrics().await;
        let series = metrics.lines().filter(|line| line.starts_with(name));
        let values = series.map(|line| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap());
        let sum = values.reduce(|sum, value| sum + value);
        sum.unwrap_or_else(|| panic!("the gateway has no metric {name}"))
    }

    /// Its registration, as the cluster lists it.
    #[must_use]
    pub fn registration(&self) -> v1::Gateway {
        v1::Gateway {
            name: self.name.clone(),
            key_thumbprints: vec![self.identity.key_thumbprint().to_string()],
            addresses: vec![self.address.to_string()],
        }
    }

    /// The directory that `gateway init` made.
    #[must_use]
    pub fn directory(&self) -> PathBuf {
        self.home.join(&self.name)
    }

    /// The file that gets the gateway's output.
    #[must_use]
    pub fn log_file(&self) -> PathBuf {
        self.home.join(format!("{}.log", self.name))
    }

    /// The gateway's log output, across all restarts.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.log_file()).unwrap_or_default()
    }

    /// Its process id; `None` when it is not running.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.running.as_ref().map(|process| process.id())
    }

    /// Sends a signal to its process.
    pub fn signal(&self, signal: Signal) {
        self.running.as_ref().unwrap().signal(signal);
    }

    /// Sends SIGSTOP, and waits until every thread has stopped.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        let pid = Pid::from_child(self.running.as_ref().unwrap());
        rustix::process::waitpid(Some(pid), rustix::process::WaitOptions::UNTRACED).unwrap();
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Holds back all traffic to and from the nodes, without closing a connection.
    pub fn cut_off(&self) {
        self.relays.cut(GATEWAY, NODES);
        self.relays.cut(NODES, GATEWAY);
    }

    /// Restores the traffic that [`Self::cut_off`] held back.
    pub fn heal(&self) {
        self.relays.heal();
    }

    /// Waits until its process has ended, and returns the exit code.
    pub async fn wait(&mut self) -> Option<i32> {
        let child = self.running.as_mut().unwrap();
        let exit = || std::future::ready(child.try_wait().unwrap());
        let status = until("the gateway had exited", exit).await;
        self.running = None;
        status.code()
    }

    /// Sends SIGTERM, and returns the exit code once the gateway has drained.
    pub async fn stop(&mut self) -> Option<i32> {
        self.signal(Signal::TERM);
        self.wait().await
    }

    /// Sends SIGKILL, and waits until the process has ended.
    pub fn kill(&mut self) {
        self.running = None;
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.log();
            let tail: Vec<&str> = log.lines().rev().take(15).collect();
            for line in tail.iter().rev() {
                eprintln!("{}: {line}", self.name);
            }
        }
        self.kill();
    }
}
