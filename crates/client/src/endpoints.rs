//! The nodes that a client can call, and which one it prefers.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use chancery_revocation::BootTime;
use chancery_wire::{reasons, v1};
use parking_lot::{Mutex, RwLock};
use thiserror::Error;
use tonic::{Status, transport::Channel};

use crate::{
    clock::SystemClock,
    connection::{self, ConnectedAt},
    dpop::ClusterNonce,
    error::{Refusal, reason_of},
    identity::SharedIdentity,
    lane::Lane,
    membership::{Announcements, Membership},
    mint_limit::MintLimit,
    preference::{Preference, Problem},
    roots::Roots,
    seen::{NewestState, with_limits},
    statistics::Counters,
    trace::Traceparent,
};

/// An error in a client's configuration.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum InvalidEndpoint {
    /// The list of endpoints is empty.
    #[error("no endpoint is configured: specify at least one node, as `host:port`")]
    None,
    /// An endpoint cannot be parsed.
    #[error("endpoint `{0}` cannot be used ({1}): expected `host:port`")]
    Address(String, String),
    /// The root certificate cannot be read.
    #[error("the cluster's root certificate cannot be read ({0}): expected X.509 in PEM")]
    Root(String),
    /// TLS cannot be configured.
    #[error("TLS cannot be set up with this identity: {0}")]
    Tls(String),
}

/// A client's handle for one node: its address, gRPC channel and mint streams.
pub(crate) struct Node {
    pub(crate) address: String,
    pub(crate) channel: Channel,
    pub(crate) lane: Lane,
    pub(crate) announcements: Arc<Announcements>,
    /// Whether the lazy channel has been handed out for a call, and so may be connected.
    is_used: AtomicBool,
    connected_at: ConnectedAt,
}

impl Node {
    /// A node whose connection opens at its first call.
    fn at(
        address: &str,
        roots: Arc<Roots>,
        identity: &SharedIdentity,
    ) -> Result<Arc<Self>, InvalidEndpoint> {
        let connected_at = ConnectedAt::default();
        let channel = connection::channel(address, roots, identity, connected_at.clone())?;
        Ok(Self::new(address, channel, connected_at))
    }

    fn new(address: &str, channel: Channel, connected_at: ConnectedAt) -> Arc<Self> {
        let announcements = Arc::<Announcements>::default();
        Arc::new(Self {
            address: address.to_owned(),
            lane: Lane::over(channel.clone(), announcements.clone()),
            announcements,
            channel,
            is_used: AtomicBool::new(false),
            connected_at,
        })
    }
}

/// The nodes that calls may use; at least one.
struct Nodes {
    list: Vec<Arc<Node>>,
    preference: Preference,
}

impl Nodes {
    fn position(&self, address: &str) -> Option<usize> {
        self.list.iter().position(|node| node.address == address)
    }
}

/// All nodes of a client. After a failure every later call goes to another node, so that a lost
/// node costs the client one failed attempt, and not one for each call.
pub(crate) struct Endpoints {
    nodes: RwLock<Nodes>,
    /// How often a connection was replaced since the last successful response.
    reconnects: AtomicU32,
    /// The trusted root certificates. `None` in tests and simulations, which supply their own
    /// channels.
    pub(crate) roots: Option<Arc<Roots>>,
    pub(crate) membership: Membership,
    pub(crate) mint_limit: MintLimit,
    pub(crate) identity: SharedIdentity,
    pub(crate) seen: Arc<NewestState>,
    /// Whether the cluster version has been found to be supported.
    pub(crate) is_version_checked: AtomicBool,
    pub(crate) counters: Counters,
    pub(crate) nonce: Mutex<Option<ClusterNonce>>,
}

