//! The principals that are connected to this node, and what each knows about the other members.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    sync::{Arc, OnceLock},
};

use chancery_authority::Evidence;
use chancery_credential::{KeyThumbprint, NodeNumber};
use chancery_revocation::BootTime;
use parking_lot::Mutex;

use super::{Callers, Connection, Identity, route::METRICS_PATH};

/// The longest `host:port`.
const MAX_AUTHORITY: usize = 259;

/// What a client that follows the membership reported when it last asked for the members.
#[derive(Debug, Clone)]
pub struct MembershipReport {
    /// When the client asked, or a stream last confirmed `version` to it.
    pub at: BootTime,
    /// The connection that asked. Several processes may share a key and an IP address.
    pub from: SocketAddr,
    /// The version of the list that the client got.
    pub version: u64,
    pub reachable: Vec<NodeNumber>,
    pub unreachable: Vec<NodeNumber>,
}

/// All connections with one key from one IP address.
#[derive(Debug, Default)]
pub struct ConnectedClient {
    /// The `host:port` to which the first HTTP/2 request was addressed.
    pub authority: OnceLock<String>,
    pub report: Mutex<Option<MembershipReport>>,
}

impl ConnectedClient {
    /// Records the `host:port` that the client first addressed. Ignores metrics scrapes, which
    /// always target one node.
    pub(crate) fn note_request(&self, uri: &http::Uri) {
        if let Some(authority) = uri.authority().map(http::uri::Authority::as_str)
            && authority.len() <= MAX_AUTHORITY
            && uri.path() != METRICS_PATH
        {
            self.authority.get_or_init(|| authority.to_owned());
        }
    }
}

type ClientKey = (KeyThumbprint, IpAddr);
/// Each client with its number of connections. The listener's limit on connections bounds the size.
pub(super) type ConnectedClients = Mutex<HashMap<ClientKey, (Arc<ConnectedClient>, usize)>>;

/// Keeps a client listed while one of its connections is open.
pub(crate) struct Listed {
    callers: Callers,
    key: ClientKey,
    pub(crate) client: Arc<ConnectedClient>,
}

impl Drop for Listed {
    fn drop(&mut self) {
        let mut clients = self.callers.0.connected.lock();
        match clients.get_mut(&self.key) {
            Some((_, connections)) if *connections > 1 => *connections -= 1,
            _ => drop(clients.remove(&self.key)),
        }
    }
}

fn key_of(connection: &Connection) -> Option<ClientKey> {
    Some((connection.account()?, connection.remote.ip().to_canonical()))
}

impl Callers {
    /// Adds a new connection's client to the connected clients until the returned guard is dropped.
    /// `None` if it presented no key.
    pub(crate) fn list(&self, connection: &Connection) -> Option<Listed> {
        let key = key_of(connection)?;
        let mut clients = self.0.connected.lock();
        let (client, connections) = clients.entry(key).or_default();
        *connections += 1;
        Some(Listed {
            callers: self.clone(),
            key,
            client: client.clone(),
        })
    }

    /// The client of an open connection, if it presented a key.
    #[must_use]
    pub fn client_of(&self, connection: &Connection) -> Option<Arc<ConnectedClient>> {
        let key = key_of(connection)?;
        let clients = self.0.connected.lock();
        clients.get(&key).map(|(client, _)| client.clone())
    }

    /// The number of connected clients.
    #[must_use]
    pub fn client_count(&self) -> usize {
        self.0.connected.lock().len()
    }

    /// Stores the report of a connection's client. Returns whether its key is registered.
    #[must_use]
    pub fn store_report(&self, connection: &Connection, report: MembershipReport) -> bool {
        let Some(key) = key_of(connection) else {
            return false;
        };
        if let Some(client) = self.client_of(connection) {
            *client.report.lock() = Some(report);
        }
        self.identity_of(key.0).is_some()
    }

    /// The connected clients whose keys are registered.
    #[must_use]
    pub fn connected(&self) -> Vec<(Identity, IpAddr, Arc<ConnectedClient>)> {
        let clients = self.0.connected.lock().clone();
        (clients.into_iter())
            .filter_map(|((key, from), (client, _))| Some((self.identity_of(key)?, from, client)))
            .collect()
    }

    fn identity_of(&self, key: KeyThumbprint) -> Option<Identity> {
        let registration = self.registry().look_up(&Evidence::RegisteredKey(key))?;
        Some(registration.identity)
    }
}
