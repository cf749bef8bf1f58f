//! The loopback proxy of `agent run`, which sends a program's requests to a gateway.
//!
//! ```text
//! program ─► listener ─┬─ CONNECT to another host ─► tunnel
//!                      ├─ a whole URL of another host ─► passthrough
//!                      └─ CONNECT to a connection's host, its whole URL, or a base URL
//!                           ─► forward: credentials, choice of a grant, token ─► gateways
//! ```
//!
//! The proxy only chooses a token. The gateway decides whether a call is allowed. For an
//! isolated program, `egress` also serves direct connections and limits which other hosts it reaches,
//! and `hosted` limits which hosts a model provider reaches for it.

#![forbid(unsafe_code)]

mod aws;
mod body;
mod catalog;
mod certificates;
mod choice;
mod credentials;
mod egress;
mod environment;
mod escape;
mod forward;
mod gateways;
mod hosted;
mod inspections;
mod listener;
mod model_socket;
mod passthrough;
mod peer;
mod record;
mod refusals;
mod tool_list;
mod traffic;
mod tunnel;

#[cfg(any(test, fuzzing))]
#[doc(hidden)]
pub mod fuzz_targets;
#[cfg(test)]
mod tests;

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
};

use chancery_client::{Client, v1};
use thiserror::Error;
use tokio::{net::TcpListener, task::JoinSet};

use crate::{
    catalog::Catalog, certificates::CertificateAuthority, credentials::RunSecret, egress::Policy,
    peer::Peers, refusals::Refusals, tunnel::Tunnels,
};
pub use crate::{
    egress::{
        BlockedHosts, Isolation, NetworkPlan, OnBlocked,
        gate::AgentStatus,
        hosts::{HostPattern, InvalidHost, REGISTRIES},
        serve::Network,
    },
    environment::{Environment, Variables, keys::is_key, runtime::check_runtime},
    refusals::{OnRefusal, RefusedCall, rejected_key},
    traffic::{Alert, SharedTraffic, Traffic},
};

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Why the proxy did not start.
#[derive(Debug, Error)]
pub enum Error {
    /// The listener could not be opened.
    #[error("cannot listen on 127.0.0.1: {0}")]
    Listen(io::Error),
    /// The system gave no entropy.
    #[error("cannot get random numbers from the operating system: {0}")]
    Entropy(getrandom::Error),
    /// The run's CA could not be created.
    #[error("cannot create the proxy's CA certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// A CA bundle could not be written.
    #[error("cannot write `{}`: {}", .0.display(), .1)]
    Write(PathBuf, io::Error),
}

/// What [`Proxy::start`] needs.
pub struct Config<'a> {
    /// The client that is authenticated as the agent. Its identity also authenticates the proxy to
    /// gateways.
    pub caller: Client,
    /// The cluster's answer to `WhoAmI`.
    pub who: &'a v1::WhoAmIResponse,
    /// The cluster's answer to `ListConnections`.
    pub listed: v1::ListConnectionsResponse,
    /// The nodes, as `host:port`. The program reaches them without a proxy.
    pub nodes: &'a [String],
    /// The environment that the program would have without the proxy.
    pub inherited: &'a Variables,
    /// Where CA bundles are written. The caller removes it.
    pub directory: &'a Path,
    /// Whether every client gets status 402 at an exhausted budget, instead of a 429 that it may wait out.
    pub fails_at_budget: bool,
    /// If set, the proxy opens no listener, and serves those given to [`Network::serve`].
    pub isolation: Option<Isolation<'a>>,
}

/// A running proxy. Dropping it closes the listener.
pub struct Proxy {
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

/// What all of the program's connections share.
struct Shared {
    secret: RunSecret,
    catalog: Catalog,
    certificates: CertificateAuthority,
    tunnels: Tunnels,
    peers: Peers,
    /// Present if the program is isolated.
    policy: Option<Arc<Policy>>,
    refusals: Arc<Refusals>,
    /// A cancellation may go to another gateway than its call, so the proxy ends a held call itself.
    cancellations: chancery_connection::mcp::Cancellations,
}

impl Proxy {
    /// Starts to listen, and returns the changes to the program's environment.
    ///
    /// # Errors
    /// [`enum@Error`].
    pub async fn start(config: Config<'_>) -> Result<(Self, Environment), Error> {
        let catalog = Catalog::new(config.caller, config.who, config.listed);
        let policy = config
            .isolation
            .map(|it| Arc::new(Policy::new(it.hosts, config.nodes, &catalog.table())));
        let (address, listener) = match &policy {
            Some(policy) => (
                SocketAddr::from((Ipv4Addr::LOCALHOST, policy.proxy_port)),
                None,
            ),
            None => {
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await;
                let listener = listener.map_err(Error::Listen)?;
                (
                    listener.local_addr().map_err(Error::Listen)?,
                    Some(listener),
                )
            }
        };
        let refusals = Arc::new(Refusals::new(config.fails_at_budget));
        let shared = Arc::new(Shared {
            secret: RunSecret::generate().map_err(Error::Entropy)?,
            catalog,
            policy,
            certificates: CertificateAuthority::generate()?,
            tunnels: Tunnels::new(config.inherited, config.nodes, refusals.clone()),
            peers: Peers::new(address),
            cancellations: Default::default(),
            refusals,
        });
        let table = shared.catalog.table();
        let inputs = environment::Inputs {
            address,
            secret: &shared.secret,
            connections: &table.connections,
            ca: &shared.certificates.pem(),
            nodes: config.nodes,
            inherited: config.inherited,
            directory: config.directory,
        };
        let environment = match config.isolation {
            Some(isolation) => Environment::isolated(&inputs, isolation.passed)?,
            None => Environment::new(&inputs)?,
        };
        if let Some(policy) = &shared.policy {
            let _ = policy.registries.roots.set(environment.roots.clone());
        }
        let mut tasks = JoinSet::new();
        if let Some(listener) = listener {
            tasks.spawn(listener::accept(listener, shared.clone()));
        }
        let following = shared.clone();
        tasks.spawn(async move { following.catalog.follow().await });
        let proxy = Self {
            shared,
            _tasks: tasks,
        };
        Ok((proxy, environment))
    }

    /// The program's network, if it is isolated.
    #[must_use]
    pub fn network(&self) -> Option<Network> {
        Some(Network {
            policy: self.shared.policy.clone()?,
            shared: self.shared.clone(),
        })
    }

    /// Sets the function that reports refusals. Only the first call has an effect.
    pub fn on_refusal(&self, report: OnRefusal) {
        let _ = self.shared.refusals.on_refusal.set(report);
    }

    /// What the program has sent.
    #[must_use]
    pub fn traffic(&self) -> SharedTraffic {
        self.shared.refusals.traffic.clone()
    }

    /// Switches to a new instance's client, after the agent has enrolled again.
    pub fn replace_caller(&self, caller: Client) {
        self.shared.catalog.replace_caller(caller);
    }
}
