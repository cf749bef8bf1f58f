//! Connections to peers: opened when first used, pinned to the key in the peer's record, shared by
//! all callers, and opened again after a loss.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use chancery_credential::NodeNumber;
use chancery_wire::peer::{IntroduceRequest, peer_service_client::PeerServiceClient};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio::runtime::Handle;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};

use super::{
    dismissal::{ObservedStream, RemovalReports},
    limits::{BULK_PING_LIMIT, HANDSHAKE_LIMIT, MAX_MESSAGE_BYTES, STREAM_WINDOW},
    tls::PeerIdentity,
    transport::Transport,
};
use crate::peer_record::PeerRecord;

/// How long a connection attempt waits for the first DNS lookup of a peer's name. A slower lookup
/// continues in the background.
const LOOKUP_LIMIT: Duration = Duration::from_millis(250);
/// The time limit for TCP's handshake at one address, which takes one round trip. A peer that takes
/// longer counts as unreachable.
const CONNECT_LIMIT: Duration = Duration::from_millis(1_500);
/// The interval between HTTP/2 pings. A connection without bulk data closes if a ping gets no reply
/// within `KEEPALIVE_LIMIT`, so that no request waits long for a frozen peer.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE_LIMIT: Duration = Duration::from_secs(2);
/// A server name, which rustls requires. It is neither sent (as SNI) nor compared.
const ANY_NAME: &str = "peer.chancery.invalid";

/// The kinds of traffic, each on a connection of its own, so that a snapshot or a full batch of
/// entries never delays a heartbeat or a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lane {
    /// Replication of log entries.
    Entries,
    /// Heartbeats, votes, read leases and urgent forwarded commands.
    Control,
    /// Non-urgent forwarded commands.
    Changes,
    /// Snapshots.
    Snapshots,
    /// Long-running requests that wait until a change is enforced.
    Enforcer,
    /// Messages of other crates (`messaging`), of which there can be many.
    Messages,
}

impl Lane {
    const fn keepalive_limit(self) -> Duration {
        match self {
            Self::Entries | Self::Snapshots => BULK_PING_LIMIT,
            Self::Control | Self::Changes | Self::Enforcer | Self::Messages => KEEPALIVE_LIMIT,
        }
    }

    /// Whether this kind of traffic falls back to the control connection while its own connection
    /// cannot be opened.
    ///
    /// This matters when a firewall blocks new connections but keeps open ones. Nodes then keep
    /// serving, because they still get read leases over the control connection. So commands, and
    /// the waits for their enforcement, must reach the leader too.
    const fn falls_back(self) -> bool {
        matches!(self, Self::Changes | Self::Enforcer)
    }
}

/// A client for one peer over one lane. Cheap to clone.
pub(crate) type PeerClient = PeerServiceClient<Channel>;

/// The connection to one peer for one kind of traffic (`Lane`).
struct Link {
    record: PeerRecord,
    client: PeerClient,
    attempts: Arc<Attempts>,
}

/// The state of a link's attempts to connect.
#[derive(Default)]
struct Attempts {
    /// Whether the last attempt has failed, or has not finished.
    is_unconnected: AtomicBool,
    is_retrying: AtomicBool,
}

impl Link {
    /// Starts a connection attempt in the background, unless one is already running.
    fn retry(&self) {
        if self.attempts.is_retrying.swap(true, Ordering::Relaxed) {
            return;
        }
        let (mut client, attempts) = (self.client.clone(), self.attempts.clone());
        tokio::spawn(async move {
            // A gRPC channel connects lazily, so send a request to make it connect. The response
            // does not matter.
            let _ = client.introduce(IntroduceRequest::default()).await;
            attempts.is_retrying.store(false, Ordering::Relaxed);
        });
    }
}

/// All connections of this node to its peers.
pub(crate) struct Dialer {
    identity: PeerIdentity,
    transport: Arc<dyn Transport>,
    /// Raft's runtime, which drives every connection.
    runtime: Handle,
    open: Mutex<BTreeMap<(NodeNumber, Lane), Link>>,
    removal_reports: RemovalReports,
}

impl Dialer {
    /// Creates a dialer. Call this on Raft's Tokio runtime, because the current runtime will drive
    /// every connection.
    pub(crate) fn new(identity: PeerIdentity, transport: Arc<dyn Transport>) -> Self {
        Self {
            identity,
            transport,
            runtime: Handle::current(),
            open: Mutex::new(BTreeMap::new()),
            removal_reports: RemovalReports::default(),
        }
    }

