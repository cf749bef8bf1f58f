//! Sends and receives Raft's traffic between nodes: log entries, heartbeats, votes and snapshots.

pub(crate) mod acceptances;
pub(crate) mod network;
pub(crate) mod receive_appends;
pub(crate) mod receive_snapshot;
mod reused_stream;
mod send_snapshot;
