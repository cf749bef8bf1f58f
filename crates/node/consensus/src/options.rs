//! The options that a node's consensus is started with.

use std::{path::PathBuf, sync::Arc, time::Duration};

use chancery_credential::{ClusterId, NodeNumber};
use chancery_storage::{DataDirectory, Marker};
use openraft::{Config, SnapshotPolicy};

use crate::{
    clock::{Clocks, Entropy},
    consumer::Consumer,
    enforcement::Verifiers,
    error::StartError,
    history::HistoryBounds,
    messaging::PeerHandlers,
    peers::{book::InitialPeers, tls::PeerIdentity, transport::Transport},
};

/// The node that a data directory belongs to. This is stored in the directory, and only that node
/// opens it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectoryIdentity {
    /// The cluster ID.
    pub cluster_id: ClusterId,
    /// The number that the node got when it was admitted. Numbers are never reused.
    pub node: NodeNumber,
    /// Raised each time the node starts again with an empty directory.
    pub incarnation: u64,
}

impl DirectoryIdentity {
    pub(crate) fn marker(&self) -> Marker {
        let mut cluster = [0; 16];
        let (generation, random) = cluster.split_at_mut(8);
        generation.copy_from_slice(&self.cluster_id.generation.to_be_bytes());
        random.copy_from_slice(&self.cluster_id.random.to_be_bytes());
        Marker {
            cluster,
            node: self.node.0,
            incarnation: self.incarnation,
        }
    }

    /// Creates an empty data directory, once, when the node is admitted.
    ///
    /// # Errors
    /// There is a data directory already, or it cannot be created.
    pub fn create_directory(&self, path: &std::path::Path) -> Result<(), StartError> {
        DataDirectory::create(path, &self.marker())?;
        Ok(())
    }

    /// The node that the directory at `path` belongs to; `None` if it is no data directory.
    ///
    /// # Errors
    /// The marker is there and cannot be read.
    pub fn of_directory(path: &std::path::Path) -> Result<Option<Self>, StartError> {
        let Some(marker) = DataDirectory::marker_at(path)? else {
            return Ok(None);
        };
        let (generation, random) = marker.cluster.split_at(8);
        let number = |bytes: &[u8]| {
            bytes
                .iter()
                .fold(0_u64, |number, byte| (number << 8) | u64::from(*byte))
        };
        Ok(Some(Self {
            cluster_id: ClusterId {
                generation: number(generation),
                random: number(random),
            },
            node: NodeNumber(marker.node),
            incarnation: marker.incarnation,
        }))
    }
}

/// Initial Raft timing. Replicated settings override the heartbeat and the tick immediately, and
/// the election timeouts after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The interval of a leader's heartbeats.
    pub heartbeat_ms: u64,
    /// The lower bound of the election timeout.
    pub election_min_ms: u64,
    /// The upper bound of the election timeout.
    pub election_max_ms: u64,
    /// The interval at which this node requests read leases.
    pub tick_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat_ms: 60,
            election_min_ms: 300,
            election_max_ms: 500,
            tick_ms: 50,
        }
    }
}

/// When snapshots are taken and the log is purged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// A snapshot is taken after this many entries since the last one.
    pub entries_per_snapshot: u64,
    /// Entries kept from before a snapshot, so that a node that was down for a moment needs no
    /// snapshot.
    pub entries_kept: u64,
    /// The fewest entries that are purged at once.
    pub min_entries_purged: u64,
    /// A node that is more entries behind than this gets a snapshot instead of entries.
    pub lag_for_snapshot: u64,
}

impl Default for Compaction {
    fn default() -> Self {
        Self {
            entries_per_snapshot: 50_000,
            entries_kept: 10_000,
            min_entries_purged: 1_024,
            lag_for_snapshot: 60_000,
        }
    }
}

