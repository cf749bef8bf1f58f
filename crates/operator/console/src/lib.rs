//! The web console, served on the operator's own machine. It calls the cluster with the operator's
//! key, so it has the operator's permissions, and the nodes expose no web UI to attack.
//!
//! ```text
//! browser ─► access: cookie check ─► pages ─► cluster: calls of the public API
//!                                     ├ pulse: polls the nodes every few seconds
//!                                     ├ scan: reads agents and logs in the background
//!                                     └ actions: retries an operator's commands
//! ```

#![forbid(unsafe_code)]

mod access;
mod actions;
mod agent_state;
mod calls;
mod chart;
mod cluster;
mod delegation;
mod fields;
mod grant;
mod grantees;
mod mint_history;
mod offer;
mod pages;
mod people;
mod problem;
mod pulse;
mod ranking;
mod scan;
mod search;
mod stored_findings;
mod survey;
mod table;
mod text;

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use chancery_admin::Failure;
use chancery_client::Client;
use futures::future::BoxFuture;
use tokio::net::TcpListener;

pub use self::offer::{Remedy, remedy};
use self::{
    access::Access, actions::Actions, cluster::Cluster, pages::Context, pulse::Pulse, scan::Scans,
};

/// A callback that proves to the cluster that the logged-in person is still active at their
/// identity provider. It runs before they approve a call.
pub type ConfirmApprover = Box<dyn Fn() -> BoxFuture<'static, Result<(), Failure>> + Send + Sync>;

/// The console of one operator. Clones are the same console.
#[derive(Clone)]
pub struct Console(Arc<Context>);

impl Console {
    /// Creates a console for the listener's address `at`. `client` calls the cluster; `nodes` has
    /// each node's address and a client for it. `key` selects this machine's runs.
    #[must_use]
    pub fn new(
        client: Client,
        nodes: Vec<(String, Client)>,
        key: String,
        at: SocketAddr,
        confirm_approver: ConfirmApprover,
    ) -> Self {
        let cluster = Cluster::new(client);
        Self(Arc::new(Context {
            access: Access::at(at),
            pulse: Pulse::new(cluster.clone(), nodes),
            surveys: Scans::default(),
            rankings: Scans::default(),
            call_scans: Scans::default(),
            story_scans: Scans::default(),
            mint_scans: Scans::default(),
            suspension_scans: Scans::default(),
            grantee_scans: Scans::default(),
            gateway_scans: Scans::default(),
            actions: Actions::default(),
            cluster,
            cluster_key: key,
            confirm_approver,
        }))
    }

    /// Creates a one-time sign-in link, which replaces any unused previous link.
    ///
    /// # Errors
    /// When the operating system gives no random bytes.
    pub fn link(&self) -> io::Result<String> {
        self.0.access.link()
    }

    /// Serves the pages until `stopped` resolves.
    ///
    /// # Errors
    /// When the listener fails.
    pub async fn serve(
        self,
        listener: TcpListener,
        stopped: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<()> {
        let pages = pages::routes(Arc::clone(&self.0));
        // A browser keeps its connection open, so a graceful end would wait for it.
        tokio::select! {
            served = axum::serve(listener, pages) => served,
            () = self.0.pulse.poll_forever() => Ok(()),
            () = stopped => Ok(()),
        }
    }
}

/// A random loopback address, with port 0. Browsers send a host's cookies to all its ports, so on
/// `127.0.0.1` other users' servers could receive the session cookie.
///
/// # Errors
/// When the operating system gives no random bytes.
pub fn own_address() -> io::Result<SocketAddr> {
    let mut random = [0; 3];
    getrandom::fill(&mut random).map_err(io::Error::other)?;
    let [a, b, c] = random;
    // Avoid the network and broadcast addresses.
    let address = Ipv4Addr::new(127, a, b, c.clamp(1, 254));
    Ok(SocketAddr::new(IpAddr::V4(address), 0))
}
