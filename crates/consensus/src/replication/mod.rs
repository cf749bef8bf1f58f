//! What openraft sends to one peer: entries, votes, and whole snapshots, each over a connection of
//! its own.

pub(crate) mod acceptances;
pub(crate) mod network;
pub(crate) mod receive_appends;
pub(crate) mod receive_snapshot;
mod reused_stream;
mod send_snapshot;