/// All that a node's consensus needs from its caller. It creates no threads and no runtime, but
/// runs on the runtime that [`Consensus::start`](crate::Consensus::start) is called on.
pub struct Options {
    /// Which node of which cluster this is. It must match the data directory.
    pub identity: DirectoryIdentity,
    /// The data directory, created by [`DirectoryIdentity::create_directory`].
    pub directory: PathBuf,
    /// A random number, drawn when this process started.
    pub process: u64,
    /// The key that peers have pinned.
    pub peer: PeerIdentity,
    /// The operator-supplied peers that this node trusts when it joins the cluster.
    pub admission: InitialPeers,
    /// The listener for peers, and the connections to them.
    pub transport: Arc<dyn Transport>,
    /// The clocks of this machine.
    pub clocks: Arc<dyn Clocks>,
    /// The source of the random bytes in stamps.
    pub entropy: Arc<dyn Entropy>,
    /// The verifiers that rely on this node's answers.
    pub verifiers: Arc<dyn Verifiers>,
    /// The handlers for messages from peers.
    pub handlers: PeerHandlers,
    /// Read models that are updated with each change, after the directory and before the revision
    /// is published.
    pub consumers: Vec<Arc<dyn Consumer>>,
    /// Raft's timing until the replicated settings are known.
    pub timing: Timing,
    /// How much of the audit log is kept.
    pub history: HistoryBounds,
    /// Snapshots and the length of the log.
    pub compaction: Compaction,
    /// How many events a slow subscriber may fall behind before it misses some.
    pub event_capacity: usize,
}

/// openraft's configuration, checked for the settings that this crate relies on.
///
/// # Errors
/// The times contradict each other.
pub(crate) fn raft_config(
    cluster_id: ClusterId,
    timing: Timing,
    compaction: Compaction,
) -> Result<Config, StartError> {
    let Timing {
        election_min_ms,
        election_max_ms,
        ..
    } = timing;
    let config = Config {
        cluster_name: cluster_id.to_string(),
        // openraft also uses this as its response timeout, so it is set high. The `heartbeats`
        // module sends the heartbeats in between.
        heartbeat_interval: election_min_ms / 4 * 3,
        election_timeout_min: election_min_ms,
        election_timeout_max: election_max_ms,
        enable_pre_vote: Some(true),
        enable_leader_restore: Some(false),
        quorum_loss_probe_interval: Some(election_max_ms.saturating_mul(2).max(1_000)),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(compaction.entries_per_snapshot),
        replication_lag_threshold: compaction.lag_for_snapshot,
        max_in_snapshot_log_to_keep: compaction.entries_kept,
        purge_batch_size: compaction.min_entries_purged,
        max_payload_entries: 512,
        // A voter whose disk was rolled back violates the assumptions in SECURITY.md. Release
        // builds tolerate that: otherwise the leader would send the voter nothing usable, and could
        // not commit while another voter is down. Debug builds do not, so that tests notice.
        allow_log_reversion: Some(!cfg!(debug_assertions)),
        ..Config::default()
    }
    .validate()
    .map_err(|error| StartError::Timing(error.to_string()))?;
    // Without these settings a restarted leader could lead on in its old term without an election,
    // although the leases of that term rely on no other node having led.
    if config.enable_leader_restore == Some(false) && config.enable_pre_vote == Some(true) {
        Ok(config)
    } else {
        Err(StartError::Timing(
            "Raft's configuration does not meet Chancery's safety requirements".into(),
        ))
    }
}

/// The read lease renewal interval that is used until the replicated settings are known.
pub(crate) fn default_tick(timing: Timing) -> Duration {
    Duration::from_millis(timing.tick_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_raft_config_disables_leader_restore_and_enables_pre_vote() {
        let config = raft_config(
            ClusterId::default(),
            Timing::default(),
            Compaction::default(),
        )
        .unwrap();
        assert_eq!(config.enable_leader_restore, Some(false));
        assert_eq!(config.enable_pre_vote, Some(true));
        assert_eq!(config.quorum_loss_probe_interval, Some(1_000));
    }

    #[test]
    fn the_cluster_id_is_read_back_from_the_directory_marker() {
        let cluster_id = ClusterId {
            generation: 3,
            random: u64::MAX - 5,
        };
        let identity = DirectoryIdentity {
            cluster_id,
            node: NodeNumber(7),
            incarnation: 2,
        };
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("data");
        assert_eq!(DirectoryIdentity::of_directory(&path).unwrap(), None);
        identity.create_directory(&path).unwrap();
        assert_eq!(
            DirectoryIdentity::of_directory(&path).unwrap(),
            Some(identity)
        );
    }
}
