//! Connections to the other nodes: gRPC over TLS 1.3 with pinned keys on both sides.
//!
//! ```text
//!  replication, Prover, Proposer ─► Dialer ── entries ───┐
//!                                         ├── control ───┼─► TLS (pinned key) ─► peer_service
//!                                         └── snapshots ─┘         of the peer    PeerBook
//! ```

pub(crate) mod book;
pub(crate) mod copy_detection;
mod counted;
pub(crate) mod dialer;
pub(crate) mod dismissal;
pub(crate) mod introduction;
pub(crate) mod limits;
pub(crate) mod slot_pool;
pub(crate) mod tls;
pub(crate) mod transport;
pub(crate) mod voters;
