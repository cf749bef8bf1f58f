//! Reads each log page by page. A read that fails leaves its position in the checkpoint unchanged.

mod audit;
mod calls;
mod exported;
mod mints;

use chancery_client::v1;

pub(crate) use self::{
    audit::{AuditPosition, read_audit},
    calls::{pending_calls, read_calls, silent_reporters},
    mints::{MintPosition, MintReader},
};
use crate::{
    Log,
    tables::{Call, Gap},
};

/// A log with a position of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogId {
    pub log: Log,
    /// Set for an issuance log.
    pub node: Option<u64>,
}

/// The rows of one read.
#[derive(Default)]
pub(crate) struct Page {
    pub calls: Vec<Call>,
    pub mints: Vec<crate::tables::Mint>,
    pub audit: Vec<v1::HistoryEntry>,
    pub gaps: Vec<Gap>,
    /// Whether more can be read at once.
    pub has_more: bool,
    /// The nodes whose call logs could not be read.
    pub unanswered_nodes: Vec<String>,
}