impl Endpoints {
    pub(crate) fn new(
        addresses: &[String],
        roots: &str,
        identity: &SharedIdentity,
    ) -> Result<Self, InvalidEndpoint> {
        if addresses.is_empty() {
            return Err(InvalidEndpoint::None);
        }
        let roots = Roots::new(roots, identity)?;
        let seeds = normalized(addresses)?;
        let nodes = (seeds.iter())
            .map(|it| Node::at(it, roots.clone(), identity))
            .collect::<Result<_, InvalidEndpoint>>()?;
        Ok(Self {
            roots: Some(roots),
            membership: Membership::new(seeds),
            identity: identity.clone(),
            ..Self::fixed(nodes)
        })
    }

    /// Uses existing channels, for tests and simulations.
    #[cfg(any(test, simulation))]
    pub(crate) fn over(channels: Vec<Channel>) -> Self {
        let node = |(position, channel)| {
            Node::new(&format!("endpoint {position}"), channel, Arc::default())
        };
        Self::fixed(channels.into_iter().enumerate().map(node).collect())
    }

    fn fixed(list: Vec<Arc<Node>>) -> Self {
        let preference = Preference::over(list.len());
        Self {
            nodes: RwLock::new(Nodes { list, preference }),
            reconnects: AtomicU32::new(0),
            roots: None,
            membership: Membership::new(Vec::new()),
            mint_limit: MintLimit::default(),
            identity: None,
            seen: Arc::default(),
            is_version_checked: AtomicBool::new(false),
            counters: Counters::default(),
            nonce: Mutex::default(),
        }
    }

    /// The number of nodes, which is at least one.
    pub(crate) fn len(&self) -> usize {
        self.nodes.read().list.len()
    }

    /// The node to call now.
    pub(crate) fn preferred(&self) -> Option<Arc<Node>> {
        let nodes = self.nodes.read();
        let node = nodes.list.get(nodes.preference.position())?;
        node.is_used.store(true, Ordering::Relaxed);
        Some(node.clone())
    }

    /// Records that `node` failed, so that later calls prefer another node.
    pub(crate) fn avoid(&self, node: &Node, now: BootTime) {
        self.record_problem(node, Problem::Failed, now);
    }

