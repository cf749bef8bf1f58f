//! A node's call log: the calls that services report, in hash-chained files with an index.
//!
//! - [`Batch`]: what is stored, and copied between nodes.
//! - [`CallLog`]: appends batches on a thread of its own, and searches them.
//! - [`Query`], [`merge`]: pages of results, which are deduplicated across nodes.
//! - [`verify()`], [`archive()`]: work on the files, with or without a running node.
//!
//! `segment` and `index` describe the two file formats.

#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

mod archive;
mod batch;
mod files;
mod index;
mod limits;
mod log;
mod page;
mod query;
mod search;
mod segment;
mod verify;
mod writer;

pub use archive::{Archived, archive};
pub use batch::{Batch, Gap};
pub use files::has_segments;
pub use limits::CallLimits;
pub use log::{AppendError, CallLog};
pub use page::{MAX_GAPS, merge};
pub use query::{InvalidQuery, Query};
pub use search::Found;
pub use verify::{Damage, Verified, verify};

/// The call log's directory within a node's directory.
pub const CALLS_DIRECTORY: &str = "calls";
