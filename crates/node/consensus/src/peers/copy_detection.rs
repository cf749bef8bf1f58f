//! Detects a copied data directory before the node takes part: the same node is running elsewhere,
//! or has run elsewhere since the copy was made. Two processes that vote as one node could elect
//! two leaders, and a change that only one copy has could be lost.

use std::{sync::Arc, time::Duration};

use chancery_credential::NodeNumber;
use chancery_wire::peer as pb;
use futures::{StreamExt as _, future::join_all, stream::FuturesUnordered};
use rustls::pki_types::ServerName;
use tokio_rustls::TlsConnector;

use super::{
    dialer::{Dialer, Lane},
    tls::PeerIdentity,
    transport::Transport,
};
use crate::{enforcement::Process, peer_record::PeerRecord};

/// How long a slow name server may delay startup.
const LOOKUP_LIMIT: Duration = Duration::from_secs(12);
/// The timeout for probing this node's own peer address for another process with the same key.
const ANSWER_LIMIT: Duration = Duration::from_millis(750);
/// How long peers have to report this node's last known progress. Unreachable peers delay startup
/// by this long.
const RECALL_LIMIT: Duration = Duration::from_secs(1);
/// A server name, which rustls requires. It is neither sent (as SNI) nor compared.
const ANY_NAME: &str = "peer.chancery.invalid";

/// Waits until the members' host names are resolved. Call this before probing for a second process
/// that runs as this node. With a slow name server, the probes would otherwise time out and miss
/// that process.
pub(crate) async fn resolve_members(transport: &dyn Transport, members: &[&PeerRecord]) {
    let lookups = members
        .iter()
        .map(|it| transport.resolve(&it.peer_address, LOOKUP_LIMIT));
    join_all(Vec::from_iter(lookups)).await;
}

/// Whether another process proves this node's own key at `address`, where its peers reach it.
pub(crate) async fn runs_elsewhere(
    identity: &PeerIdentity,
    transport: &dyn Transport,
    address: &str,
) -> bool {
    let (Ok(tls), Ok(name)) = (
        identity.client_config(identity.spki()),
        ServerName::try_from(ANY_NAME),
    ) else {
        return false;
    };
    let (connector, name) = (&TlsConnector::from(Arc::new(tls)), &name);
    let attempt = |address: String| async move {
        let connection = transport.dial(&address).await?;
        connector.connect(name.clone(), connection).await
    };
    let proved = async {
        let addresses = transport.resolve(address, Duration::ZERO).await?;
        chancery_dial::race(addresses, ANSWER_LIMIT, attempt).await
    };
    tokio::select! {
        biased;
        // The address reaches this process. The connection is either this probe or a peer, which
        // will retry.
        _ = transport.accept() => false,
        proved = proved => proved.is_ok(),
    }
}

/// Whether a peer has seen this node get further than the process `own` and its last log entry
/// `last`, which means that the data directory is an outdated copy.
pub(crate) async fn has_run_elsewhere(
    peers: impl Iterator<Item = (NodeNumber, PeerRecord)>,
    dialer: &Dialer,
    node: NodeNumber,
    own: Process,
    last: u64,
) -> bool {
    // A peer that does not answer is no evidence: a node must start while its peers are down.
    let recall = async |(peer, record): (NodeNumber, PeerRecord)| {
        let mut client = dialer.client(peer, &record, Lane::Control).ok()?;
        let request = pb::RecallRequest { from: node.0 };
        let recalled = client.recall(request).await.ok()?.into_inner();
        let known = recalled.process.map(Process::from);
        // A node that was admitted again began with an empty directory.
        let is_same = known.is_none_or(|known| known.incarnation == own.incarnation);
        let is_later = known.is_some_and(|known| known.start >= own.start);
        (is_same && (is_later || recalled.held > last)).then_some(())
    };
    let mut asking: FuturesUnordered<_> = peers.map(recall).collect();
    let found = async {
        while let Some(answer) = asking.next().await {
            if answer.is_some() {
                return true;
            }
        }
        false
    };
    tokio::time::timeout(RECALL_LIMIT, found)
        .await
        .unwrap_or(false)
}
