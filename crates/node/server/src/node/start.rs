//! The start of a node: its process number, its consensus, and, once on the first node, the
//! creation of the cluster.

use std::{sync::Arc, time::Duration};

use chancery_admission::InstalledNode;
use chancery_authority::{Inequality, Settings};
use chancery_consensus::{
    Clocks, Compaction, Consensus, Entropy, HistoryBounds, InitialPeers, Options, PeerHandlers,
    PeerIdentity, PeerRecord, SystemClocks, TcpTransport, Timing,
};
use chancery_machine::SystemClock;
use chancery_server_activity::AgentsActivity;
use chancery_server_api::{ForwardedRequests, HandoverRequests, LocalCalls, Previews};
use chancery_server_minting::{
    shared_key::Keyring, signing_keys::SeedSource, status_lists::StatusLists, tokens::SingleUse,
};
use chancery_server_replica::feed::{recent::Recent, subscriptions::Subscriptions};
use chancery_wire::{
    peer::{
        FindCallsRequest, GetHandoversRequest, ListLogFilesRequest, ReadCallsRequest,
        ReadLogFileRequest, ReadSpendingRequest, StoreCallsRequest, TailLogRequest,
    },
    reasons,
};
use tokio::runtime::Runtime;
use tracing::{error, info};

use crate::{config::Config, node::serve_error::ServeError};

/// How many steps of the log the tasks that follow it in this process may be behind, before
/// they have to read the state instead: several batches. Watchers read from `recent`.
const EVENT_CAPACITY: usize = 1_024;
/// How long the first node waits for the creation of the cluster.
const BOOTSTRAP_WAIT: Duration = Duration::from_secs(30);

/// The system's entropy.
#[derive(Debug, Clone, Copy)]
struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn draw(&self) -> std::io::Result<[u8; 32]> {
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes)?;
        Ok(bytes)
    }
}

/// A number that distinguishes this process from every other of this node.
pub(crate) fn draw_process() -> Result<u64, ServeError> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).map_err(|error| ServeError::System {
        what: "entropy",
        source: error.into(),
    })?;
    Ok(u64::from_be_bytes(bytes))
}

/// Draws the seeds of signing keys from the system's entropy.
pub(crate) fn seeds() -> SeedSource {
    Arc::new(|seed| Ok(getrandom::fill(seed)?))
}

/// The components that are created before consensus starts, because they consume applied entries or
/// answer peers.
pub(crate) struct Followers {
    pub(crate) recent: Arc<Recent>,
    pub(crate) subscriptions: Arc<Subscriptions>,
    /// The single-use tokens of this process, which peers also redeem here.
    pub(crate) single_use: Arc<SingleUse<SystemClock>>,
    /// The status lists of this node's tokens, which peers also fetch.
    pub(crate) status_lists: Arc<StatusLists>,
    pub(crate) activity: Arc<AgentsActivity>,
    /// The shared signing keys, which peers also fetch here.
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) forwarded: Arc<ForwardedRequests>,
    pub(crate) calls: Arc<LocalCalls>,
    pub(crate) handover_requests: Arc<HandoverRequests>,
    pub(crate) previews: Arc<Previews>,
}

/// Starts consensus on Raft's runtime. On the first node's first start, also creates the cluster.
pub(crate) async fn consensus(
    config: &Config,
    installed: &InstalledNode,
    process: u64,
    raft: &Runtime,
    followers: &Followers,
) -> Result<Consensus, ServeError> {
    let options = options(config, installed, process, raft, followers).await?;
    let consensus = raft
        .spawn(Consensus::start(options))
        .await
        .map_err(|error| ServeError::Fatal(error.to_string()))??;
    if let Err(error) = bootstrap(installed, &consensus).await {
        consensus.shutdown().await;
        return Err(error);
    }
    if let Some(settings) = consensus.directory().settings() {
        log_broken_rules(&settings);
    }
    Ok(consensus)
}

/// The rules of this build that the stored settings break, because another build allowed it.
/// Settings that this build has changed never break any.
pub(crate) fn broken_rules(settings: &Settings) -> Vec<Inequality> {
    let mut rules = settings.rules();
    rules.retain(|rule| !rule.holds);
    rules
}

/// Logs each rule that the stored settings violate. The node still starts, or an upgrade to a
/// stricter build would take the cluster down.
fn log_broken_rules(settings: &Settings) {
    for rule in broken_rules(settings) {
        error!(
            setting = rule.setting, %rule,
            "this release considers the cluster's settings invalid, but they remain in effect: see \
             `chancery settings explain`, and change them with `chancery settings set`"
        );
    }
}

