//! A node's call log: the calls that services report, in hash-chained files with an index.
//!
//! - [`Batch`]: what is stored, and copied between nodes.
//! - [`CallLog`]: appends batches on a thread of its own, and searches them.
//! - [`LogCopy`]: searches a copy of another node's log.
//! - [`Query`], [`merge`]: pages of results, which are deduplicated across nodes.
//! - [`read_log`], [`Tail`]: read the logs in the order of writing, and yield each call once.
//! - [`Ledger`]: daily spending totals, and the reporters that have vanished.
//! - [`verify()`], [`archive()`]: work on the files, with or without a running node.
//!
//! `segment` and `index` describe the two file formats.

#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

mod archive;
mod batch;
mod copy;
mod cursor;
mod files;
#[cfg(any(test, fuzzing))]
#[doc(hidden)]
#[allow(clippy::unwrap_used, clippy::indexing_slicing)]
pub mod fuzz_targets;
mod index;
mod ledger;
mod limits;
mod log;
mod page;
mod query;
mod read;
mod record;
mod search;
mod segment;
mod spending;
mod tail;
#[cfg(test)]
mod tests;
mod usage_cache;
mod verify;
mod writer;

pub use archive::{Archived, archive};
pub use batch::{Batch, Gap};
pub use copy::LogCopy;
pub use files::{has_segments, segment_path, segments};
pub use ledger::{Ledger, LedgerRank};
pub use limits::CallLimits;
pub use log::{AppendError, CallLog, Head};
pub use page::{MAX_GAPS, merge};
pub use query::{InvalidQuery, Query};
pub use read::{merge_reads, read_log, read_log_with};
pub use record::{countable, without_details};
pub use search::Found;
pub use tail::{Tail, TailPage};
pub use usage_cache::UsageCache;
pub use verify::{Damage, Verified, verify, verify_heads};
pub use writer::{quota, spare_bytes};

/// The call log's directory within a node's directory.
pub const CALLS_DIRECTORY: &str = "calls";
