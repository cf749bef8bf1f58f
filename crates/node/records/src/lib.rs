//! The issuance log: the subject, actors, owners and audience of every token. Each mint leaves a
//! record in this node's own files, which are hash-chained, within 100 ms.
//!
//! ```text
//! minter ─► Recorder (a bounded queue per thread, no lock, no syscall)
//!               └─► writer, a thread of its own ─► segment files, DIR/records
//!                        ├─► syncer, another                 │
//!                        └─► closing: rolls up closed segments, and compresses them
//!                                            verify, find ◄──┘  (here, or of a copy)
//! ```
//!
//! - `format`: the contents of the files, written and read in one place;
//! - `Recorder`: accepts records from the minting threads; a token is returned only after its
//!   record is enqueued;
//! - `writer`, `recover`: write the files, and determine at startup where they end and what is
//!   missing;
//! - [`verify()`], [`find()`]: for auditors, from the files alone; [`verify_against_heads()`] also checks
//!   them against the heads that the node recorded in the Raft log;
//! - [`InheritedLog`]: a voter's copy of another node's log, which is a mirror while that node is
//!   a member;
//! - [`next_head()`], [`prove()`]: the Merkle tree over the records of each head, and the inclusion
//!   proof for a mint.

#![forbid(unsafe_code)]

mod archive;
mod boot;
mod closing;
mod committed_heads;
mod disk;
mod files;
mod find;
mod format;
#[cfg(any(test, fuzzing))]
#[allow(clippy::unwrap_used)]
#[doc(hidden)]
pub mod fuzz_targets;
mod inherited;
mod issued;
mod limits;
mod mirror;
mod network;
mod outage;
mod power_loss;
mod proving;
mod queues;
mod read;
mod recorder;
mod recover;
mod refusals;
mod retention;
mod rollups;
mod segment;
mod start;
mod statement;
mod stream;
mod syncer;
mod tail;
#[cfg(test)]
mod tests;
mod uses;
mod verify;
mod walk;
mod writer;

pub use archive::{Archived, archive, copied_at};
pub use boot::BootId;
pub use chancery_authority::{RecordsHead, RollupsHead};
pub use committed_heads::CommittedHead;
pub use find::{Filter, Found, find, is_agent};
pub use format::{Cause, Gap};
pub use inherited::{InheritedLog, LogFile, Receipt, inherited_directory, inherited_nodes};
pub use issued::{GrantUsed, Issued};
pub use limits::{Bound, RecordLimits};
pub use mirror::{MirrorEnd, mirrors_set_aside};
pub use network::Network;
pub use proving::{HeadPosition, next_head, prove};
pub use recorder::{RecordError, Recorder};
pub use refusals::Refused;
pub use rollups::{HourlyRollupKey, ROLLUPS_KEEP_MS, rollups};
pub use start::RecordsError;
pub use start::{Records, WriterIdentity, start};
pub use stream::{SegmentStream, Streamed};
pub use verify::{Report, SegmentReport, node_of, verify, verify_against_heads};
pub use walk::{Damage, SegmentState};

/// The directory of a node's records, within its data directory.
pub const RECORDS_DIRECTORY: &str = "records";
