//! A single-node cluster that is operated through the CLI, and a workload agent.

use std::{
    ffi::OsStr,
    future::Future,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    sync::Arc,
    time::Duration,
};

use chancery_client::{Client, Verifier, VerifierConfig, v1};
use chancery_testing::Dev;
use chancery_workload::{Access, Agent, Identities, serve};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::{net::UnixListener, sync::watch};
use tokio_util::sync::{CancellationToken, DropGuard};

/// The service that agents call in these tests.
pub const AUDIENCE: &str = "https://ledger.example/v1";

/// A node, with its operator's profile.
pub struct Node {
    process: Mutex<Option<Dev>>,
    ports: [u16; 3],
    home: TempDir,
}

impl Node {
    pub async fn start() -> Self {
        Self::new().begin().await
    }

    /// Starts a cluster with the given trust domain, which serves its bundle on `bundle_port` with
    /// the `https_spiffe` profile.
    pub async fn start_in(trust_domain: &str, bundle_port: u16) -> Self {
        let node = Self::new();
        let [api, peers, admin] = node.ports;
        let address = |port: u16| format!("127.0.0.1:{port}");
        node.chancery(&format!(
            "node request --dir cluster/node --name node-1 --api {} --peer {} --admin-listen {}",
            address(api),
            address(peers),
            address(admin)
        ));
        node.chancery(&format!(
            "init --request cluster/node/request.json --san 127.0.0.1 --trust-domain {trust_domain} \
             --issuer-url https://{} --operator root --ca cluster/ca --profile cluster/profile \
             --admission admission.json --jwks-max-age 5s",
            address(api)
        ));
        node.chancery("join --dir cluster/node admission.json");
        let file = node.path("cluster/node/node.toml");
        let text = std::fs::read_to_string(&file).unwrap();
        let listens = format!("bundle_listen = '{}'\n{text}", address(bundle_port));
        std::fs::write(file, listens).unwrap();
        node.begin().await
    }

    fn new() -> Self {
        Self {
            home: tempfile::tempdir().unwrap(),
            ports: Dev::free_ports(),
            process: Mutex::default(),
        }
    }

    async fn begin(self) -> Self {
        self.restart().await;
        self
    }

    /// Kills the node, if it runs, and starts it.
    pub async fn restart(&self) {
        self.stop();
        let dev = Dev::start_on(self.home.path(), Some("cluster"), self.ports);
        *self.process.lock() = Some(dev);
        until("the node answered", async || {
            let output = self.command(["whoami"]).output().unwrap();
            output.status.success().then_some(())
        })
        .await;
    }

    pub fn stop(&self) {
        *self.process.lock() = None;
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// The `host:port` of the node's client API.
    pub fn api(&self) -> String {
        format!("127.0.0.1:{}", self.ports[0])
    }

    /// Fetches the public JWKS.
    pub fn key_set(&self) -> String {
        self.get("/.well-known/jwks.json")
    }

    /// Fetches a public page without authentication.
    pub fn get(&self, path: &str) -> String {
        let output = Command::new("curl")
            .args(["--silent", "--show-error", "--fail", "--cacert"])
            .arg(self.path("cluster/profile/root.pem"))
            .arg(format!("https://{}{path}", self.api()))
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "curl: {said}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn command(&self, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Command {
        let mut command = Command::new(chancery_testing::chancery_binary());
        command
            .args(arguments)
            .current_dir(self.home.path())
            .env("CHANCERY_PROFILE", self.path("cluster/profile"))
            .stdin(Stdio::null());
        command
    }

    /// Runs a command of the operator, which has to succeed.
    pub fn chancery(&self, line: &str) -> String {
        let output = self.run(line);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "chancery {line}: {said}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Runs a command that must fail, and returns its error output.
    pub fn refused(&self, line: &str) -> String {
        let output = self.run(line);
        assert!(!output.status.success(), "chancery {line}");
        String::from_utf8(output.stderr).unwrap()
    }

    fn run(&self, line: &str) -> Output {
        // An argument may have spaces, and is in quotes then.
        let parts = line.split('\'').enumerate();
        let arguments: Vec<&str> = parts
            .flat_map(|(at, part)| match at % 2 {
                0 => part.split_whitespace().collect(),
                _ => vec![part],
            })
            .collect();
        self.command(arguments).output().unwrap()
    }

    /// Registers an agent with these grants, and returns its profile.
    pub fn agent(&self, name: &str, grants: &[&str]) -> PathBuf {
        self.chancery(&format!("agent key {name}"));
        let grants: String = grants.iter().map(|it| format!(" --grant '{it}'")).collect();
        let _ = self.command(["owner", "add", "payments"]).output().unwrap();
        self.chancery(&format!(
            "agent register {name} --owner payments --public-key {name}/identity.pub{grants}"
        ));
        self.path(name)
    }

    /// Registers the service for [`AUDIENCE`], and returns its profile.
    pub fn service(&self, name: &str) -> PathBuf {
        self.chancery(&format!("service key {name}"));
        let key = format!("{name}/identity.pub");
        self.chancery(&format!(
            "service add {name} --audience {AUDIENCE} --public-key {key}"
        ));
        self.path(name)
    }
}

/// The workload agent of one machine.
pub struct Endpoint {
    pub socket: PathBuf,
    /// The agent that the workload agent acts as.
    pub agent: watch::Sender<Option<Arc<Agent>>>,
    _home: TempDir,
    _stop: DropGuard,
}

impl Endpoint {
    /// Starts a workload agent for an agent's profile, a service's profile, or both.
    pub async fn of(agent: Option<&Path>, service: Option<&Path>) -> Self {
        let (home, stop) = (tempfile::tempdir().unwrap(), CancellationToken::new());
        let socket = home.path().join("workload.sock");
        let present = match agent {
            Some(profile) => Some(Arc::new(who(profile).await)),
            None => None,
        };
        let sender = watch::Sender::new(present);
        let verifier = service.map(|profile| {
            let client = Client::from_profile(profile).unwrap();
            Verifier::follow(&client, VerifierConfig::default())
        });
        if let Some(verifier) = &verifier {
            verifier.ready(Duration::from_secs(20)).await.unwrap();
        }
        let identities = Identities {
            agent: sender.subscribe(),
            verifier: verifier.into(),
        };
        let listener = UnixListener::bind(&socket).unwrap();
        tokio::spawn(serve(listener, Access::of([]), identities, stop.clone()));
        Self {
            socket,
            agent: sender,
            _home: home,
            _stop: stop.drop_guard(),
        }
    }
}

/// The agent of a profile, as the cluster knows it.
pub async fn who(profile: &Path) -> Agent {
    let client = Client::from_profile(profile).unwrap();
    let who = client.who_am_i(v1::WhoAmIRequest::default()).await.unwrap();
    Agent::new(client, who)
}

/// Polls `look` until it returns a value, and panics on timeout.
pub async fn until<T, F: Future<Output = Option<T>>>(what: &str, look: impl Fn() -> F) -> T {
    let looking = async {
        loop {
            if let Some(found) = look().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let found = tokio::time::timeout(Duration::from_secs(60), looking).await;
    found.unwrap_or_else(|_| panic!("it took a minute until {what}"))
}

/// The path of a third-party program that `tools.sh` installed. Panics if it is missing.
pub fn tool(name: &str) -> PathBuf {
    let path = chancery_testing::profile_directory()
        .with_file_name("interop/workload")
        .join(name);
    let script = "crates/workload/tests/spiffe_and_envoy/tools.sh";
    assert!(
        path.exists(),
        "`{}` is missing: run `{script} target/interop/workload`",
        path.display()
    );
    path
}
