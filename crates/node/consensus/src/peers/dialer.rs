//! Connections to peers: opened when first used, pinned to the key in the peer's record, shared by
//! all callers, and opened again after a loss.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use chancery_credential::NodeNumber;
use chancery_wire::peer::peer_service_client::PeerServiceClient;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};

use super::{
    dismissal::{ObservedStream, RemovalReports},
    limits::{MAX_MESSAGE_BYTES, STREAM_WINDOW},
    tls::PeerIdentity,
    transport::Transport,
};
use crate::peer_record::PeerRecord;

/// How long a connection waits for the first lookup of a peer's name, which then continues.
const LOOKUP_LIMIT: Duration = Duration::from_millis(250);
/// The time limit for TCP and TLS at one address. A peer that takes longer counts as unreachable.
const CONNECT_LIMIT: Duration = Duration::from_millis(750);
/// The interval between HTTP/2 pings. A connection closes if a ping gets no reply within
/// `KEEPALIVE_LIMIT`, so that reconnecting after a partition does not wait for TCP's backoff.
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

/// A client for one peer over one lane. Cheap to clone.
pub(crate) type PeerClient = PeerServiceClient<Channel>;

/// All connections of this node to its peers.
pub(crate) struct Dialer {
    identity: PeerIdentity,
    transport: Arc<dyn Transport>,
    open: Mutex<BTreeMap<(NodeNumber, Lane), (PeerRecord, PeerClient)>>,
    removal_reports: RemovalReports,
}

impl Dialer {
    pub(crate) fn new(identity: PeerIdentity, transport: Arc<dyn Transport>) -> Self {
        Self {
            identity,
            transport,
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
        if let Some((known, client)) = open.get(&(number, lane))
            && known == record
        {
            return Ok(client.clone());
        }
        let client = self.connect(number, record)?;
        open.insert((number, lane), (record.clone(), client.clone()));
        Ok(client)
    }

    fn connect(
        &self,
        number: NodeNumber,
        record: &PeerRecord,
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
            let removal_reports = removal_reports.clone();
            async move {
                let (transport, connector) = (&transport, &connector);
                let (name, reports) = (&name, &removal_reports);
                let attempt = |address: String| async move {
                    let connection = transport.dial(&address).await?;
                    let connected = connector.connect(name.clone(), connection).await;
                    connected.inspect_err(|error| reports.observe(number, error))
                };
                let addresses = transport.resolve(&address, LOOKUP_LIMIT).await?;
                let stream = chancery_dial::race(addresses, CONNECT_LIMIT, attempt).await?;
                std::io::Result::Ok(TokioIo::new(ObservedStream {
                    stream,
                    peer: number,
                    removal_reports,
                }))
            }
        });
        let endpoint = Endpoint::from_shared(format!("http://{}", record.peer_address))
            .map_err(|error| unusable(error.to_string()))?
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_LIMIT)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(STREAM_WINDOW);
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