    /// The peers that ended this node's handshakes because it was removed.
    pub(crate) const fn removal_reports(&self) -> &RemovalReports {
        &self.removal_reports
    }

    /// Drops the connection to `number` over `lane`. The next request opens another one, whose
    /// handshake shows whether this node was removed.
    pub(crate) fn disconnect(&self, number: NodeNumber, lane: Lane) {
        self.open.lock().remove(&(number, lane));
    }

    /// Keeps only the connections to nodes for which `keep` is true.
    pub(crate) fn retain(&self, keep: impl Fn(&NodeNumber) -> bool) {
        self.open.lock().retain(|(node, _), _| keep(node));
    }

    /// The connection to `number` over `lane`; a new one if the peer's record has changed.
    ///
    /// # Errors
    /// The address or the key in the record is invalid.
    pub(crate) fn client(
        &self,
        number: NodeNumber,
        record: &PeerRecord,
        lane: Lane,
    ) -> Result<PeerClient, UnusableRecord> {
        let mut open = self.open.lock();
        if let Some(link) = open.get(&(number, lane))
            && link.record == *record
        {
            if lane.falls_back() && link.attempts.is_unconnected.load(Ordering::Relaxed) {
                link.retry();
                drop(open);
                return self.client(number, record, Lane::Control);
            }
            return Ok(link.client.clone());
        }
        let attempts = Arc::<Attempts>::default();
        let client = self.connect(number, record, lane, attempts.clone())?;
        let link = Link {
            record: record.clone(),
            client: client.clone(),
            attempts,
        };
        open.insert((number, lane), link);
        Ok(client)
    }

    fn connect(
        &self,
        number: NodeNumber,
        record: &PeerRecord,
        lane: Lane,
        attempts: Arc<Attempts>,
    ) -> Result<PeerClient, UnusableRecord> {
        let unusable = |reason: String| UnusableRecord { number, reason };
        let tls = self
            .identity
            .client_config(&record.peer_public_key)
            .map_err(|error| unusable(error.to_string()))?;
        let name = ServerName::try_from(ANY_NAME).map_err(|error| unusable(error.to_string()))?;
        let connector = TlsConnector::from(Arc::new(tls));
        let transport = self.transport.clone();
        let address: Arc<str> = Arc::from(record.peer_address.as_str());
        let removal_reports = self.removal_reports.clone();
        let dial = tower::service_fn(move |_: Uri| {
            let (connector, transport) = (connector.clone(), transport.clone());
            let (address, name) = (address.clone(), name.clone());
            let (removal_reports, attempts) = (removal_reports.clone(), attempts.clone());
            async move {
                let (transport, connector) = (&transport, &connector);
                let (name, reports) = (&name, &removal_reports);
                let attempt = |address: String| async move {
                    let dialing = tokio::time::timeout(CONNECT_LIMIT, transport.dial(&address));
                    let connection = dialing.await??;
                    let connected = connector.connect(name.clone(), connection).await;
                    connected.inspect_err(|error| reports.observe(number, error))
                };
                // Mark the link as unconnected before dialing, instead of after a failure. If the
                // request is cancelled, this future is not polled again, and could not record the
                // failure.
                attempts.is_unconnected.store(true, Ordering::Relaxed);
                let addresses = transport.resolve(&address, LOOKUP_LIMIT).await?;
                let limit = CONNECT_LIMIT + HANDSHAKE_LIMIT;
                let stream = chancery_dial::race(addresses, limit, attempt).await?;
                attempts.is_unconnected.store(false, Ordering::Relaxed);
                io::Result::Ok(TokioIo::new(ObservedStream {
                    stream,
                    peer: number,
                    removal_reports,
                }))
            }
        });
        let endpoint = Endpoint::from_shared(format!("http://{}", record.peer_address))
            .map_err(|error| unusable(error.to_string()))?
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(lane.keepalive_limit())
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(STREAM_WINDOW);
        // Create the channel on Raft's runtime, because its background tasks stay on the runtime
        // that creates it. If that were the API's runtime, messages to this peer would have to wait
        // behind queued mint requests.
        let _entered = self.runtime.enter();
        Ok(
            PeerServiceClient::new(endpoint.connect_with_connector_lazy(dial))
                .max_decoding_message_size(MAX_MESSAGE_BYTES)
                .max_encoding_message_size(MAX_MESSAGE_BYTES),
        )
    }
}

/// A peer's record cannot be used to reach it.
#[derive(Debug, thiserror::Error)]
#[error("the peer address or key of node {number} cannot be used ({reason}): correct it")]
pub(crate) struct UnusableRecord {
    number: NodeNumber,
    reason: String,
}
