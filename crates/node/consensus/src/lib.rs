//! One node's part in the replicated log: a command can be proposed on any node, and every node
//! applies all commands in the same order, durably. This is the only crate that uses openraft.
//!
//! It never validates a credential, serves a client or reads a clock of its own.
//!
//! ```text
//!            propose ─► leader ─► log ─► quorum ─┐
//!  server ◄─────────────── answer ◄─ published ◄─ applied ◄─ flushed here
//!     ▲                              │ directory, consumers, view, then the revision
//!     └── view: fresh as of t0 ◄─────┴── lease: read index of the leader, each tick
//! ```
//!
//! - [`Consensus`]: start, propose, read, prove, membership, shutdown;
//! - `raft`, `command`, `reply`, `peer_record`: the types that openraft is used with;
//! - `codec`: everything that is stored or sent, as `chancery.log.v1`;
//! - `log_store`, `state_machine`, `published`: the log, the state, and the order
//!   in which readers see it;
//! - `peers`, `replication`, `peer_service`: connections with pinned keys, what Raft sends over
//!   them, and what a node answers;
//! - `election_backoff`: elections on slow disks;
//! - `history`: the audit log of every command, with its caller and its outcome;
//! - `transparency_log`: the Merkle tree over the heads of the nodes' issuance logs;
//! - `comparison`: whether the nodes' states are the same;
//! - `enforcement`: when a change is enforced on every node;
//! - `precedence`, `disk_space`: suspensions and revocations go before other commands, and get the
//!   last free disk space;
//! - `messaging`: requests between members that do not go through the log;
//! - `export`, `restoration`: backups, and restoring one under a new cluster ID;
//! - `migration`: the data of releases before the previous one;
//! - `freshness`, `skew`, `propose`, `precheck`, `membership`, `bootstrap`, `status`.

#![forbid(unsafe_code)]

mod bootstrap;
mod clock;
mod codec;
mod command;
mod comparison;
mod consensus;
mod consumer;
mod disk_space;
mod disk_work;
mod election_backoff;
mod enforcement;
mod error;
mod events;
mod export;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
#[allow(clippy::unwrap_used)]
pub mod fuzz_targets;
mod gateway_versions;
mod heartbeats;
mod history;
mod leadership;
mod log_store;
mod membership;
mod messaging;
mod migration;
mod never_serialised;
mod options;
mod outcome;
mod peer_record;
mod peer_service;
mod peers;
mod precedence;
mod precheck;
#[cfg(any(test, feature = "prefill"))]
mod prefill;
mod propose;
mod published;
mod raft;
mod read_lease;
mod release;
mod renewal_pause;
mod replication;
mod reply;
mod restoration;
mod skew;
mod spans;
mod start;
mod state_machine;
mod status;
#[cfg(test)]
mod tests;
mod transfers;
mod transparency_log;
mod versions;

pub use chancery_authority::first_node_after;
pub use chancery_storage::{Row, Tally, TallyBuilder};
pub use clock::{Clocks, Entropy, SystemClocks};
pub use consensus::Consensus;
pub use consumer::Consumer;
pub use enforcement::{
    Enforcement, EnforcementState, GATEWAY_MAX_AGE_MS, NoVerifiers, VerifierLevel, Verifiers, Wait,
};
pub use error::{BootstrapError, Ended, Removed, StartError};
pub use events::{Events, Missed, Step};
pub use export::{Export, ExportHead};
pub use gateway_versions::GatewayCall;
pub use history::{ForwardPage, HistoryBounds, HistoryEntry, HistoryPage, HistoryQuery};
pub use membership::{ChangeError, Departure, MembershipChange, Progress};
pub use messaging::{PeerContext, PeerHandler, PeerHandlers, PeerMessage, SendError};
pub use migration::{LogPosition, Migrated, MigratedSnapshot, OlderData};
pub use options::{Compaction, DirectoryIdentity, Options, Timing};
pub use outcome::{Outcome, Proposal, ProposeError};
pub use peer_record::PeerRecord;
pub use peers::{
    book::InitialPeers,
    slot_pool::{PoolSlot, SlotPool, client_network},
    tls::PeerIdentity,
    transport::{Connection, Later, TcpTransport, Transport},
};
#[cfg(any(test, feature = "prefill"))]
pub use prefill::prefill;
pub use read_lease::Unproved;
pub use restoration::{FirstNode, Inheritance, Operators, Restoration, Restored, Survivor};
pub use status::{Member, Status};
pub use transfers::SnapshotProgress;
pub use transparency_log::TransparencyLog;
