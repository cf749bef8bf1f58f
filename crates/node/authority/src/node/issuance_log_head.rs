//! The head of a node's issuance log. It is stored in the Raft log, which no single node can
//! change, so a later rewrite of the issuance log's files is detected.

use chancery_credential::{ClusterId, NodeNumber};
use chancery_transparency::RecordsTree;

use crate::command::event::Answer;
use crate::command::rejection::{Reason, Rejection};
use crate::transition::Transition;

/// The end of the synced part of a node's issuance log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordsHead {
    /// The node.
    pub node: NodeNumber,
    /// The cluster ID under which the log was written. After a restore, the node starts a new log.
    pub cluster_id: ClusterId,
    /// The segment that is being written. Segments count from 1.
    pub segment: u64,
    /// The segment's synced length in bytes, which is at a frame boundary.
    pub length: u64,
    /// How many records the node has written, those of all segments.
    pub records: u64,
    /// The hash of the last frame, which is chained to all earlier frames.
    pub hash: [u8; 32],
    /// The newest file of hourly rollups; `None` before there is one.
    pub rollups: Option<RollupsHead>,
    /// The Merkle tree over the records since the previous head; `None` if the node could not read
    /// them back.
    pub tree: Option<RecordsTree>,
}

/// The end of a node's hourly rollups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RollupsHead {
    /// The number of the file, from 1.
    pub file: u64,
    /// The hash of the file's last frame, which is chained to all earlier files.
    pub hash: [u8; 32],
}

/// The end of the synced part of a node's call log, which is committed in the same way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallLogHead {
    /// The node.
    pub node: NodeNumber,
    /// The segment.
    pub segment: u64,
    /// The segment's synced length in bytes.
    pub length: u64,
    /// The hash of the chain at that length.
    pub hash: [u8; 32],
}

impl Transition<'_> {
    /// Only checks that the node exists. The head is preserved by the command's audit log entry.
    pub(crate) fn note_head(&self, node: NodeNumber) -> Result<Answer, Rejection> {
        match self.state.node(node) {
            Some(_) => Ok(Answer::Nothing),
            None => Err(Rejection::new(Reason::NodeUnknown, node)),
        }
    }
}