async fn options(
    config: &Config,
    installed: &InstalledNode,
    process: u64,
    raft: &Runtime,
    followers: &Followers,
) -> Result<Options, ServeError> {
    let address = config.peer_listen;
    let transport = raft
        .spawn(async move { TcpTransport::bind(&address.to_string()).await })
        .await
        .map_err(|error| ServeError::Fatal(error.to_string()))?
        .map_err(|source| ServeError::Listen {
            key: "peer_listen",
            address,
            source,
        })?;
    Ok(Options {
        identity: installed.join_bundle().identity(),
        directory: installed.data_directory(),
        process,
        peer: peer_identity(installed)?,
        admission: admission(installed),
        transport: Arc::new(transport),
        clocks: Arc::new(SystemClocks) as Arc<dyn Clocks>,
        entropy: Arc::new(SystemEntropy),
        verifiers: followers.subscriptions.clone(),
        handlers: PeerHandlers::default()
            .with(followers.single_use.clone())
            .with(followers.status_lists.clone())
            .with(followers.keyring.clone())
            .with(followers.forwarded.clone())
            .with(followers.previews.clone())
            .with::<StoreCallsRequest>(followers.calls.clone())
            .with::<ReadCallsRequest>(followers.calls.clone())
            .with::<ReadSpendingRequest>(followers.calls.clone())
            .with::<FindCallsRequest>(followers.calls.clone())
            .with::<GetHandoversRequest>(followers.handover_requests.clone())
            .with::<ListLogFilesRequest>(followers.handover_requests.clone())
            .with::<ReadLogFileRequest>(followers.handover_requests.clone())
            .with::<TailLogRequest>(followers.handover_requests.clone())
            .with(followers.activity.clone()),
        consumers: vec![followers.recent.clone(), followers.subscriptions.clone()],
        timing: Timing::default(),
        history: HistoryBounds {
            bytes: config.history_mib << 20,
            age: Duration::from_secs(config.history_days.saturating_mul(86_400)),
        },
        compaction: compaction(config.snapshot_every),
        event_capacity: EVENT_CAPACITY,
    })
}

fn peer_identity(installed: &InstalledNode) -> Result<PeerIdentity, ServeError> {
    PeerIdentity::from_key(installed.keys().peer_for_tls()?)
        .map_err(|error| ServeError::Start(chancery_consensus::StartError::PeerKey(error)))
}

/// The peers in the node's join bundle, and the revision at which they were read.
fn admission(installed: &InstalledNode) -> InitialPeers {
    let peers = installed.join_bundle().peers.iter().map(|peer| {
        let record = PeerRecord {
            name: peer.name.clone(),
            peer_address: peer.peer_address.clone(),
            api_address: peer.api_address.clone(),
            peer_public_key: peer.public_key.spki().to_vec(),
        };
        (peer.number, record)
    });
    InitialPeers {
        peers: peers.collect(),
        as_of: installed.join_bundle().as_of,
    }
}

/// After a snapshot the log keeps a fifth of the entries between two snapshots, so that a node that
/// was down for a moment needs no snapshot.
fn compaction(snapshot_every: u64) -> Compaction {
    Compaction {
        entries_per_snapshot: snapshot_every,
        entries_kept: snapshot_every / 5,
        lag_for_snapshot: snapshot_every.saturating_mul(6) / 5,
        ..Compaction::default()
    }
}

/// Creates the cluster, on its first node. After an interruption, the next start continues
/// where this one stopped.
async fn bootstrap(installed: &InstalledNode, consensus: &Consensus) -> Result<(), ServeError> {
    let Some(bootstrap) = installed.join_bundle().bootstrap()? else {
        return Ok(());
    };
    if consensus.read_state(chancery_authority::State::is_bootstrapped) {
        return Ok(());
    }
    let request = consensus
        .new_request()
        .map_err(|source| ServeError::System {
            what: "entropy",
            source,
        })?;
    let outcome = consensus
        .bootstrap(bootstrap, request, BOOTSTRAP_WAIT)
        .await
        .map_err(|error| ServeError::Bootstrap(error.to_string()))?;
    match outcome.verdict {
        Ok(_) => {
            info!(lineage = %consensus.view().cluster_id(), "the cluster was created");
            Ok(())
        }
        // The cluster was created between the check and the proposal: the state was behind the
        // log.
        Err(rejection) if rejection.code() == reasons::ALREADY_BORN => Ok(()),
        Err(rejection) => Err(ServeError::Bootstrap(rejection.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_that_stored_settings_violate_is_reported() {
        let domain = "test.example".parse().unwrap();
        let mut settings = Settings::new(domain, "https://chancery.test.example");
        assert_eq!(broken_rules(&settings), []);
        settings.ttl_cap_s = 7_200;
        let broken = broken_rules(&settings);
        assert_eq!(broken[0].setting, "ttl_cap_s", "{broken:?}");
    }
}