    /// Gives later calls a new connection if `failed` is the client's only endpoint. That endpoint
    /// may be a load balancer, where only a new connection can reach another node. Calls in flight
    /// continue on the old connection.
    ///
    /// `began` is when the failed attempt began. An attempt that had to wait for the handshake may
    /// have timed out for that reason alone, so its connection is kept.
    pub(crate) fn reconnect_if_only(&self, failed: &Node, began: BootTime) {
        let min_age = min_age_to_reconnect(self.reconnects.load(Ordering::Relaxed));
        let connected_at = *failed.connected_at.lock();
        if connected_at.is_some_and(|at| at <= began && SystemClock::elapsed(at) >= min_age)
            && let [only] = self.nodes.write().list.as_mut_slice()
            && std::ptr::eq(only.as_ref(), failed)
        {
            // Stay on the old connection's runtime, because the caller's may stop or become idle.
            let _runtime = failed.lane.runtime.enter();
            if let Some(unconnected) = self.connect(&failed.address) {
                *only = unconnected;
                self.reconnects.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Records a successful response, which resets the backoff of [`Self::reconnect_if_only`].
    pub(crate) fn record_success(&self) {
        // Read first, so that concurrent calls do not contend for the counter.
        if self.reconnects.load(Ordering::Relaxed) > 0 {
            self.reconnects.store(0, Ordering::Relaxed);
        }
    }

    fn record_problem(&self, node: &Node, problem: Problem, now: BootTime) {
        let mut nodes = self.nodes.write();
        let before = nodes.preference.position();
        if let Some(position) = nodes.position(&node.address) {
            nodes.preference.avoid(position, problem, now);
        }
        let is_news = problem == Problem::Failed || nodes.preference.position() != before;
        // An overloaded cluster gets no extra polls.
        if is_news && !self.mint_limit.is_lowered() {
            self.membership.refresh();
        }
    }

    /// Starts a background DNS lookup of every node's name, so that a failover does not wait for a
    /// slow name server at each node in turn.
    pub(crate) fn prefetch_addresses(&self) {
        if self.roots.is_some() {
            (self.addresses().iter()).for_each(|address| chancery_dial::prefetch(address));
        }
    }

    pub(crate) fn has_problem(&self, address: &str) -> bool {
        let nodes = self.nodes.read();
        let problem = |position| nodes.preference.problem(position, SystemClock::boot());
        nodes.position(address).and_then(problem).is_some()
    }

    /// A node with a new connection, which opens at its first call. `None` for an invalid address.
    fn connect(&self, address: &str) -> Option<Arc<Node>> {
        Node::at(address, self.roots.clone()?, &self.identity).ok()
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        let nodes = self.nodes.read();
        nodes.list.iter().map(|it| it.address.clone()).collect()
    }

    /// Replaces the list of nodes, unless that would leave none. Calls in flight continue.
    pub(crate) fn set_addresses(&self, addresses: &[String]) {
        let mut nodes = self.nodes.write();
        let entry = |address: &String| match nodes.position(address) {
            Some(position) => Some((nodes.list.get(position)?.clone(), Some(position))),
            None => Some((self.connect(address)?, None)),
        };
        let (list, previous): (Vec<_>, Vec<_>) = addresses.iter().filter_map(entry).unzip();
        if !list.is_empty() {
            nodes.list = list;
            nodes.preference.rearrange(&previous, SystemClock::boot());
        }
    }

    /// Returns the listed node at `address`, or else a temporary one that is not added to the list.
    pub(crate) fn node(&self, address: &str) -> Option<Arc<Node>> {
        let nodes = self.nodes.read();
        let listed = nodes.list.iter().find(|node| node.address == address);
        let node = listed.cloned().or_else(|| self.connect(address))?;
        node.is_used.store(true, Ordering::Relaxed);
        Some(node)
    }

    /// Sends later calls to `address`, if it is in the list.
    pub(crate) fn prefer(&self, address: &str) {
        let mut nodes = self.nodes.write();
        if let Some(position) = nodes.position(address) {
            nodes.preference.prefer(position);
        }
    }

    /// Closes the connections to nodes that are no longer preferred, once their calls have ended.
    pub(crate) fn disconnect_unused(&self) {
        let mut nodes = self.nodes.write();
        let preferred = nodes.preference.position();
        for (position, node) in nodes.list.iter_mut().enumerate() {
            if position != preferred
                && node.is_used.load(Ordering::Relaxed)
                && let Some(unconnected) = self.connect(&node.address)
            {
                *node = unconnected;
            }
        }
    }

    /// Makes one mint attempt at `node`, with the client's newest consistency token.
    pub(crate) async fn mint_at(
        &self,
        node: &Node,
        request: v1::MintRequest,
        trace: Traceparent,
        try_timeout: Duration,
    ) -> Result<v1::MintResponse, Status> {
        let request = with_limits(request);
        if !request.min_revision.is_empty() {
            return node.lane.mint_unary(request, trace).await;
        }
        // A mint on a stream costs an overloaded node less than a unary call.
        let needs_stream = self.mint_limit.is_lowered();
        let mint = |request| {
            let attempt = node.lane.mint(request, trace.clone(), needs_stream);
            self.mint_limit.observe(try_timeout, attempt)
        };
        let (with_state, is_added) = self.seen.add_to_mint(request.clone());
        match mint(with_state).await {
            // The SDK, not the caller, added a consistency token from another cluster. Retry
            // without it.
            Err(status) if is_added && self.forget_other_cluster(&status) => mint(request).await,
            answer => answer,
        }
    }

    /// Records a mint response's consistency token, and prefers another node if this node's signing
    /// key is too new for cached JWKS.
    pub(crate) fn minted(&self, node: &Node, response: &v1::MintResponse) {
        self.seen.record(&response.consistency_token);
        if response.settling {
            self.record_problem(node, Problem::Settling, SystemClock::boot());
        }
    }

    /// Discards the stored consistency token if a stream's refusal says that it belongs to another
    /// cluster.
    pub(crate) fn check_refusal(&self, refusal: Refusal) -> Refusal {
        if is_other_cluster_id(&refusal.reason) {
            self.seen.forget();
        }
        refusal
    }

    /// Discards the stored consistency token if a call was refused because the token is from
    /// another cluster, as after a restore. Returns true if the call can be retried without it.
    pub(crate) fn forget_other_cluster(&self, status: &Status) -> bool {
        let other = reason_of(status).is_some_and(|reason| is_other_cluster_id(&reason));
        other && self.seen.forget()
    }
}

/// How old a connection must be before a failure replaces it. The age doubles from 1 to 32 seconds
/// while reconnecting does not help, so that clients do not flood a failing cluster with handshakes.
fn min_age_to_reconnect(reconnects: u32) -> Duration {
    Duration::from_secs(1 << (reconnects.clamp(1, 6) - 1))
}

/// The distinct `host:port` of these addresses, in their order.
pub(crate) fn normalized(addresses: &[String]) -> Result<Vec<String>, InvalidEndpoint> {
    let mut distinct = Vec::new();
    for address in addresses {
        let address = host_and_port(address)?.to_owned();
        if !distinct.contains(&address) {
            distinct.push(address);
        }
    }
    Ok(distinct)
}

/// The `host:port` of an address that is given as such, or as the URL of a node.
fn host_and_port(address: &str) -> Result<&str, InvalidEndpoint> {
    let invalid = |why: &str| InvalidEndpoint::Address(address.to_owned(), why.to_owned());
    let trimmed = address.trim();
    let (scheme, rest) = trimmed.split_once("://").unwrap_or(("https", trimmed));
    if !scheme.eq_ignore_ascii_case("https") {
        return Err(invalid("the scheme must be `https`"));
    }
    match rest.split_once(['/', '?', '#']) {
        Some((rest, "")) => Ok(rest),
        Some(_) => Err(invalid("the endpoint must not have a path")),
        None => Ok(rest),
    }
}

fn is_other_cluster_id(reason: &str) -> bool {
    matches!(reason, reasons::OTHER_LINEAGE | reasons::REVISION_UNKNOWN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reconnects_back_off_and_spare_a_connection_that_is_newer_than_the_attempt() {
        let root = crate::Identity::generate().unwrap().certificate_pem();
        let endpoints = Endpoints::new(&["balancer:7411".to_owned()], &root, &None).unwrap();
        let ago = |seconds| SystemClock::boot().minus(Duration::from_secs(seconds));
        let is_replaced = |connection_age, attempt_age| {
            let node = endpoints.preferred().unwrap();
            *node.connected_at.lock() = Some(ago(connection_age));
            endpoints.reconnect_if_only(&node, ago(attempt_age));
            !Arc::ptr_eq(&node, &endpoints.preferred().unwrap())
        };
        assert!(!is_replaced(2, 3));
        assert!((0..6).all(|_| is_replaced(32, 0)));
        assert!(!is_replaced(16, 0));
        endpoints.record_success();
        assert!(is_replaced(1, 0));
    }

    #[test]
    fn an_endpoint_may_be_a_host_and_port_or_a_url() {
        for same in [
            "n1.example:7411",
            "https://n1.example:7411",
            "https://n1.example:7411/",
            " HTTPS://n1.example:7411/\n",
        ] {
            assert_eq!(host_and_port(same).unwrap(), "n1.example:7411", "{same:?}");
        }
        assert_eq!(host_and_port("https://[::1]:7411/").unwrap(), "[::1]:7411");
        for bad in ["http://n1.example:7411", "https://n1.example:7411/v1"] {
            let refused = host_and_port(bad).unwrap_err().to_string();
            assert!(refused.contains(bad), "{refused}");
        }
    }
}
