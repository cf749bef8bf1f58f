//! The cluster as a whole: its ID, counters, version and clocks.
//!
//! A cluster starts with the bootstrap command, or with a `restore`. `wall_clock` explains how log
//! time and wall clock time relate.

mod bootstrap_transitions;
mod migration;
pub(crate) mod restore;
mod version_transitions;
pub(crate) mod wall_clock;

use chancery_credential::{ClusterId, Revision};

/// The cluster ID and the cluster-wide counters.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct MetaRecord {
    /// The cluster ID, set when the cluster is created or restored.
    pub cluster_id: ClusterId,
    /// The next signing key's number. Greater than every number assigned.
    pub next_signing_key: u32,
    /// The next node's number. Greater than every number assigned.
    pub next_node: u64,
    /// The garbage-collection horizon: tokens with an earlier `rev` are refused. It only rises, and
    /// never exceeds `view_revision`, so new tokens are accepted.
    pub gc_horizon: Revision,
    /// The last revision that changed the revocation view, other than its time. Never after the
    /// applied revision.
    pub view_revision: Revision,
    /// The last revision under this cluster ID that removed a gateway.
    pub gateway_removed_at: Option<Revision>,
}

/// The cluster version: which kinds of commands and rows every node knows. Without this record it
/// is 1.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct VersionRecord {
    /// The cluster version, at most [`CLUSTER_VERSION`](crate::CLUSTER_VERSION).
    pub number: u32,
    /// The revision that set the version. Never after the applied revision.
    pub raised_at: Revision,
}

/// The offset between log time and the cluster wall clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WallClockRecord {
    /// Log time minus the cluster wall clock, in milliseconds.
    pub ahead_ms: i64,
    /// The recent previous offsets, in the order in which they ended.
    pub previous: Box<[PreviousClockOffset]>,
    /// The revision at which the cluster wall clock last went back so far that consumers have to
    /// discard the time that they were sent before; 0: never. Never after the applied revision.
    pub back_at: Revision,
}

/// An offset that the cluster wall clock had.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct PreviousClockOffset {
    /// Log time minus the cluster wall clock, in milliseconds.
    pub ahead_ms: i64,
    /// The log time at which this offset was replaced, in milliseconds.
    pub until_ms: u64,
}

/// How far the log has been applied, and the time.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq)]
pub struct ClockRecord {
    /// The last entry applied.
    pub applied: Revision,
    /// Log time: the latest leader timestamp applied, in milliseconds since the Unix epoch.
    pub log_time_ms: u64,
    /// The wall clock time that consumers were last sent, in seconds since the Unix epoch.
    pub announced_time_s: u64,
}
